/** What the Ceph tables and forms have in common. */
import { get, type Row, url, useApi } from "@/api";
import { bytes } from "@/lib/format";
import { t } from "@/lib/i18n";
import { needs, nodes } from "@/state";
import type { Choice, Field, Values } from "@/ui";

export const cannotChange = () => needs("/", "Sys.Modify");
export const onlineNodes = () => nodes.value.filter(({ status }) => status === "online").map(({ node }) => node);
export const cephPath = (node: unknown, rest: string) => url`/nodes/${node}/ceph/` + rest;
/** Return a daemon's node, or the one that serves this page if that is offline. */
export const nodeFor = (host = "") => (onlineNodes().includes(host) ? host : "localhost");

/** Each read starts a process on the node, so cluster events do not cause one. */
export const useCeph = <T>(rest: string) => useApi<T>(cephPath("localhost", rest), {}, { pollMs: 5000, live: false });

export const checkbox = (name: string, label: string, more: Partial<Field> = {}): Field => ({
  name,
  label,
  type: "checkbox",
  wide: true,
  ...more,
});
export const force = () => checkbox("force", t`Do it even if Ceph says that it is unsafe`, { advanced: true });
export const nodeField = (): Field => ({ name: "node", label: t`Node`, options: onlineNodes(), required: true });

export const copyFields = (): Field[] => [
  { name: "size", label: t`Copies`, type: "number", min: 1, max: 7, placeholder: "3" },
  { name: "min_size", label: t`Copies that a write needs`, type: "number", min: 1, max: 7, placeholder: "2" },
  checkbox("allow-min-size-one", t`I accept that one disk failure can lose confirmed writes`, {
    when: (values: Values) => [values.size, values.min_size].some((count) => String(count) === "1"),
  }),
];

/** List a node's disks. Those in use cannot be chosen, unless `usable` matches their use. */
export async function disksOf(node: unknown, usable = /^$/): Promise<Choice[]> {
  if (!node) return [];
  const disks = await get<Row<"/nodes/{node}/disks/list">[]>(url`/nodes/${node}/disks/list`, { skipsmart: 1 });
  return disks.map(({ devpath, size, model, used = "" }) => ({
    value: devpath,
    label: devpath,
    detail: [bytes(size), model, used].filter(Boolean).join(", "),
    disabled: used && !usable.test(used) && t`In use`,
  }));
}
