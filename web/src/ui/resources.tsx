/** Icons and links for nodes, guests and storages. */

import { Box, Database, FileBox, Folder, type LucideIcon, Monitor, Server } from "lucide-preact";
import type { Resource } from "@/api";
import { resourceLink, resourceName } from "@/state";
import { classes } from "./Button";
import { Name } from "./Name";
import { resourceTitle, resourceTone } from "./ResourceStatus";

const ICONS: Record<string, LucideIcon> = { qemu: Monitor, lxc: Box, node: Server, storage: Database, pool: Folder };

export function ResourceIcon({ resource }: { resource: Resource }) {
  const Icon = resource.template ? FileBox : ICONS[resource.type];
  if (resource.type === "pool") return <Icon />;
  return (
    <span class={`resource-icon ${resource.type} ${resourceTone(resource)}`} title={resourceTitle(resource)}>
      <Icon />
    </span>
  );
}

export function ResourceLink({ resource }: { resource: Resource }) {
  return (
    <a
      class={classes("inline resource-link", resource.status === "stopped" && "dimmed")}
      href={resourceLink(resource)}
      aria-label={resourceName(resource)}
    >
      <ResourceIcon resource={resource} />
      <Name text={resourceName(resource)} />
    </a>
  );
}
