/** The resource tree as a flat list of its visible rows. */

import { Building2, Database, Folder, type LucideIcon, Tag } from "lucide-preact";
import type { Resource, Storage } from "@/api";
import { compareText, splitList } from "@/lib/format";
import { t } from "@/lib/i18n";
import { guests, link, nodeOffline, nodes, pools, resourceLink, resourceName, storages } from "@/state";

export const VIEWS = { nodes: t`Nodes`, pools: t`Pools`, tags: t`Tags`, storage: t`Storage` };
export type View = keyof typeof VIEWS;

export interface TreeRow {
  key: string;
  label: string;
  level: number;
  href?: string;
  icon?: LucideIcon;
  resource?: Resource;
  /** True if the row stands for a shared storage on all nodes. */
  isShared?: boolean;
  /** True if the label is a guest tag. */
  isTag?: boolean;
  /** Undefined for a leaf. */
  expanded?: boolean;
}

function resourceRow(resource: Resource, level: number, parent = ""): TreeRow {
  return { key: parent + resource.id, label: resourceName(resource), href: resourceLink(resource), level, resource };
}

/** List each storage once, with its entry on each node. */
function storageGroups(): [TreeRow, Storage[]][] {
  return [...new Set(storages.value.map(({ storage }) => storage))].sort(compareText).map((name) => {
    const entries = storages.value.filter(({ storage }) => storage === name);
    return [{ key: `storage/${name}`, label: name, level: 2, icon: Database }, entries];
  });
}

/** Return one row for a shared storage. It opens the storage on a node that can use it. */
function sharedRow([{ key }, entries]: [TreeRow, Storage[]]): [TreeRow, Resource[]] {
  const usable = entries.find(({ node, status }) => status === "available" && !nodeOffline(node));
  return [{ ...resourceRow(usable ?? entries[0], 2), key, isShared: true }, []];
}

function groups(view: View): [TreeRow, Resource[]][] {
  if (view === "storage") return storageGroups();
  if (view === "nodes") {
    const members = [...guests.value, ...storages.value.filter(({ shared }) => !shared)];
    return [
      ...nodes.value.map((node): [TreeRow, Resource[]] => [
        resourceRow(node, 2),
        members.filter((member) => member.node === node.node),
      ]),
      ...storageGroups()
        .filter(([, [first]]) => first.shared)
        .map(sharedRow),
    ];
  }
  const isPools = view === "pools";
  // A pool may have no guests.
  const byName = new Map<string, Resource[]>(isPools ? pools.value.map(({ pool }) => [pool, []]) : []);
  for (const guest of guests.value) {
    const names = splitList(isPools ? guest.pool : guest.tags);
    for (const name of names.length ? new Set(names) : [""]) {
      if (!byName.has(name)) byName.set(name, []);
      byName.get(name)?.push(guest);
    }
  }
  return [...byName]
    .sort(([a], [b]) => Number(!a) - Number(!b) || compareText(a, b))
    .map(([name, members]) => [
      {
        key: `${view}/${name}`,
        label: name || (isPools ? t`No pool` : t`No tag`),
        level: 2,
        icon: isPools ? Folder : Tag,
        isTag: !isPools && Boolean(name),
        href: isPools && name ? link("pool", name) : undefined,
      },
      members,
    ]);
}

export function treeRows(view: View, collapsed: Set<string>): TreeRow[] {
  const root = { key: "datacenter", label: t`Datacenter`, level: 1, icon: Building2, href: link("datacenter") };
  return [
    root,
    ...groups(view).flatMap(([group, members]) => {
      const expanded = members.length ? !collapsed.has(group.key) : undefined;
      const children = (expanded ? members : []).map((member) => resourceRow(member, 3, group.key));
      if (view === "storage") for (const child of children) child.label = t`${child.label} on ${child.resource?.node}`;
      return [{ ...group, expanded }, ...children];
    }),
  ];
}
