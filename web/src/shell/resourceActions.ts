import type { Guest, Resource, Storage } from "@/api";
import { guestActions } from "@/pages/guest/actions";
import { createActions } from "@/pages/guest/CreateMenu";
import { nodeActions } from "@/pages/node/NodeActions";
import { pagesFor } from "@/pages/registry";
import { link, navigate, resourceName } from "@/state";
import type { Action } from "@/ui";

/** Return the actions of a guest or node, or of the datacenter if there is no resource. */
export function actionsOf(resource?: Resource): Action[] {
  if (!resource) return createActions();
  if (resource.vmid) return guestActions(resource as Guest);
  return resource.type === "node" ? nodeActions(resource.node) : [];
}

/** Return the pages of a resource, or of the datacenter, with their links. */
export function pagesOf(resource?: Resource) {
  const [pages, ...path] = !resource
    ? [pagesFor("datacenter", {}), "datacenter"]
    : resource.type === "pool"
      ? [pagesFor("pool", { pool: resourceName(resource) }), "pool", resource.pool]
      : resource.vmid
        ? [pagesFor("guest", { guest: resource as Guest }), "guest", resource.vmid]
        : resource.storage
          ? [pagesFor("storage", { storage: resource as Storage }), "storage", resource.node, resource.storage]
          : [pagesFor("node", { node: resource.node }), "node", resource.node];
  return pages.map(({ id, title, icon }) => ({ id, title, icon, href: link(...path, id) }));
}

/** Return the context menu of a tree row: its actions, or its pages if it has none. */
export function menuOf(resource?: Resource): Action[] {
  const actions = actionsOf(resource);
  if (actions.length) return actions;
  return pagesOf(resource).map(({ title, icon, href }) => ({ label: title, icon, run: () => navigate(href) }));
}
