/** Checks of guest settings that let a form refuse a value before it sends anything. */

import { get } from "@/api";
import { t } from "@/lib/i18n";
import { type Field, type OptionDefinition, patternError, type Values } from "@/ui";
import { stem } from "./config";

export type Definition = OptionDefinition & { restricted: boolean };

export const definitionsPath = (type: string) => `/cluster/guest-options/${type}`;
export const findDefinition = (definitions: Definition[], key: string) =>
  definitions.find(({ name, count }) => (count ? name === stem(key) && name !== key : name === key));

function withRule(field: Field, definitions: Definition[]): Field {
  const [key, property] = field.name.split(".");
  const option = findDefinition(definitions, key);
  const part = option?.properties.find(({ name }) => name === (property ?? option.default_key));
  const rule: Partial<OptionDefinition> = (property ? part : (part ?? option)) ?? {};
  return {
    min: rule.minimum,
    max: rule.maximum,
    ...field,
    validate: (value, values) =>
      field.validate?.(value, values) || (field.type !== "chips" && patternError(rule, value)),
  };
}

/** Add the limits and patterns that the server declares for the options that the fields edit. */
export async function withRules(type: string, fields: Field[]): Promise<Field[]> {
  const definitions = await get<Definition[]>(definitionsPath(type));
  return fields.map((field) => withRule(field, definitions));
}

export function vlanRangeError(range: unknown): string | false {
  const [, low, high = low] = String(range).match(/^(\d+)(?:-(\d+))?$/) ?? [];
  const isValid = 1 <= Number(low) && Number(low) <= Number(high) && Number(high) <= 4094;
  return !isValid && t`“${range}” is not a VLAN ID from 1 to 4094, or a range of them.`;
}

const isIpv4 = (text: string) => /^((25[0-5]|(2[0-4]|1\d|[1-9])?\d)\.){4}$/.test(`${text}.`);
const isIpv6 = (text: string) => /^[\da-f:.]+$/i.test(text) && URL.canParse(`http://[${text}]`);

/** Return a check for an IP address. With `words`, it must be one of them or have a prefix length. */
export function addressError(version: 4 | 6, words?: string[]) {
  const [isAddress, bits, example, prefix] =
    version === 4 ? [isIpv4, 32, "192.0.2.10", "/24"] : [isIpv6, 128, "2001:db8::10", "/64"];
  return (value: unknown) => {
    const [, address = "", length] = String(value).match(/^([^/]+)(?:\/(\d+))?$/) ?? [];
    const isValid = isAddress(address) && (words ? Number(length) <= bits : !length);
    return !isValid && !words?.includes(String(value)) && t`Enter an address such as ${example}${words ? prefix : ""}.`;
  };
}

/** Return a check for a gateway, which cannot be the address that the form gives to the guest. */
export function gatewayError(version: 4 | 6) {
  return (value: unknown, values: Values) =>
    addressError(version)(value) ||
    (Object.entries(values).some(([name, own]) => /\.ip6?$/.test(name) && String(own).startsWith(`${value}/`)) &&
      t`This is the guest's own address. Enter the router's.`);
}
