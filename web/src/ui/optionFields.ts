/** Form fields derived from the option tables that the API lists. */
import { t } from "@/lib/i18n";
import type { Field } from "./fields";

export interface OptionDefinition {
  name: string;
  type: "string" | "boolean" | "integer" | "number" | "properties";
  label: string;
  description: string;
  default: string;
  privilege: string;
  support: "applied" | "ignored" | "refused";
  reason: string;
  count: number;
  minimum?: number;
  maximum?: number;
  choices: string[];
  pattern: string;
  /** Describes a valid value, after the word "use". */
  hint: string;
  separator: string;
  default_key: string;
  properties: OptionDefinition[];
  secret: boolean;
  required: boolean;
  fixed: boolean;
  multiline: boolean;
  advanced: boolean;
}

function inputType({ name, type, choices, separator, secret, multiline }: OptionDefinition): Field["type"] {
  if (name === "prune-backups") return "retention";
  if (name === "schedule") return "schedule";
  if (type === "boolean") return "checkbox";
  if (type === "integer" || type === "number") return "number";
  if (multiline) return "textarea";
  if (secret) return "password";
  if (separator === "\n") return "lines";
  return separator && choices.length ? "multiselect" : undefined;
}

export function patternError({ pattern, hint }: Partial<OptionDefinition>, value: unknown) {
  return Boolean(pattern && hint) && !new RegExp(`^(?:${pattern})$`).test(String(value)) && t`Use ${hint}.`;
}

function hintOf({ label, description }: OptionDefinition, type: Field["type"]): string | undefined {
  // The description of a retention starts with its syntax, which the control hides.
  if (type === "retention") return description.match(/Default:.*/)?.[0];
  // "Back up all guests." adds nothing to the label "All guests".
  const rest = description.toLowerCase().replace(label.toLowerCase(), "");
  return rest.length < description.length && (rest.match(/\w+/g)?.length ?? 0) < 3 ? undefined : description;
}

export function optionField(option: OptionDefinition): Field {
  const { name, label, choices, secret, required, advanced } = option;
  const type = inputType(option);
  return {
    name,
    label,
    type,
    secret,
    required,
    advanced,
    hint: hintOf(option, type),
    validate: (value) => !option.separator && patternError(option, value),
    decimal: option.type === "number",
    createOnly: option.fixed,
    options: choices.length ? choices : undefined,
    min: option.minimum,
    max: option.maximum,
    implied: type === "checkbox" ? Number(option.default) : undefined,
    placeholder: option.default ? t`Default (${option.default})` : undefined,
  };
}

/** Return the fields of the options that have an effect. `overrides` adds, by name, what a table cannot declare. */
export function optionFields(options: OptionDefinition[], overrides: Record<string, Partial<Field>> = {}): Field[] {
  return options
    .filter(({ support }) => support === "applied")
    .map((option) => ({ ...optionField(option), ...overrides[option.name] }));
}
