/** What a destructive action takes from a guest, and the consent to it. */

import type { ComponentChildren } from "preact";
import type { Guest } from "@/api";
import { bytes, compareText } from "@/lib/format";
import { t } from "@/lib/i18n";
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

/** Name the guest's volumes. Host paths are left out, because no action deletes them. */
export function diskNames(config: Config, { attachedOnly = false } = {}): string[] {
  return Object.keys(config)
    .filter((key) => isDisk(key, config[key]) && /^[^/]+:/.test(parseOption(key, config[key]).file ?? ""))
    .filter((key) => !(attachedOnly && key.startsWith("unused")))
    .sort(compareText)
    .map((key) => diskName(key, config[key]));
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

export function Losses({ items, children }: { items: string[]; children: ComponentChildren }) {
  return (
    <>
      {children}
      <ul>
        {items.map((item) => (
          <li key={item}>{item}</li>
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
