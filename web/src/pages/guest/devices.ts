/** The device types of the hardware page. */

import {
  Cable,
  CircuitBoard,
  Cloud,
  Dices,
  Disc,
  Dog,
  Folder,
  HardDrive,
  type LucideIcon,
  Network,
  ShieldCheck,
  Usb,
  Volume2,
} from "lucide-preact";
import type { Guest } from "@/api";
import { t } from "@/lib/i18n";
import { type Field, labelled, listOptions, volumeOptions } from "@/ui";
import { DRIVE_KEY, stem } from "./config";
import { CACHE, IO_THREAD, SSD } from "./diskFields";
import { nicFields, propertiesOf } from "./fields";
import { hostDeviceFields } from "./hostDevices";

export interface Device {
  label: string;
  icon: LucideIcon;
  privilege: string;
  fields: (key: string, guest: Guest) => Field[];
  /** Properties of a new device that have no field. */
  base?: string;
  /** Properties that the form for a new device starts with. */
  initial?: Record<string, unknown>;
}

const properties =
  (...fields: Field[]) =>
  (key: string) =>
    propertiesOf(key, fields);
const checkbox = (name: string, label: string, more?: Partial<Field>): Field => ({
  name,
  label,
  type: "checkbox",
  ...more,
});
const limit = (name: string, label: string): Field => ({
  name,
  label,
  type: "number",
  decimal: name.startsWith("mbps"),
  min: 0,
  placeholder: t`Unlimited`,
  advanced: true,
});

const VOLUME: Field = { name: "file", label: t`Volume`, readOnly: true, wide: true };
const REPLICATE = checkbox("replicate", t`Include in replication`, { default: 1, advanced: true });
const MOUNT_OPTIONS: Field = {
  name: "mountoptions",
  label: t`Mount options`,
  type: "multiselect",
  separator: ";",
  options: ["discard", "lazytime", "noatime", "nodev", "noexec", "nosuid"],
};

const diskSettings = (bus: string): Field[] => [
  VOLUME,
  CACHE,
  {
    name: "discard",
    label: t`Discard`,
    options: labelled({ on: t`Return freed blocks`, ignore: t`Off` }),
    placeholder: t`Default (off)`,
  },
  checkbox("backup", t`Include in backups`, { default: 1 }),
  ...[IO_THREAD, SSD].filter((field) => field.when?.({ bus })).map(({ when: _when, ...field }) => field),
  REPLICATE,
  checkbox("ro", t`Read-only`, { advanced: true, when: () => bus === "scsi" || bus === "virtio" }),
  limit("mbps_rd", t`Read limit (MB/s)`),
  limit("mbps_wr", t`Write limit (MB/s)`),
  limit("iops_rd", t`Read limit (IOPS)`),
  limit("iops_wr", t`Write limit (IOPS)`),
];

function volume(label: string, icon: LucideIcon, ...fields: Field[]): Device {
  return {
    label,
    icon,
    privilege: "VM.Config.Disk",
    fields: properties(VOLUME, ...fields),
  };
}

export const DEVICES: Record<string, Device> = {
  disk: { ...volume(t`Disk`, HardDrive), fields: (key) => propertiesOf(key, diskSettings(stem(key))) },
  rootfs: volume(t`Root disk`, HardDrive, MOUNT_OPTIONS, REPLICATE),
  mp: volume(
    t`Mount point`,
    HardDrive,
    { name: "mp", label: t`Path in the container`, required: true },
    checkbox("backup", t`Include in backups`),
    checkbox("ro", t`Read-only`),
    MOUNT_OPTIONS,
    REPLICATE,
  ),
  efidisk: volume(t`EFI disk`, HardDrive),
  tpmstate: volume("TPM", ShieldCheck),
  cloudinit: volume(t`Cloud-init drive`, Cloud),
  cdrom: {
    label: t`CD/DVD drive`,
    icon: Disc,
    privilege: "VM.Config.CDROM",
    base: "media=cdrom",
    fields: (key, guest) => [
      {
        name: `${key}.file`,
        label: t`ISO image`,
        required: true,
        options: async () => [{ value: "none", label: t`No medium` }, ...(await volumeOptions(guest.node, "iso"))],
      },
    ],
  },
  net: {
    label: t`Network device`,
    icon: Network,
    privilege: "VM.Config.Network",
    initial: { firewall: 1 },
    fields: (key, guest) => nicFields(guest.type, key, guest.node),
  },
  usb: {
    label: t`USB device`,
    icon: Usb,
    privilege: "VM.Config.HWType",
    fields: (key, guest) => hostDeviceFields("usb", key, guest.node),
  },
  hostpci: {
    label: t`PCI device`,
    icon: CircuitBoard,
    privilege: "VM.Config.HWType",
    fields: (key, guest) => [
      ...hostDeviceFields("pci", key, guest.node),
      checkbox(`${key}.pcie`, t`PCI Express (Q35 only)`),
      checkbox(`${key}.rombar`, t`Expose the device's ROM`, { implied: 1, advanced: true }),
    ],
  },
  virtiofs: {
    label: t`Shared directory`,
    icon: Folder,
    privilege: "VM.Config.Disk",
    fields: properties(
      {
        name: "dirid",
        label: t`Directory mapping`,
        required: true,
        options: listOptions("/cluster/mapping/dir", "id"),
      },
      { name: "cache", label: t`Cache`, placeholder: t`Default (auto)`, options: ["auto", "always", "never"] },
      checkbox("expose-xattr", t`Extended attributes`),
    ),
  },
  serial: {
    label: t`Serial port`,
    icon: Cable,
    privilege: "VM.Config.HWType",
    fields: (key) => [{ name: key, label: t`Connection`, required: true, options: ["socket"] }],
  },
  rng: {
    label: t`Random number generator`,
    icon: Dices,
    privilege: "VM.Config.HWType",
    fields: properties({
      name: "source",
      label: t`Source`,
      required: true,
      options: ["/dev/urandom", "/dev/random", "/dev/hwrng"],
    }),
  },
  audio: {
    label: t`Audio device`,
    icon: Volume2,
    privilege: "VM.Config.HWType",
    fields: properties(
      { name: "device", label: t`Model`, required: true, options: ["ich9-intel-hda", "intel-hda", "AC97"] },
      { name: "driver", label: t`Back end`, required: true, options: ["none", "spice"] },
    ),
  },
  watchdog: {
    label: t`Watchdog`,
    icon: Dog,
    privilege: "VM.Config.HWType",
    fields: properties(
      { name: "model", label: t`Model`, required: true, options: ["i6300esb", "ib700"] },
      {
        name: "action",
        label: t`Action on expiry`,
        placeholder: t`Default (reset)`,
        options: ["reset", "shutdown", "poweroff", "pause", "none"],
      },
    ),
  },
  dev: {
    label: t`Host device`,
    icon: Cable,
    privilege: "",
    fields: properties(
      { name: "path", label: t`Path`, required: true, placeholder: "/dev/net/tun" },
      { name: "mode", label: t`Mode` },
      { name: "uid", label: "UID", type: "number" },
      { name: "gid", label: "GID", type: "number" },
    ),
  },
  unused: volume(t`Unused disk`, HardDrive),
};

export function deviceOf(key: string, value: unknown): Device | undefined {
  if (!DRIVE_KEY.test(key)) return /\d$|^(rootfs|watchdog)$/.test(key) ? DEVICES[stem(key)] : undefined;
  if (/(:|vm-\d+-)cloudinit/.test(String(value))) return DEVICES.cloudinit;
  return String(value).includes("media=cdrom") ? DEVICES.cdrom : DEVICES.disk;
}
