/** Reading and editing a guest's config. A field named `net0.bridge` edits one property of the option `net0`. */

import { h } from "preact";
import { type Guest, get, put } from "@/api";
import { splitList } from "@/lib/format";
import { t } from "@/lib/i18n";
import { formatProperties, parseProperties } from "@/lib/properties";
import { guestLabel, guestPath, needs, onlineNodes } from "@/state";
import { changedValues, type Field, openForm, updateParams, type Values } from "@/ui";
import { addedBy, QuotaLeft } from "./QuotaLeft";

export type Config = Record<string, string | number | undefined>;

const DRIVE_BUSES = "scsi|virtio|sata|ide";
export const DRIVE_KEY = new RegExp(`^(${DRIVE_BUSES})\\d+$`);
export const VOLUME_KEY = new RegExp(`^((${DRIVE_BUSES}|efidisk|tpmstate|mp|unused)\\d+|rootfs)$`);
export const NIC_MODELS: Record<string, string> = {
  virtio: "VirtIO",
  e1000: t`Intel E1000`,
  e1000e: t`Intel E1000E`,
  rtl8139: t`Realtek RTL8139`,
  vmxnet3: "VMware vmxnet3",
};
const MAC_ADDRESS = /^\w\w(:\w\w){5}$/;
/** The property that is written without its name, by option. */
const DEFAULT_KEYS: Record<string, string> = {
  cpu: "cputype",
  agent: "enabled",
  vga: "type",
  virtiofs: "dirid",
  machine: "type",
  hostpci: "host",
  usb: "host",
  rng: "source",
  dev: "path",
  watchdog: "model",
  memory: "current",
  startup: "order",
  boot: "legacy",
  net: "model",
};

export const stem = (key: string) => key.replace(/\d+$/, "");
export const optionOf = (field: Field) => field.name.split(".")[0];
export const configPath = (guest: Guest) => `${guestPath(guest)}/config`;

/** Load the config for editing. A container's variables arrive separated by NUL, and become quoted words. */
export async function loadConfig(guest: Guest): Promise<Config> {
  const config = await get<Config>(configPath(guest));
  if (!String(config.env).includes("\0")) return config;
  const quoted = (word: string) => (/^[\w@%+=:,./-]+$/.test(word) ? word : `'${word.replaceAll("'", `'"'"'`)}'`);
  return { ...config, env: String(config.env).split("\0").filter(Boolean).map(quoted).join(" ") };
}

export const isDisk = (key: string, value: unknown) =>
  VOLUME_KEY.test(key) && !/media=cdrom|cloudinit(,|$)/.test(String(value));

/** Return the reason why the guest cannot be changed with this privilege. "" stands for host-level options. */
export function blocked(guest: Guest, privilege: string): string | undefined {
  const denied = privilege ? needs(`/vms/${guest.vmid}`, privilege) : needs("/", "Sys.Modify");
  if (!denied && !onlineNodes.value.includes(guest.node)) return t`Node ${guest.node} is offline`;
  return denied ?? (guest.lock && t`The guest is locked (${guest.lock})`);
}

/** Open a dialog for a device with the latest config, so that it names what the request will act on. */
export async function withDevice(guest: Guest, key: string, open: (config: Config) => unknown) {
  const config = await loadConfig(guest);
  if (!(key in config)) throw new Error(t`${key} has been removed, or its removal is pending`);
  return open(config);
}

export function freeKey(config: Values, prefix: unknown): string {
  let index = 0;
  while (`${prefix}${index}` in config) index++;
  return `${prefix}${index}`;
}

export function parseOption(key: string, text: unknown): Record<string, string> {
  // A container's volume may be written as volume=VOLUME.
  const { volume, ...properties } = parseProperties(text, DEFAULT_KEYS[stem(key)] ?? "file");
  if (volume) return { file: volume, ...properties };
  // A VM's network device is written as MODEL=MAC.
  const model = Object.keys(properties).find((name) => !name.endsWith("addr") && MAC_ADDRESS.test(properties[name]));
  if (stem(key) !== "net" || !model) return properties;
  const { [model]: macaddr, ...others } = properties;
  return { model, macaddr, ...others };
}

function formatOption(key: string, properties: Values): string {
  const { model, macaddr, ...others } = properties;
  if (stem(key) === "net" && model) return formatProperties({ "": macaddr ? `${model}=${macaddr}` : model, ...others });
  // An order replaces the letters of the old format. Other tools expect `order=` and a USB device's `host=`.
  if (key === "boot") return formatProperties({ order: properties.order });
  return formatProperties(
    properties,
    ["startup", "usb"].includes(stem(key)) ? "" : (DEFAULT_KEYS[stem(key)] ?? "file"),
  );
}

/** Return the devices that a VM tries to boot from, also for the old format with letters, such as `cdn`. */
export function bootOrder(config: Config): string[] {
  const { order, legacy = "cd" } = parseOption("boot", config.boot);
  if (order !== undefined) return splitList(order);
  const keys = Object.keys(config).filter((key) => config[key] !== undefined);
  const drives = keys.filter((key) => DRIVE_KEY.test(key)).sort();
  const cdroms = drives.filter((key) => String(config[key]).includes("media=cdrom"));
  const byLetter: Record<string, string[]> = {
    c: config.bootdisk ? [String(config.bootdisk)] : drives.filter((key) => !cdroms.includes(key)).slice(0, 1),
    d: cdroms,
    n: keys.filter((key) => stem(key) === "net"),
  };
  return [...legacy].flatMap((letter) => byLetter[letter] ?? []);
}

function expand(config: Config, fields: Field[]): Values {
  // A hotplug value of 1 means the default list.
  const values: Values = { ...config, hotplug: String(config.hotplug) === "1" ? undefined : config.hotplug };
  for (const { name } of fields) {
    const [key, property] = name.split(".");
    if (property) values[name] = key === "boot" ? bootOrder(config).join(";") : parseOption(key, config[key])[property];
  }
  return values;
}

/** Merge field values into their options. Properties without a field keep their value from `config`. */
export function collapse(values: Values, config: Values = {}): Values {
  const options: Values = {};
  const properties: Record<string, Values> = {};
  for (const [name, value] of Object.entries(values)) {
    const [key, property] = name.split(".");
    if (property) properties[key] = { ...(properties[key] ?? parseOption(key, config[key])), [property]: value };
    options[key] = property ? formatOption(key, properties[key]) || undefined : value;
  }
  return options;
}

/** Refuse a comma, which would end the property and start another. */
export const commaError = (value: unknown) => String(value).includes(",") && t`This cannot contain a comma.`;

export const withErrorKeys = (fields: Field[]): Field[] =>
  fields.map((field) => ({
    errorKey: optionOf(field),
    ...field,
    validate: (value, values) => field.validate?.(value, values) || (field.name.includes(".") && commaError(value)),
  }));

/** Let a select stay empty if the stored option lacks its property. A required one would preselect its first choice. */
function keepingUnset(field: Field): Field {
  const [key, property] = field.name.split(".");
  if (!property || !field.required || !field.options || field.type) return field;
  return {
    ...field,
    override: (values) => (parseOption(key, values[key])[property] ? {} : { required: false, placeholder: t`Not set` }),
  };
}

export function editConfig(guest: Guest, title: string, fields: Field[]) {
  return openForm({
    title: `${title}: ${guestLabel(guest)}`,
    fields: withErrorKeys(fields).map(keepingUnset),
    load: async () => expand(await loadConfig(guest), fields),
    preview: (values, initial) => h(QuotaLeft, { pool: guest.pool, added: addedBy(values, initial) }),
    request: (values, initial) =>
      put(configPath(guest), updateParams(collapse(changedValues(values, initial), initial), initial)),
  });
}
