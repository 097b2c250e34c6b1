import type { FunctionComponent } from "preact";
import { useId, useLayoutEffect, useRef } from "preact/hooks";
import { useQuery } from "@/api";
import { t } from "@/lib/i18n";
import { availableStorages } from "@/state";
import { classes } from "./Button";
import { Checkbox, DateInput, FileInput, Select, TextArea, TextInput, useSettled } from "./controls";
import type { ControlProps } from "./fields";
import { type Field, isBlank, toChoice, type Values } from "./fields";
import { Chips, MultiSelect, OrderedList, Priorities } from "./listControls";
import { Retention, Schedule } from "./policyControls";

interface FieldProps {
  field: Field;
  values: Values;
  error?: string;
  hidden?: boolean;
  /** The user chose the value. */
  isEdited?: boolean;
  onChange: (value: unknown, byUser?: boolean) => void;
  /** Report an error that prevents submitting, or undefined for none. */
  onProblem?: (text?: string) => void;
  set?: (name: string, value: unknown) => void;
}

type Controls = Partial<Record<NonNullable<Field["type"]>, FunctionComponent<ControlProps>>>;
const NARROW: Controls = { checkbox: Checkbox, date: DateInput, chips: Chips };
const WIDE: Controls = {
  textarea: TextArea,
  lines: TextArea,
  file: FileInput,
  multiselect: MultiSelect,
  order: OrderedList,
  priorities: Priorities,
  retention: Retention,
  schedule: Schedule,
};

/** Return a field's options. `key` identifies the values that they depend on. */
function useOptions({ options, type, dependsOn = [], live = false }: Field, values: Values) {
  const loader = typeof options === "function" ? options : undefined;
  const latest = JSON.stringify(dependsOn.map((name) => values[name]));
  const settled = useSettled(latest);
  // A picker depends on typed text, such as a server's address.
  const key = type === "text" ? settled : latest;
  // Storage and volume choices also depend on which storages have reported their status.
  const query = useQuery(loader ? key + availableStorages.value : null, async () => loader?.(values), { live });
  const loaded = Array.isArray(options) ? options : query.data;
  const isLoading = Boolean(loader && !loaded && !query.error);
  return { key, choices: loaded?.map(toChoice), version: query.data, loadError: query.error, isLoading };
}

/** A labelled control with its hint or error. */
export function FormField({ field, values, error, hidden, isEdited, onChange, onProblem, set }: FieldProps) {
  const id = useId();
  const { type } = field;
  const value = values[field.name] ?? field.implied;
  const { key, choices, version, loadError, isLoading } = useOptions(field, values);
  const isSelect = !type && !field.control && Boolean(field.options);

  // A stored value may be missing from the choices. Only a change of another field makes a value stale.
  const firstKey = useRef<string | undefined>(key);
  if (key !== firstKey.current) firstKey.current = undefined;
  const isListed = choices?.some((choice) => choice.value === String(value));
  const isStale = isSelect && !firstKey.current && !isBlank(value) && isListed === false;
  const stale = isStale && isEdited ? t`This is not available with your other choices. Select another.` : undefined;
  onProblem?.(stale);

  // Preselect the first choice of a required select, and replace a stale value that the user did not choose.
  // A deferred effect could run after the user has chosen, and overwrite the choice.
  useLayoutEffect(() => {
    if (!isSelect || !choices) return;
    const first = choices.find((choice) => !choice.disabled)?.value;
    const fallback = field.required && !field.placeholder ? first : undefined;
    if (isBlank(value) ? fallback : isStale && !isEdited) onChange(fallback, false);
  }, [version]);

  const Control = field.control ?? (type && (NARROW[type] ?? WIDE[type])) ?? (isSelect ? Select : TextInput);
  // Without its list, a picker still takes typed text.
  const problem = error ?? stale ?? (type === "text" ? undefined : loadError);
  const note = set && field.note?.(values, set);
  if (type === "heading")
    return (
      <div class="field-heading" hidden={hidden}>
        {field.label && <h3>{field.label}</h3>}
        {note}
      </div>
    );
  return (
    <div
      class={classes("field", (field.wide || (type && type in WIDE)) && "wide", type === "checkbox" && "checkbox")}
      hidden={hidden}
      aria-busy={isLoading}
    >
      {field.above?.(values)}
      <label for={id} class={classes(field.required && "required")}>
        {field.label}
      </label>
      <Control
        id={id}
        field={field}
        value={value}
        choices={choices ?? []}
        invalid={Boolean(error ?? stale)}
        onChange={(next) => onChange(next)}
      />
      <small id={`${id}-note`} class={classes(problem ? "field-error" : loadError && "field-warning warning")}>
        {problem ?? loadError ?? field.hint}
      </small>
      {note && <div class="field-note">{note}</div>}
    </div>
  );
}
