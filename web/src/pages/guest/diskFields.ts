/** The fields of a new VM disk, for the wizard and the Hardware page. */
import { t } from "@/lib/i18n";
import { formatProperties } from "@/lib/properties";
import { storages } from "@/state";
import { type Field, isChecked, labelled, type Values, volumeOptions } from "@/ui";
import { DISK_BUS, DISK_SIZE, storageField } from "./fields";

/** The storage types that keep disks as files of several formats. */
const FILE_STORAGES = ["dir", "nfs", "cifs", "cephfs"];

export const CACHE: Field = {
  name: "cache",
  label: t`Cache`,
  placeholder: t`Default (no cache)`,
  options: labelled({
    none: t`No cache`,
    directsync: t`Direct sync`,
    writethrough: t`Write through`,
    writeback: t`Write back`,
    unsafe: t`Write back, unsafe`,
  }),
};
export const SSD: Field = {
  name: "ssd",
  label: t`SSD emulation`,
  type: "checkbox",
  when: ({ bus }) => bus !== "virtio",
};
export const IO_THREAD: Field = {
  name: "iothread",
  label: t`I/O thread`,
  type: "checkbox",
  when: ({ bus }) => bus === "scsi" || bus === "virtio",
};

/** The image format, offered only if the storage that `storageOf` returns has a choice. */
export const formatField = (storageOf: (values: Values) => unknown = ({ storage }) => storage): Field => ({
  name: "format",
  label: t`Format`,
  placeholder: t`The storage's default`,
  options: labelled({ qcow2: t`QCOW2, with snapshots`, raw: t`Raw`, vmdk: "VMDK" }),
  when: (values) =>
    storages.value.some(
      ({ storage, plugintype = "" }) => storage === storageOf(values) && FILE_STORAGES.includes(plugintype),
    ),
});

export const importField = (node?: string): Field => ({
  name: "source",
  label: t`Disk image`,
  wide: true,
  dependsOn: ["node"],
  // An appliance has a whole VM, and its own dialog.
  options: async (values) =>
    (await volumeOptions(node ?? values.node, "import")).filter(({ value }) => !/\.ov[af]$/i.test(value)),
});

export const newDiskFields = (node?: string): Field[] => [
  storageField("images", node),
  { ...DISK_SIZE, default: 32, when: ({ source }) => !source },
  DISK_BUS,
  formatField(),
  { ...CACHE, advanced: true },
  { ...SSD, advanced: true },
  { ...IO_THREAD, advanced: true },
  { name: "backup", label: t`Include in backups`, type: "checkbox", default: 1, advanced: true },
  { name: "discard", label: t`Return freed blocks to the storage (discard)`, type: "checkbox", default: 1 },
];

/** Return the option value that creates the disk of `newDiskFields` and `importField`. */
export function newDisk({ storage, size = 0, source, format, cache, discard, ssd, iothread, backup }: Values): string {
  return formatProperties({
    "": `${storage}:${size}`,
    "import-from": source,
    format,
    cache,
    discard: isChecked(discard) ? "on" : undefined,
    ssd: ssd || undefined,
    iothread: iothread || undefined,
    backup: isChecked(backup) ? undefined : 0,
  });
}
