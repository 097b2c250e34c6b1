/** Choices for select fields. */

import { get, type Params, type Result, url } from "@/api";
import { bytes, splitList } from "@/lib/format";
import { t } from "@/lib/i18n";
import { can, guestLabel, guests, nodes, storagePath, storages } from "@/state";
import type { Choice, Option } from "./fields";

export const nodeOptions = (): Option[] => nodes.value.map(({ node }) => node);
export const guestOptions = (): Option[] =>
  guests.value.map((guest) => ({ value: String(guest.vmid), label: guestLabel(guest) }));

/** Return a loader for one property of each item of a list route. */
export function listOptions(path: string, key: string, params?: Params): () => Promise<string[]> {
  return async () => (await get<Params[]>(path, params)).map((row) => String(row[key]));
}

export function storagesFor(node: unknown, content: string) {
  return storages.value.filter(
    (entry) => entry.node === node && entry.status === "available" && splitList(entry.content).includes(content),
  );
}

/** List the storages of a node on which the user may allocate this content type, shared ones first. */
export function storageOptions(node: unknown, content: string): Option[] {
  return storagesFor(node, content)
    .filter(({ storage }) => can(`/storage/${storage}`, "Datastore.AllocateSpace"))
    .sort((a, b) => (b.shared ?? 0) - (a.shared ?? 0))
    .map(({ storage, avail }) => ({
      value: storage,
      label: avail === undefined ? storage : t`${storage} (${bytes(avail)} free)`,
    }));
}

/** Turn `local:iso/debian.iso` into "debian.iso on local". */
export function volumeLabel(volid: string): string {
  const [, storage, name] = volid.match(/^([^/:]+):(?:.*\/)?(.+)$/) ?? [];
  return storage ? t`${name} on ${storage}` : volid;
}

export async function volumeOptions(node: unknown, content: string): Promise<Choice[]> {
  type Volumes = Result<"/nodes/{node}/storage/{storage}/content">;
  const lists = await Promise.all(
    storagesFor(node, content).map((storage) => get<Volumes>(`${storagePath(storage)}/content`, { content })),
  );
  return lists.flat().map(({ volid, size }) => ({ value: volid, label: volumeLabel(volid), detail: bytes(size) }));
}

export async function bridgeOptions(node: unknown): Promise<Option[]> {
  if (!node) return [];
  const bridges = await get<Result<"/nodes/{node}/network">>(url`/nodes/${node}/network`, { type: "any_bridge" });
  return bridges.map(({ iface, exists }) => ({
    value: iface,
    label: iface,
    disabled: exists === 0 && t`not applied yet`,
  }));
}

export const IN_MAINTENANCE = t`in maintenance`;

/** List the online nodes as places for a new guest, with their free memory or maintenance mode. */
export async function placementOptions(): Promise<Choice[]> {
  // A user who may not read the HA status can still choose a node.
  const status = await get<Result<"/cluster/ha/status/details">>("/cluster/ha/status/details").catch(() => undefined);
  const inMaintenance = status?.nodes.filter((node) => node.maintenance).map(({ name }) => name.replace("nodes/", ""));
  return nodes.value
    .filter((node) => node.status === "online")
    .map(({ node, maxmem, mem = 0 }) => {
      const free = maxmem ? t`${bytes(maxmem - mem)} memory free` : undefined;
      return { value: node, label: node, detail: inMaintenance?.includes(node) ? IN_MAINTENANCE : free };
    });
}
