import { type Result, type Row, url, useApi } from "@/api";
import { bytes } from "@/lib/format";
import { t } from "@/lib/i18n";
import { needs, needsRoot } from "@/state";
import { type Action, Button, showDialog, Table } from "@/ui";
import { installZfs, removePool } from "./forms";
import { ZfsPool, ZfsState } from "./ZfsPool";

export default function Pools({ node }: { node: string }) {
  const groups = useApi<Result<"/nodes/{node}/disks/lvm">>(url`/nodes/${node}/disks/lvm`);
  const thin = useApi<Row<"/nodes/{node}/disks/lvmthin">[]>(url`/nodes/${node}/disks/lvmthin`);
  const zfs = useApi<Row<"/nodes/{node}/disks/zfs">[]>(url`/nodes/${node}/disks/zfs`);
  const directories = useApi<Row<"/nodes/{node}/disks/directory">[]>(url`/nodes/${node}/disks/directory`);
  const remove = (type: string, name: string, group?: string): Action => ({
    label: t`Remove`,
    danger: true,
    disabled: needs("/", "Sys.Modify"),
    run: () => removePool(node, type, name, group),
  });
  return (
    <>
      <Table
        title={t`Volume groups`}
        empty={t`This node has no volume group. Create one from an unused disk under Disks.`}
        query={{ ...groups, data: groups.data?.children }}
        rowKey={({ name, children }) => `${name}:${children.map((disk) => disk.name).join()}`}
        menu={({ name }) => [remove("lvm", name)]}
        columns={[
          { title: t`Name`, value: "name" },
          { title: t`Disks`, value: (group) => group.children.map((disk) => disk.name).join(", "), secondary: true },
          { title: t`Size`, value: "size", render: (group) => bytes(group.size) },
          { title: t`Free`, value: "free", render: (group) => bytes(group.free) },
        ]}
      />
      <Table
        title={t`Thin pools`}
        empty={t`This node has no thin pool. Create one from an unused disk under Disks.`}
        query={thin}
        rowKey={({ vg, lv }) => `${vg}/${lv}`}
        menu={({ vg, lv }) => [remove("lvmthin", lv, vg)]}
        columns={[
          { title: t`Name`, value: (pool) => `${pool.vg}/${pool.lv}` },
          { title: t`Data`, value: "used", render: (pool) => t`${bytes(pool.used)} of ${bytes(pool.lv_size)}` },
          {
            title: t`Metadata`,
            value: "metadata_used",
            render: (pool) => t`${bytes(pool.metadata_used)} of ${bytes(pool.metadata_size)}`,
          },
        ]}
      />
      <Table
        title={t`ZFS pools`}
        empty={t`This node has no ZFS pool. Create one from an unused disk under Disks.`}
        query={zfs}
        toolbar={<Button label={t`Install ZFS`} disabled={needsRoot()} run={() => installZfs(node)} />}
        rowKey={({ name }) => name}
        actions={({ name }) => [
          { label: t`Devices`, run: () => showDialog(t`ZFS pool ${name}`, <ZfsPool node={node} pool={name} />, true) },
          remove("zfs", name),
        ]}
        columns={[
          { title: t`Name`, value: "name" },
          { title: t`Health`, value: "health", render: (pool) => <ZfsState value={pool.health} /> },
          { title: t`Size`, value: "size", render: (pool) => bytes(pool.size) },
          { title: t`Free`, value: "free", render: (pool) => bytes(pool.free) },
        ]}
      />
      <Table
        title={t`Directories`}
        empty={t`This node has no directory on a disk of its own. Create one from an unused disk under Disks.`}
        query={directories}
        rowKey={({ path }) => path}
        menu={({ path }) => [remove("directory", path.replace("/mnt/pve/", ""))]}
        columns={[
          { title: t`Path`, value: "path" },
          { title: t`Device`, value: "device", secondary: true },
          { title: t`File system`, value: "type" },
        ]}
      />
    </>
  );
}
