import { type Result, url, useApi } from "@/api";
import { t } from "@/lib/i18n";
import { needsRoot } from "@/state";
import { Badge, Facts, Table } from "@/ui";
import { type Disk, replaceDisk } from "./forms";

interface Device {
  name: string;
  msg?: string;
  state?: string;
  read?: number;
  write?: number;
  cksum?: number;
  children?: Device[];
}

/** The states keep ZFS's spelling, as in its messages. */
export function ZfsState({ value }: { value?: string }) {
  if (!value) return null;
  return <Badge tone={/^(ONLINE|AVAIL|INUSE)$/.test(value) ? "ok" : "error"}>{value}</Badge>;
}

const flatten = (devices: Device[], depth = 0): (Device & { depth: number })[] =>
  devices.flatMap((device) => [{ ...device, depth }, ...flatten(device.children ?? [], depth + 1)]);

export function ZfsPool({ node, pool }: { node: string; pool: string }) {
  const route = url`/nodes/${node}/disks/zfs/${pool}`;
  const query = useApi<Result<"/nodes/{node}/disks/zfs/{name}">>(route, {}, { pollMs: 5000 });
  const disks = useApi<Disk[]>(url`/nodes/${node}/disks/list`, { "include-partitions": 1, skipsmart: 1 });
  const { status, action, scan, errors, children } = query.data ?? {};
  return (
    <>
      <Facts items={{ [t`Status`]: status, [t`Action`]: action, [t`Last scan`]: scan, [t`Errors`]: errors }} />
      <Table
        ordered
        query={{ ...query, data: children && flatten(children) }}
        rowKey={({ name, depth }) => `${depth} ${name}`}
        columns={[
          { title: t`Device`, value: "name", render: ({ name, depth }) => "\u2003".repeat(depth) + name },
          { title: t`State`, value: "state", render: ({ state }) => <ZfsState value={state} /> },
          { title: t`Read errors`, value: "read", secondary: true },
          { title: t`Write errors`, value: "write", secondary: true },
          { title: t`Checksum errors`, value: "cksum", secondary: true },
          { title: t`Note`, value: "msg", secondary: true },
        ]}
        actions={({ name, children }) =>
          children
            ? []
            : [
                {
                  label: t`Replace`,
                  disabled: needsRoot(),
                  run: () => replaceDisk(node, disks.data ?? [], { old: name, pool }),
                },
              ]
        }
      />
    </>
  );
}
