/** Finding backups, wherever they are stored. */

import { errorText, get, type Row, type Storage, useQuery } from "@/api";
import { splitList } from "@/lib/format";
import { t } from "@/lib/i18n";
import { plainText } from "@/lib/problems";
import { nodeOffline, storagePath, storages } from "@/state";

/** A backup, and the storage through which it was read. */
export type Backup = Row<"/nodes/{node}/storage/{storage}/content"> & { source: Storage };

export const isVm = ({ format }: Backup) => format.includes("vm");

export const placeOf = ({ storage, node, shared }: Storage) => (shared ? storage : t`${storage} on ${node}`);

const isUsable = (storage: Storage) => storage.status === "available" && !nodeOffline(storage.node);

/** Group the backup storages by place. A shared one has an entry for each node, `preferredNode` first. */
export function backupPlaces(preferredNode: string): Storage[][] {
  const places = new Map<string, Storage[]>();
  for (const storage of storages.value.filter(({ content }) => splitList(content).includes("backup"))) {
    const others = places.get(placeOf(storage)) ?? [];
    places.set(placeOf(storage), storage.node === preferredNode ? [storage, ...others] : [...others, storage]);
  }
  return [...places.values()];
}

/** Read one place through the first node that answers. `gap` says why its backups are missing. */
async function readPlace(entries: Storage[], vmid?: number): Promise<{ backups: Backup[]; gap?: string }> {
  const online = entries.filter(({ node }) => !nodeOffline(node));
  let cause = online.length ? "" : `${nodeOffline(entries[0].node)}.`;
  // A storage that no node reports as available is still tried once, which gives the reason.
  for (const source of online.some(isUsable) ? online.filter(isUsable).slice(0, 3) : online.slice(0, 1)) {
    try {
      const rows = await get<Backup[]>(`${storagePath(source)}/content`, { content: "backup", vmid });
      return { backups: rows.map((row) => ({ ...row, source })) };
    } catch (error) {
      cause = plainText(errorText(error));
    }
  }
  // Nothing is expected on a storage that was switched off on purpose.
  const isDisabled = vmid && /is disabled/.test(cause);
  return { backups: [], gap: isDisabled ? undefined : t`Backups in ${placeOf(entries[0])} cannot be listed. ${cause}` };
}

/** Load the backups in these places, newest first. */
export function useBackups(places: Storage[][], vmid?: number) {
  const key = JSON.stringify([vmid, places.flat().map((storage) => [storage.id, isUsable(storage)])]);
  return useQuery(key, async () => {
    const results = await Promise.all(places.map((entries) => readPlace(entries, vmid)));
    return {
      backups: results.flatMap(({ backups }) => backups).sort((a, b) => (b.ctime ?? 0) - (a.ctime ?? 0)),
      gaps: results.flatMap(({ gap }) => gap ?? []),
    };
  });
}
