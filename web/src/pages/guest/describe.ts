/** Guest options in words: a short text, and a chip for each further property. No property is left out. */

import { bytes, capitalize, sequence, splitList, yesNo } from "@/lib/format";
import { c, msgid, plural, t } from "@/lib/i18n";
import { type Field, isChecked, toChoice, volumeLabel } from "@/ui";
import { type Config, NIC_MODELS, optionOf, parseOption, stem, VOLUME_KEY } from "./config";
import { deviceOf } from "./devices";
import { CHIPSETS, DISPLAY, FIRMWARE, OS_TYPE, SCSI_CONTROLLER } from "./fields";

export interface Description {
  text: string;
  chips?: string[];
  /** The chips are guest tags. */
  areTags?: boolean;
  /** The text is config file syntax. */
  isRaw?: boolean;
}
type Properties = Record<string, string>;

const LABELS: Record<string, string> = {
  agent: t`QEMU guest agent`,
  arch: t`Architecture`,
  autosnapshot: t`Automatic snapshots`,
  balloon: t`Minimum memory`,
  bios: t`Firmware`,
  boot: t`Boot order`,
  cicustom: t`Custom snippets`,
  cipassword: t`Cloud-init password`,
  ciuser: t`Cloud-init user`,
  cmode: t`Console mode`,
  cpu: t`CPU type`,
  cpulimit: t`CPU limit`,
  cpuunits: t`CPU weight`,
  description: t`Notes`,
  hookscript: t`Hook script`,
  localtime: t`Clock in local time`,
  nameserver: t`DNS servers`,
  numa: "NUMA",
  onboot: t`Start at boot`,
  ostype: t`Operating system`,
  parent: t`Latest snapshot`,
  scsihw: t`SCSI controller`,
  searchdomain: t`DNS domain`,
  smbios1: "SMBIOS",
  sshkeys: t`SSH public keys`,
  startup: t`Start order`,
  timezone: t`Time zone`,
  vga: t`Display`,
  vmgenid: t`Generation ID`,
};
const FLAGS = /^(acpi|ciupgrade|kvm|localtime|numa|onboot|protection|tablet|template|unprivileged)$/;
const HAS_PROPERTIES = /^(audio|autosnapshot|cicustom|dev|features|hostpci|ipconfig|rng|smbios|startup|usb|watchdog)$/;
const SELECTS = [FIRMWARE, OS_TYPE, SCSI_CONTROLLER];

/** The chips of a switch when it is on and when it is off. "" is the default, which needs none. */
const SWITCHES: Record<string, [string, string]> = {
  backup: [t`In backups`, t`Not in backups`],
  discard: [c("returning freed blocks").t`Discard`, ""],
  firewall: [t`Firewall`, ""],
  fuse: ["FUSE", ""],
  iothread: [t`I/O thread`, ""],
  link_down: [t`Disconnected`, ""],
  nesting: [t`Nesting`, ""],
  pcie: [t`PCI Express`, ""],
  "pre-enrolled-keys": [t`Secure Boot`, ""],
  replicate: ["", t`Not replicated`],
  ro: [t`Read-only`, ""],
  rombar: ["", t`No ROM`],
  ssd: ["SSD", ""],
};
/** The chip of a property, with % for its value. */
const CHIPS: Record<string, string> = {
  down: t`Shutdown timeout % s`,
  efitype: t`Firmware size %`,
  format: "%",
  gw: t`Gateway %`,
  gw6: t`Gateway %`,
  hwaddr: "%",
  iops_rd: t`Reads % IOPS`,
  iops_wr: t`Writes % IOPS`,
  ip: "IPv4 %",
  ip6: "IPv6 %",
  macaddr: "%",
  mbps_rd: t`Reads % MB/s`,
  mbps_wr: t`Writes % MB/s`,
  memory: "% MiB",
  mountoptions: "%",
  mtu: "MTU %",
  queues: t`% queues`,
  rate: t`Limit % MB/s`,
  tag: "VLAN %",
  up: t`Delay % s`,
  uuid: "UUID %",
};

function chipsOf(properties: Properties): string[] {
  const chip = ([name, value]: [string, string]) =>
    SWITCHES[name]?.[isChecked(value) ? 0 : 1] ??
    (CHIPS[name] ?? `${capitalize(name)} %`).replace("%", () => value.replaceAll(";", ", "));
  return Object.entries(properties).map(chip).filter(Boolean);
}

/** Return the bytes of a size such as `32G`. */
export function sizeBytes(size = ""): number | undefined {
  const [, count, unit] = size.toUpperCase().match(/^([\d.]+)([KMGT]?)(IB)?$/) ?? [];
  return count ? Number(count) * 1024 ** ["", "K", "M", "G", "T"].indexOf(unit) : undefined;
}

const mebibytes = (value: unknown) => bytes(Number(parseOption("memory", value).current) * 2 ** 20);
const labelIn = ({ options }: Field, value: string) =>
  (Array.isArray(options) && options.map(toChoice).find((choice) => choice.value === value)?.label) || value;

export function machineText(type: string): string {
  const [, chipset, version] = type.match(/^(?:pc-)?(i440fx|q35|pc)(?:-(.+))?$/) ?? [];
  return chipset
    ? `${CHIPSETS[chipset === "q35" ? "q35" : "pc"]}, ${version ? t`version ${version}` : t`latest version`}`
    : type;
}

function describeVolume(
  key: string,
  { file = "", size, media, mp, "import-from": source, ...rest }: Properties,
): Description {
  const [storage, name] = file.startsWith("/") ? [] : file.split(":");
  const chips = chipsOf(rest);
  if (/(^|vm-\d+-)cloudinit/.test(name?.replace(/.*\//, "") ?? "")) return { text: t`On ${storage}`, chips };
  if (media === "cdrom")
    return { text: { none: t`No medium`, cdrom: t`The node's drive` }[file] ?? volumeLabel(file), chips };
  const isNew = /^[\d.]+$/.test(name ?? "");
  // The number in a request for an EFI disk or a TPM is not its size.
  const amount = isNew ? (/^(efi|tpm)/.test(key) ? undefined : sizeBytes(`${name}G`)) : sizeBytes(size);
  const place = amount ? t`${bytes(amount)} on ${storage}` : isNew ? t`On ${storage}` : volumeLabel(file);
  const text = source ? t`A copy of ${volumeLabel(source)}, stored on ${storage}` : name ? place : t`Host path ${file}`;
  const format = rest.format ? undefined : name?.match(/\.(qcow2|raw|vmdk)$/)?.[1];
  return { text: mp ? t`${text}, at ${mp}` : text, chips: format && amount ? [format, ...chips] : chips };
}

function describeNic({ model, name, bridge, type: _type, ...rest }: Properties): Description {
  const device = name ?? NIC_MODELS[model] ?? model ?? t`Device`;
  return { text: bridge ? t`${device} on ${bridge}` : t`${device} without a bridge`, chips: chipsOf(rest) };
}

export function describeOption(key: string, value: unknown): Description {
  const text = String(value ?? "");
  if (!text) return { text };
  const properties = parseOption(key, text);
  const lead = (name: string, format = (part: string) => part) => {
    const { [name]: part, ...rest } = properties;
    return { text: part ? format(part) : "", chips: chipsOf(rest) };
  };
  const select = SELECTS.find(({ name }) => name === key);
  if (VOLUME_KEY.test(key)) return describeVolume(key, properties);
  if (/^net\d/.test(key)) return describeNic(properties);
  if (select) return { text: labelIn(select, text) };
  if (FLAGS.test(key)) return { text: yesNo(isChecked(text)) };
  if (/^(memory|balloon|swap)$/.test(key)) return { text: mebibytes(text) };
  if (key === "tags") return { text: "", chips: splitList(text), areTags: true };
  if (key === "hotplug") return /^[01]$/.test(text) ? { text: yesNo(text) } : { text: "", chips: splitList(text) };
  if (key === "boot") return { text: properties.order ? sequence(splitList(properties.order)) : text };
  if (key === "agent") return lead("enabled", (enabled) => yesNo(isChecked(enabled)));
  if (key === "cpu") return lead("cputype");
  if (key === "machine") return lead("type", machineText);
  if (key === "vga") return lead("type", (type) => labelIn(DISPLAY, type));
  if (!HAS_PROPERTIES.test(stem(key))) return { text };
  return lead(["host", "path", "source", "device", "model"].find((name) => name in properties) ?? "");
}

export function optionLabel(key: string, value?: unknown): string {
  const label = deviceOf(key, value)?.label ?? (stem(key) === "ipconfig" && t`IP configuration`);
  return label ? `${label} (${key})` : (LABELS[key] ?? capitalize(key.replaceAll("_", " ")));
}

/** Describe the options that these fields edit. */
export function describeFields(fields: Field[], config: Config): Description {
  const [field] = fields;
  const isSwitch = fields.length === 1 && field.type === "checkbox";
  const value = config[optionOf(field)];
  if (isSwitch && String(value ?? "").length < 2) return { text: yesNo(value ?? field.default) };
  const parts = [...new Set(fields.map(optionOf))].map((key) => describeOption(key, config[key]));
  if (parts.length === 1 && parts[0].areTags) return parts[0];
  return { text: parts.flatMap(({ text }) => text || []).join(", "), chips: parts.flatMap(({ chips = [] }) => chips) };
}

const present = (...chips: unknown[]) => chips.filter(Boolean).map(String);

export function describeMemory({ memory = 512, balloon, shares, swap }: Config): Description {
  const minimum = balloon !== undefined && (Number(balloon) ? t`At least ${mebibytes(balloon)}` : t`No ballooning`);
  return {
    text: mebibytes(memory),
    chips: present(minimum, shares !== undefined && t`Shares ${shares}`, Number(swap) && t`${mebibytes(swap)} swap`),
  };
}

export function describeCpu(
  { cores, sockets, cpu, cpulimit, cpuunits, vcpus, numa }: Config,
  type: string,
): Description {
  const count = Number(cores) || type === "qemu" ? plural(Number(cores ?? 1), msgid`# core`, `# cores`) : t`All cores`;
  const model = describeOption("cpu", cpu);
  return {
    text: Number(sockets) > 1 ? t`${sockets} sockets of ${count}` : count,
    chips: present(
      model.text,
      ...(model.chips ?? []),
      vcpus && t`${vcpus} active`,
      Number(cpulimit) && t`Limit ${cpulimit}`,
      cpuunits && t`Weight ${cpuunits}`,
      isChecked(numa) && "NUMA",
    ),
  };
}

export const asSentence = ({ text, chips = [] }: Description) => present(text, ...chips).join(", ");
