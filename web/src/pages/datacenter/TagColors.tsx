/** A form control for `color-map`, such as `prod:cc0000;test:003366:ffffff`. */

import { Plus, X } from "lucide-preact";
import { useLayoutEffect, useRef } from "preact/hooks";
import { t } from "@/lib/i18n";
import { isColor } from "@/state/tagStyle";
import { Button, isChecked, readableOn, tagColors, tagError, type Values } from "@/ui";
import { Options } from "@/ui/controls";
import type { ControlProps } from "@/ui/fields";
import { escapeItem, group, unescapeItem } from "@/ui/listControls";
import "./tagColors.css";

interface Entry {
  tag: string;
  background: string;
  text?: string;
}

/** The backgrounds of new entries. */
const PALETTE = ["d32f2f", "1565c0", "2e7d32", "f9a825", "6a1b9a", "00838f"];

function colorEntries(value: unknown): Entry[] {
  const entries = String(value ?? "").split(";");
  return entries.filter(Boolean).map((entry) => {
    const [tag, background = "", text] = entry.split(":");
    return { tag: unescapeItem(tag), background, text };
  });
}

const format = (entries: Entry[]) =>
  entries.map(({ tag, background, text }) => `${escapeItem(tag)}:${background}${text ? `:${text}` : ""}`).join(";");

export function colorsError(value: unknown, values: Values): string | undefined {
  const seen = new Set<string>();
  for (const { tag, background, text = background } of colorEntries(value)) {
    const name = isChecked(values["case-sensitive"]) ? tag : tag.toLowerCase();
    const error = tag ? tagError(tag) : t`Enter a tag for each colour, or remove its row.`;
    if (error) return error;
    if (seen.has(name)) return t`“${tag}” is listed twice. Remove one.`;
    if (!isColor(background) || !isColor(text)) return t`“${tag}” has an invalid colour. Choose it again.`;
    seen.add(name);
  }
}

function Picker({ label, hex, onPick }: { label: string; hex: string; onPick: (hex: string) => void }) {
  return (
    <input
      type="color"
      aria-label={label}
      title={label}
      value={`#${isColor(hex) ? hex : "000000"}`}
      onInput={(event) => onPick(event.currentTarget.value.slice(1))}
    />
  );
}

export function TagColors(props: ControlProps) {
  const entries = colorEntries(props.value);
  const save = (next: Entry[]) => props.onChange(format(next));
  const list = useRef<HTMLUListElement>(null);
  useLayoutEffect(() => {
    if (entries.at(-1)?.tag === "") list.current?.querySelector<HTMLElement>("li:last-child > input")?.focus();
  }, [entries.length]);

  function renderEntry(entry: Entry, at: number) {
    const { tag, background, text } = entry;
    const change = (parts: Partial<Entry>) => save(entries.with(at, { ...entry, ...parts }));
    const name = tag || t`tag ${at + 1}`;
    return (
      <li key={at}>
        <input
          aria-label={t`Tag ${at + 1}`}
          placeholder={t`Tag`}
          list={`${props.id}-list`}
          autocomplete="off"
          autocapitalize="off"
          spellcheck={false}
          value={tag}
          onInput={(event) => change({ tag: event.currentTarget.value.trim() })}
        />
        <span class="tag" style={tagColors(tag, [background, text])} aria-hidden>
          Aa
        </span>
        <Picker label={t`Background of ${name}`} hex={background} onPick={(hex) => change({ background: hex })} />
        <label>
          <input
            type="checkbox"
            aria-label={t`Automatic text colour of ${name}`}
            checked={!text}
            onChange={() => change({ text: text ? undefined : readableOn(background) })}
          />
          {t`Automatic text`}
        </label>
        <Picker
          label={t`Text colour of ${name}`}
          hex={text ?? readableOn(background)}
          onPick={(hex) => change({ text: hex })}
        />
        <Button label={t`Remove ${name}`} icon={X} iconOnly run={() => save(entries.toSpliced(at, 1))} />
      </li>
    );
  }

  const added = { tag: "", background: PALETTE[entries.length % PALETTE.length] };
  return (
    <fieldset {...group(props)} class="tag-colors">
      {entries.length > 0 && <ul ref={list}>{entries.map(renderEntry)}</ul>}
      <Button label={t`Add colour`} icon={Plus} run={() => save([...entries, added])} />
      <datalist id={`${props.id}-list`}>
        <Options choices={props.choices.filter(({ value }) => !entries.some(({ tag }) => tag === value))} />
      </datalist>
    </fieldset>
  );
}
