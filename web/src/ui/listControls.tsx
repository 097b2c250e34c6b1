/** Form controls for lists: checklists, chips and priorities. */

import { ChevronDown, ChevronUp, GripVertical, X } from "lucide-preact";
import { useRef, useState } from "preact/hooks";
import { splitList } from "@/lib/format";
import { t } from "@/lib/i18n";
import { Button } from "./Button";
import { aria, including, Options, typed } from "./controls";
import type { Choice, ControlProps } from "./fields";
import { tagColors } from "./Tags";

const FILTER_ABOVE = 12;
const MAX_CHECKBOXES = 200;

/** Keep typed text inside its item of a list value, where validation finds it. */
export const escapeItem = (text: string) => text.replace(/\s/g, " ").replace(/[%,;:= ]/g, encodeURIComponent);
export const unescapeItem = (text = "") => text.replace(/%[0-7][0-9A-F]/g, decodeURIComponent);

export const group = (props: ControlProps) => ({
  ...aria(props),
  "aria-label": props.field.label,
  disabled: props.field.readOnly,
});

function listOf({ field, value, onChange }: ControlProps) {
  const items = splitList(value);
  const save = (next: string[]) => onChange(next.join(field.separator ?? ","));
  const toggle = (item: string) => save(items.includes(item) ? items.filter((one) => one !== item) : [...items, item]);
  return { items, save, toggle };
}

function Check({ choice, checked, toggle }: { choice: Choice; checked: boolean; toggle: (item: string) => void }) {
  const { value, label, detail, disabled } = choice;
  return (
    <label>
      <input
        type="checkbox"
        aria-label={label}
        checked={checked}
        disabled={Boolean(disabled) && !checked}
        onChange={() => toggle(value)}
      />
      <span>
        {label} <small>{disabled || detail}</small>
      </span>
    </label>
  );
}

export function MultiSelect(props: ControlProps) {
  const [filter, setFilter] = useState("");
  const { items, toggle } = listOf(props);
  const [initial] = useState(items);
  const matches = including(props.choices, [...new Set([...initial, ...items])]).filter(({ label }) =>
    label.toLowerCase().includes(filter.toLowerCase()),
  );
  return (
    <fieldset {...group(props)} class="multiselect">
      {props.choices.length > FILTER_ABOVE && (
        <input
          type="search"
          aria-label={t`Filter`}
          placeholder={t`Filter (${items.length} selected)`}
          value={filter}
          onInput={(event) => setFilter(event.currentTarget.value)}
          onKeyDown={(event) => event.key === "Enter" && event.preventDefault()}
        />
      )}
      {matches.slice(0, MAX_CHECKBOXES).map((choice) => (
        <Check key={choice.value} choice={choice} checked={items.includes(choice.value)} toggle={toggle} />
      ))}
      {matches.length > MAX_CHECKBOXES && <small>{t`Use the filter to see more.`}</small>}
      {!matches.length && <small>{t`None available`}</small>}
    </fieldset>
  );
}

/** A checklist whose checked items come first, in an order that the user can change. */
export function OrderedList(props: ControlProps) {
  const { items, save, toggle } = listOf(props);
  const dragged = useRef("");
  const all = including(props.choices, items);
  const position = ({ value }: Choice) => (items.includes(value) ? items.indexOf(value) : items.length);
  const move = (item: string, to: number) => {
    if (items.includes(item) && to >= 0 && to < items.length)
      save(items.filter((one) => one !== item).toSpliced(to, 0, item));
  };
  return (
    <fieldset {...group(props)} class="checklist">
      <ul>
        {all
          .toSorted((a, b) => position(a) - position(b))
          .map((choice) => {
            const { value, label } = choice;
            const at = items.indexOf(value);
            return (
              <li
                key={value}
                draggable={at >= 0}
                onDragStart={() => {
                  dragged.current = value;
                }}
                onDragOver={(event) => at >= 0 && event.preventDefault()}
                onDrop={() => move(dragged.current, at)}
              >
                <span class="position">
                  {at >= 0 && <GripVertical />}
                  {at >= 0 && at + 1}
                </span>
                <Check choice={choice} checked={at >= 0} toggle={toggle} />
                {at >= 0 && (
                  <Button label={t`Move ${label} up`} icon={ChevronUp} iconOnly run={() => move(value, at - 1)} />
                )}
                {at >= 0 && (
                  <Button label={t`Move ${label} down`} icon={ChevronDown} iconOnly run={() => move(value, at + 1)} />
                )}
              </li>
            );
          })}
      </ul>
      {!all.length && <small>{t`None available`}</small>}
    </fieldset>
  );
}

/** A list of words with completion. The word being typed is already part of the value, so saving cannot lose it. */
export function Chips(props: ControlProps) {
  const { id, field, choices } = props;
  const { items, save } = listOf(props);
  const [typing, setTyping] = useState("");
  const [isRepeat, setIsRepeat] = useState(false);
  const draft = isRepeat || items.at(-1) === typing ? typing : "";
  const chips = draft && !isRepeat ? items.slice(0, -1) : items;

  function update(complete: string[], word: string) {
    setTyping(word);
    setIsRepeat(complete.includes(word));
    save([...new Set([...complete, word])].filter(Boolean));
  }

  function onInput(event: InputEvent & { currentTarget: HTMLInputElement }) {
    const words = event.currentTarget.value.split(/[,;\s]+/);
    const isPicked = (event.inputType ?? "insertReplacementText") === "insertReplacementText";
    const word = isPicked ? "" : (words.pop() ?? "");
    event.currentTarget.value = word;
    update([...chips, ...words.filter(Boolean)], word);
  }

  function onKeyDown(event: KeyboardEvent) {
    if (event.isComposing || field.readOnly) return;
    if (event.key === "Enter" && draft) update([...chips, draft], "");
    else if (event.key === "Backspace" && !draft) update(chips.slice(0, -1), chips.at(-1) ?? "");
    else return;
    event.preventDefault();
  }

  function appearance(chip: string) {
    if (field.validate?.(chip, {})) return { class: "badge error" };
    return field.areTags ? { class: "tag", style: tagColors(chip) } : { class: "badge info" };
  }

  return (
    <div class="chips-input">
      {chips.map((chip) => (
        <span key={chip} {...appearance(chip)}>
          {chip}
          {!field.readOnly && (
            <button
              type="button"
              aria-label={t`Remove ${chip}`}
              onClick={() =>
                update(
                  chips.filter((one) => one !== chip),
                  draft,
                )
              }
            >
              <X />
            </button>
          )}
        </span>
      ))}
      <input
        {...typed(props)}
        placeholder={chips.length ? undefined : field.placeholder}
        list={`${id}-list`}
        value={draft}
        onInput={onInput}
        onKeyDown={onKeyDown}
      />
      <datalist id={`${id}-list`}>
        <Options choices={choices.filter(({ value }) => !chips.includes(value))} />
      </datalist>
    </div>
  );
}

/** A checklist with an optional number for each item, such as `n1:2,n2`. */
export function Priorities(props: ControlProps) {
  const { items, save } = listOf(props);
  const chosen = new Map(items.map((item) => item.split(":") as [string, string | undefined]));
  const [initial] = useState([...chosen.keys()]);
  const store = () => save([...chosen].map(([name, priority]) => (priority ? `${name}:${priority}` : name)));
  function toggle(name: string) {
    if (!chosen.delete(name)) chosen.set(name, undefined);
    store();
  }
  return (
    <fieldset {...group(props)} class="checklist">
      <small class="heading">{t`Priority (the highest is preferred)`}</small>
      <ul>
        {including(props.choices, initial).map((choice) => (
          <li key={choice.value}>
            <Check choice={choice} checked={chosen.has(choice.value)} toggle={toggle} />
            <input
              inputMode="numeric"
              autocomplete="off"
              aria-label={t`Priority of ${choice.label}`}
              placeholder={chosen.has(choice.value) ? "0" : ""}
              value={unescapeItem(chosen.get(choice.value))}
              onInput={(event) => {
                chosen.set(choice.value, escapeItem(event.currentTarget.value));
                store();
              }}
            />
          </li>
        ))}
      </ul>
    </fieldset>
  );
}
