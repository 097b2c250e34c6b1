/** Icons, links and tags for nodes, guests and storages. */

import { Box, Database, FileBox, type LucideIcon, Monitor, Server } from "lucide-preact";
import { Fragment } from "preact";
import type { Resource } from "@/api";
import { splitList } from "@/lib/format";
import { resourceLink, resourceName } from "@/state";
import { classes } from "./Button";
import { Name } from "./Name";
import { resourceTitle, resourceTone } from "./ResourceStatus";

const ICONS: Record<string, LucideIcon> = { qemu: Monitor, lxc: Box, node: Server, storage: Database };

export function ResourceIcon({ resource }: { resource: Resource }) {
  const Icon = resource.template ? FileBox : ICONS[resource.type];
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

function hue(text: string): number {
  return [...text].reduce((hash, character) => (hash * 47 + character.charCodeAt(0)) % 360, 0);
}

export function Tags({ tags }: { tags?: string }) {
  return (
    <span class="tags" title={splitList(tags).join(", ")}>
      {splitList(tags).map((tag) => (
        <Fragment key={tag}>
          {" "}
          <span class="tag" style={{ "--hue": hue(tag) }}>
            {tag}
          </span>
        </Fragment>
      ))}
    </span>
  );
}
