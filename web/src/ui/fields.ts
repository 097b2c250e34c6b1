/** Form field definitions, and the conversion of form values to request parameters. */
import type { ComponentChildren, FunctionComponent } from "preact";
import type { Params } from "@/api";

export type Values = Record<string, unknown>;
export interface Choice {
  value: string;
  label: string;
  /** Secondary text after the label. */
  detail?: string;
  /** The reason why it cannot be chosen. */
  disabled?: string | false;
}
export type Option = string | Choice;

export interface Field {
  /** The request parameter. The server's error for it is shown at this field. */
  name: string;
  label: string;
  /**
   * The default is a text input, or a select if there are `options`; "text" with `options` only suggests them.
   * Values are strings as the API takes them, such as `a,b` for a list, `keep-daily=7` or `n1:2,n2`.
   * The exceptions: checkbox 1 or 0, lines an array, date Unix seconds, file a File.
   * A heading starts a section. It has no control, only its label and `note`.
   */
  type?:
    | "text"
    | "password"
    | "number"
    | "checkbox"
    | "textarea"
    | "lines"
    | "date"
    | "file"
    | "multiselect"
    | "order"
    | "chips"
    | "retention"
    | "schedule"
    | "priorities"
    | "heading";
  /** A control that only this form needs, instead of a `type`. */
  control?: FunctionComponent<ControlProps>;
  options?: Option[] | ((values: Values) => Option[] | Promise<Option[]>);
  /** Reload the options when one of these fields changes. */
  dependsOn?: string[];
  /** Also reload the options when the cluster changes. */
  live?: boolean;
  /** What joins the items of a multiselect, order or chips field. The default is a comma. */
  separator?: string;
  /** Draw the chips as guest tags. */
  areTags?: boolean;
  default?: unknown;
  /** Shown while the field is unset, but not submitted. */
  implied?: unknown;
  required?: boolean;
  readOnly?: boolean;
  /** In an edit form, show the value but do not send it. */
  createOnly?: boolean;
  /** Mask the value in the CLI command. Passwords are always masked. */
  secret?: boolean;
  hint?: string;
  /** Live content above the field. */
  above?: (values: Values) => ComponentChildren;
  /** Live content below the field. `set` changes any field as if the user had done it. */
  note?: (values: Values, set: (name: string, value: unknown) => void) => ComponentChildren;
  /** For a select, the label of the empty choice. A required select without one preselects its first option. */
  placeholder?: string;
  min?: number;
  max?: number;
  /** Let a number have a fraction. */
  decimal?: boolean;
  /** Use the full width of the dialog. */
  wide?: boolean;
  advanced?: boolean;
  /** The wizard step that contains the field. */
  step?: string;
  /** Another parameter whose errors belong at this field, such as `net0` for a bridge. */
  errorKey?: string;
  /** Show and submit the field only if this returns true. */
  when?: (values: Values) => unknown;
  /** Return the properties of this field that depend on other values, such as `required`. */
  override?: (values: Values) => Partial<Field>;
  /** Return values to set in other fields after this one changes. */
  onChange?: (values: Values) => Values | undefined;
  /** Like `onChange`, but fields that the user has edited keep their value. */
  suggest?: (values: Values) => Values | undefined;
  /** Clear the value when one of these fields changes. A confirmation must not outlive its target. */
  resetOn?: string[];
  /** Return an error message if the value is invalid. For chips, it is called with each item. */
  validate?: (value: unknown, values: Values) => string | false | undefined;
}

export const isBlank = (value: unknown) => String(value ?? "") === "";
export const isChecked = (value: unknown) => /^(1|true|on|yes)$/.test(String(value));

/** Turn `{ value: label }` into options. */
export function labelled(labels: Record<string, string>): Option[] {
  return Object.entries(labels).map(([value, label]) => ({ value, label }));
}

export const toChoice = (option: Option): Choice =>
  typeof option === "string" ? { value: option, label: option } : option;

/** Return the value of a field without the white space that means nothing. */
export function cleanValue({ type }: Field, value: unknown): unknown {
  if (Array.isArray(value)) return value.filter(Boolean);
  return type === "number" && typeof value === "string" ? value.trim() : value;
}

/** Return the values to submit: those of the editable fields, with undefined for blank ones. */
export function submittedValues(fields: Field[], values: Values): Values {
  const editable = fields.filter((field) => !field.readOnly);
  return Object.fromEntries(
    editable.map((field) => {
      const value = cleanValue(field, values[field.name]);
      return [field.name, isBlank(value) ? undefined : value];
    }),
  );
}

export function changedValues(values: Values, initial: Values): Values {
  return Object.fromEntries(
    Object.entries(values).filter(([name, value]) => String(value ?? "") !== String(initial[name] ?? "")),
  );
}

/** Return the parameters of an update: the changed values, the cleared ones in `delete`, and the digest. */
export function updateParams(values: Values, initial: Values): Params {
  const changed = changedValues(values, initial);
  const cleared = Object.keys(changed).filter((name) => isBlank(changed[name]));
  for (const name of cleared) delete changed[name];
  return { ...changed, delete: cleared.join(",") || undefined, digest: initial.digest };
}

/** Like `updateParams`, for routes that have no `delete` parameter and clear a value with an empty string. */
export function overwriteParams(values: Values, initial: Values): Params {
  return Object.fromEntries(Object.entries(changedValues(values, initial)).map(([name, value]) => [name, value ?? ""]));
}

export interface ControlProps {
  id: string;
  field: Field;
  value: unknown;
  choices: Choice[];
  invalid: boolean;
  onChange: (value: unknown) => void;
}
