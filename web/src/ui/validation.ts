/** Checks of form values, and the assignment of the server's errors to fields. */

import { capitalize, splitList } from "@/lib/format";
import { t } from "@/lib/i18n";
import { cleanValue, type Field, isBlank, type Values } from "./fields";

const REQUIRED = t`This field is required.`;

/** Accept only digits with an optional sign and decimal point. A comma may be a decimal or a thousands separator. */
export function numberError(text: string, { decimal, min, max }: Partial<Field>): string | undefined {
  if (!/^-?\d{1,15}$/.test(text)) {
    if (!decimal) return t`Enter a whole number, without a unit or separators.`;
    if (!/^-?\d{1,15}\.\d{1,9}$/.test(text)) return t`Enter a number such as 2 or 1.5, without a unit or commas.`;
  }
  if (min !== undefined && Number(text) < min) return t`The minimum is ${min}.`;
  if (max !== undefined && Number(text) > max) return t`The maximum is ${max}.`;
}

/** Check the numbers of a list such as `keep-daily=7,keep-last=1` or `n1:2,n2`. */
function countsError(text: string, joiner: string): string | undefined {
  const invalid = splitList(text)
    .map((item) => item.split(joiner))
    .find(([, count = "0"]) => !/^\d{1,9}$/.test(count));
  return invalid && t`Enter a whole number of 0 or more for “${invalid[0].replace(/^keep-/, "")}”.`;
}

function typeError(field: Field, value: unknown): string | false | undefined {
  switch (field.type) {
    case "number":
      return numberError(String(value), field);
    case "date":
      return Number.isNaN(value) && t`Complete the date, or clear it.`;
    case "retention":
      return countsError(String(value), "=");
    case "priorities":
      return countsError(String(value), ":");
  }
}

export function fieldError(field: Field, values: Values): string | undefined {
  const value = cleanValue(field, values[field.name]);
  if (field.readOnly) return undefined;
  if (isBlank(value)) return field.required ? REQUIRED : undefined;
  const items = field.type === "chips" ? splitList(value) : [value];
  return typeError(field, value) || items.map((item) => field.validate?.(item, values)).find(Boolean) || undefined;
}

/** Drop the parameter's name from its error, which the field's label replaces. */
function readable(message: string, field: Field): string {
  if (/^property is missing/i.test(message)) return REQUIRED;
  const prefix = `${field.errorKey ?? field.name}: `;
  return capitalize(message.startsWith(prefix) ? message.slice(prefix.length) : message);
}

/** Find the field of an error. Several fields may edit one parameter; the message then names a property or a value. */
function fieldOf(fields: Field[], values: Values, parameter: string, message: string): Field | undefined {
  const candidates = fields.filter(({ name, errorKey }) => parameter === name || parameter === errorKey);
  if (candidates.length < 2) return candidates[0];
  const words = message.split(/[^\w-]+/);
  return (
    candidates.find(({ name }) => !isBlank(values[name]) && message.includes(`'${values[name]}'`)) ??
    candidates.find(({ name }) => name !== parameter && words.includes(name.split(".").at(-1) ?? ""))
  );
}

/** Split the server's errors into those that belong to a field, by its name, and the others. */
export function placeErrors(fields: Field[], values: Values, errors: Record<string, string>) {
  const byField: Record<string, string> = {};
  const others: string[] = [];
  for (const [parameter, message] of Object.entries(errors)) {
    const field = fieldOf(fields, values, parameter, message);
    if (field) byField[field.name] = readable(message, field);
    else others.push(message.startsWith(parameter) ? message : `${parameter}: ${message}`);
  }
  return { byField, others };
}
