import { del, post, type Row, url, useApi } from "@/api";
import { bytes, dateTime } from "@/lib/format";
import { needs } from "@/state";
import { confirmAction, listOptions, nodeOptions, openForm, Table } from "@/ui";

type Entry = Row<"/cluster/trash">;

const KINDS: Record<string, string> = { vm: "VM", ct: "Container", volume: "Disk of" };
const title = ({ type, vmid, name }: Entry) => `${KINDS[type] ?? type} ${vmid}${name ? ` (${name})` : ""}`;
const expiry = ({ volumes }: Entry) => Math.min(...volumes.map(({ expires }) => expires));

function recover(entry: Entry) {
  const isGuest = entry.type !== "volume";
  const isOrphan = Boolean(entry["guest-deleted"]);
  return openForm({
    title: `Recover: ${title(entry)}`,
    submitLabel: "Recover",
    intro:
      entry.type === "volume"
        ? `The guest gets the volume as an unused disk.${isOrphan ? " The guest that had it has been deleted." : ""}`
        : "The guest comes back stopped, without its permissions, HA resource and replication jobs.",
    initial: { vmid: isOrphan ? undefined : entry.vmid, pool: (isGuest && entry.pool) || undefined },
    fields: [
      { name: "vmid", label: "Guest ID", type: "number", required: true, min: 100 },
      ...(isGuest ? [{ name: "pool", label: "Pool", options: listOptions("/pools", "poolid") }] : []),
      { name: "node", label: "Node", options: nodeOptions, advanced: true, hint: "Only for shared volumes." },
    ],
    request: (values) => post(url`/cluster/trash/${entry.id}/recover`, values),
  });
}

export default function Trash() {
  return (
    <Table
      title="Trash"
      empty="The trash is empty. It keeps deleted guests and disks of the storages that have trash days set."
      query={useApi<Entry[]>("/cluster/trash")}
      rowKey={({ id }) => id}
      columns={[
        { title: "Deleted item", value: title },
        { title: "Pool", value: "pool", secondary: true },
        { title: "Node", value: "node", secondary: true },
        {
          title: "Volumes",
          value: ({ volumes }) =>
            volumes.map(({ volid, size }) => volid + (size ? ` (${bytes(size)})` : "")).join(", "),
          wrap: true,
          secondary: true,
        },
        { title: "Deleted", value: "deleted", render: ({ deleted }) => dateTime(deleted) },
        { title: "Expires", value: expiry, render: (entry) => dateTime(expiry(entry)) },
      ]}
      actions={(entry) => [
        { label: "Recover", disabled: needs("/vms", "VM.Allocate"), run: () => recover(entry) },
        {
          label: "Purge",
          danger: true,
          run: () => confirmAction(`Purge: ${title(entry)}`, "Its data is lost.", del(url`/cluster/trash/${entry.id}`)),
        },
      ]}
    />
  );
}
