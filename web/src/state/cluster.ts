/** The cluster inventory, kept current by `sync.ts`. */
import { computed, signal } from "@preact/signals";
import { type ClusterNode, type Guest, type Resource, type Storage, type Task, url } from "@/api";
import { compareText } from "@/lib/format";

/** Undefined until the first load. */
export const resources = signal<Resource[] | undefined>(undefined);
export const recentTasks = signal<Task[] | undefined>(undefined);
export const quorate = signal(true);
export const connectionError = signal("");

function ofType<T extends Resource>(...types: string[]): T[] {
  return (resources.value ?? []).filter((resource) => types.includes(resource.type)) as T[];
}

export const guests = computed(() => ofType<Guest>("qemu", "lxc").sort((a, b) => a.vmid - b.vmid));
export const nodes = computed(() => ofType<ClusterNode>("node").sort((a, b) => compareText(a.id, b.id)));
export const onlineNodes = computed(() =>
  nodes.value.filter((node) => node.status === "online").map(({ node }) => node),
);
export const pools = computed(() =>
  ofType<Resource & { pool: string }>("pool").sort((a, b) => compareText(a.id, b.id)),
);
/** One entry for each storage on each node. */
export const storages = computed(() => ofType<Storage>("storage").sort((a, b) => compareText(a.id, b.id)));
/** Changes only when a storage becomes available or unavailable. */
export const availableStorages = computed(() =>
  storages.value.flatMap(({ id, status }) => (status === "available" ? [id] : [])).join(),
);

export const guestPath = (guest: Guest) => url`/nodes/${guest.node}/${guest.type}/${guest.vmid}`;
export const guestLabel = (guest: Guest) => `${guest.type === "qemu" ? "VM" : "CT"} ${guest.vmid} (${guest.name})`;
export const haId = (guest: Guest) => `${guest.type === "qemu" ? "vm" : "ct"}:${guest.vmid}`;
export const storagePath = ({ node, storage }: Storage) => url`/nodes/${node}/storage/${storage}`;

export function resourceName(resource: Resource): string {
  if (resource.type === "pool") return resource.pool ?? "";
  return resource.vmid ? `${resource.vmid} ${resource.name}` : (resource.storage ?? resource.node ?? "");
}
