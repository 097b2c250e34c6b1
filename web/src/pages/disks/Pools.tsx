import { type Result, type Row, url, useApi } from "@/api";
import { bytes } from "@/lib/format";
import { t } from "@/lib/i18n";
import { Table } from "@/ui";

export default function Pools({ node }: { node: string }) {
  const groups = useApi<Result<"/nodes/{node}/disks/lvm">>(url`/nodes/${node}/disks/lvm`);
  const thin = useApi<Row<"/nodes/{node}/disks/lvmthin">[]>(url`/nodes/${node}/disks/lvmthin`);
  const zfs = useApi<Row<"/nodes/{node}/disks/zfs">[]>(url`/nodes/${node}/disks/zfs`);
  const directories = useApi<Row<"/nodes/{node}/disks/directory">[]>(url`/nodes/${node}/disks/directory`);
  return (
    <>
      <Table
        title={t`Volume groups`}
        empty={t`This node has no volume group. Create one from an unused disk under Disks.`}
        query={{ ...groups, data: groups.data?.children }}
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
        columns={[
          { title: t`Name`, value: "name" },
          { title: t`Health`, value: "health" },
          { title: t`Size`, value: "size", render: (pool) => bytes(pool.size) },
          { title: t`Free`, value: "free", render: (pool) => bytes(pool.free) },
        ]}
      />
      <Table
        title={t`Directories`}
        empty={t`This node has no directory on a disk of its own. Create one from an unused disk under Disks.`}
        query={directories}
        columns={[
          { title: t`Path`, value: "path" },
          { title: t`Device`, value: "device", secondary: true },
          { title: t`File system`, value: "type" },
        ]}
      />
    </>
  );
}
