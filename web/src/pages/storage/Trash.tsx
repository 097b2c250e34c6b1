import { del, get, post, type Row, url, useApi } from "@/api";
import { bytes, sentences } from "@/lib/format";
import { t } from "@/lib/i18n";
import { needs } from "@/state";
import { confirmAction, listOptions, nodeOptions, openForm, Table } from "@/ui";

type Entry = Row<"/cluster/trash">;

const KINDS: Record<string, string> = { vm: "VM", ct: t`Container`, volume: t`Disk of` };
const title = ({ type, vmid, name }: Entry) => `${KINDS[type] ?? type} ${vmid}${name ? ` (${name})` : ""}`;
const expiry = ({ volumes }: Entry) => Math.min(...volumes.map(({ expires }) => expires));

async function recover(entry: Entry) {
  const isGuest = entry.type !== "volume";
  const isOrphan = Boolean(entry["guest-deleted"]);
  // The list of guests lacks those that the user may not see.
  const isTaken =
    isGuest &&
    (await get("/cluster/nextid", { vmid: entry.vmid }).then(
      () => false,
      () => true,
    ));
  const vmid = isTaken ? await get("/cluster/nextid") : entry.vmid;
  return openForm({
    title: t`Recover: ${title(entry)}`,
    submitLabel: t`Recover`,
    intro:
      entry.type === "volume"
        ? sentences(
            t`The guest gets the volume as an unused disk.`,
            isOrphan && t`The guest that had it has been deleted.`,
          )
        : t`The guest comes back stopped, without its permissions, HA resource and replication jobs.`,
    initial: { vmid: isOrphan ? undefined : vmid, pool: (isGuest && entry.pool) || undefined },
    fields: [
      {
        name: "vmid",
        label: t`Guest ID`,
        type: "number",
        required: true,
        min: 100,
        hint: isTaken ? t`Its former ID, ${entry.vmid}, is taken.` : undefined,
      },
      ...(isGuest
        ? [{ name: "pool", label: t`Pool`, placeholder: t`None`, options: listOptions("/pools", "poolid") }]
        : []),
      {
        name: "node",
        label: t`Node`,
        placeholder: entry.node,
        options: nodeOptions,
        advanced: true,
        hint: t`Only for shared volumes.`,
      },
    ],
    request: (values) => post(url`/cluster/trash/${entry.id}/recover`, values),
  });
}

export default function Trash() {
  return (
    <Table
      title={t`Trash`}
      empty={t`The trash is empty. It keeps deleted guests and disks of the storages that have trash days set.`}
      query={useApi<Entry[]>("/cluster/trash")}
      rowKey={({ id }) => id}
      columns={[
        { title: t`Deleted item`, value: title },
        { title: t`Pool`, value: "pool", secondary: true },
        { title: t`Node`, value: "node", secondary: true },
        {
          title: t`Volumes`,
          value: ({ volumes }) =>
            volumes.map(({ volid, size }) => volid + (size ? ` (${bytes(size)})` : "")).join(", "),
          wrap: true,
          secondary: true,
        },
        { title: t`Deleted`, value: "deleted", time: true },
        { title: t`Expires`, value: expiry, time: true },
      ]}
      actions={(entry) => [
        { label: t`Recover`, disabled: needs("/vms", "VM.Allocate"), run: () => recover(entry) },
        {
          label: t`Purge`,
          danger: true,
          run: () =>
            confirmAction(t`Purge: ${title(entry)}`, t`Its data is lost.`, del(url`/cluster/trash/${entry.id}`)),
        },
      ]}
    />
  );
}
