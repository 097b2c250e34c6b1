/** What a destructive action takes from a guest, and the consent to it. */

import type { ComponentChildren } from "preact";
import type { Guest } from "@/api";
import { bytes, compareText } from "@/lib/format";
import { t } from "@/lib/i18n";
import { Recovery } from "@/pages/storage/Recovery";
import { guestPath } from "@/state";
import { type Field, isChecked, listOptions, type Values, volumeLabel } from "@/ui";
import { type Config, isDisk, loadConfig, parseOption } from "./config";
import { optionLabel, sizeBytes } from "./describe";

/** Return a name such as "Disk (scsi0): vm-100-disk-0.qcow2 on local, 32 GiB". */
export function diskName(key: string, value: unknown): string {
  const { file = "", size } = parseOption(key, value);
  const amount = sizeBytes(size);
  return `${optionLabel(key, value)}: ${volumeLabel(file)}${amount ? `, ${bytes(amount)}` : ""}`;
}

/** Return the keys of the guest's volumes. Host paths are left out, because no action deletes them. */
export const volumeKeys = (config: Config) =>
  Object.keys(config)
    .filter((key) => isDisk(key, config[key]) && /^[^/]+:/.test(parseOption(key, config[key]).file ?? ""))
    .sort(compareText);

export function diskNames(config: Config, { attachedOnly = false } = {}): string[] {
  return volumeKeys(config)
    .filter((key) => !(attachedOnly && key.startsWith("unused")))
    .map((key) => diskName(key, config[key]));
}

/** Name a disk that is about to be deleted, and say what becomes of its data. */
export function deletedDisk({ vmid }: Guest, key: string, value: unknown) {
  const volid = parseOption(key, value).file;
  // A volume in a guest's directory belongs to that guest. Other storages have the ID in the volume's name.
  const owner = (volid.match(/(?:^[^:]+:|\/)(\d+)\/[^/]+$/) ?? volid.match(/[:/][a-z]+-(\d+)-[^/]+$/))?.[1];
  return (
    <>
      {diskName(key, value)}.{" "}
      {owner === String(vmid) ? <Recovery volid={volid} /> : <strong>{t`Kept: it belongs to another guest.`}</strong>}
    </>
  );
}

/** Return the reason why the server refuses to remove the guest or its disks. */
export const protection = (config: Config) =>
  isChecked(config.protection) && t`The guest is protected. Switch off Protection on its Options page first.`;

export async function snapshotNames(guest: Guest): Promise<string[]> {
  const names = await listOptions(`${guestPath(guest)}/snapshot`, "name")();
  return names.filter((name) => name !== "current");
}

export async function loadLosses(guest: Guest) {
  const [config, snapshots] = await Promise.all([loadConfig(guest), snapshotNames(guest)]);
  return { config, snapshots: snapshots.map((name) => t`Snapshot ${name}`) };
}

export function Losses({ items, children }: { items: ComponentChildren[]; children: ComponentChildren }) {
  return (
    <>
      {children}
      <ul>
        {items.map((item, index) => (
          <li key={index}>{item}</li>
        ))}
      </ul>
    </>
  );
}

/** A field in which the user types the ID of the guest that is about to be destroyed. */
export const confirmId = (idOf: (values: Values) => unknown): Field => ({
  name: "confirm",
  label: t`Confirmation`,
  required: true,
  override: (values) => ({ label: t`Enter ${idOf(values)} to confirm` }),
  validate: (value, values) => String(value).trim() !== String(idOf(values)) && t`This is not the guest's ID.`,
});
