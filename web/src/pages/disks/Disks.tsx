import { get, post, type Result, type Row, url, useApi } from "@/api";
import { bytes } from "@/lib/format";
import { t } from "@/lib/i18n";
import { STORAGE_NAME } from "@/pages/storage/pickers";
import { needs } from "@/state";
import { labelled, openForm, showDialog, Table } from "@/ui";

type Disk = Row<"/nodes/{node}/disks/list">;

function createStorage(node: string, { devpath }: Disk, unused: string[]) {
  const types = { lvmthin: "LVM-thin", lvm: "LVM", directory: t`Directory`, zfs: "ZFS" };
  openForm({
    title: t`Create a storage on ${devpath}`,
    intro: t`The disk is formatted. A disk that holds data is refused.`,
    submitLabel: t`Create`,
    fields: [
      { name: "name", label: t`Name`, required: true, ...STORAGE_NAME },
      { name: "type", label: t`Type`, options: labelled(types), default: "lvmthin", required: true },
      {
        name: "filesystem",
        label: t`File system`,
        options: ["ext4", "xfs"],
        default: "ext4",
        when: ({ type }) => type === "directory",
      },
      {
        name: "raidlevel",
        label: t`Layout`,
        options: ["single", "mirror", "raid10", "raidz", "raidz2", "raidz3"],
        default: "single",
        when: ({ type }) => type === "zfs",
      },
      {
        name: "devices",
        label: t`Disks`,
        type: "multiselect",
        options: unused,
        default: devpath,
        when: ({ type }) => type === "zfs",
      },
    ],
    request: ({ type, ...values }) =>
      post(url`/nodes/${node}/disks/${String(type)}`, {
        ...values,
        ...(type !== "zfs" && { device: devpath }),
        add_storage: 1,
      }),
  });
}

async function showSmart(node: string, disk: string) {
  const report = await get<Result<"/nodes/{node}/disks/smart">>(url`/nodes/${node}/disks/smart`, { disk });
  showDialog(t`SMART report of ${disk}`, <pre class="log">{report.text}</pre>, true);
}

const TYPES: Record<string, string> = { hdd: t`Hard disk`, ssd: "SSD", nvme: "NVMe", partition: t`Partition` };
// Other usages are names, such as ext4, and keep their spelling.
const USAGES: Record<string, string> = { partitions: t`Partitions`, mounted: t`Mounted` };
const HEALTH: Record<string, string> = { PASSED: t`Passed`, FAILED: t`Failed`, UNKNOWN: t`Not reported` };

export default function Disks({ node }: { node: string }) {
  const query = useApi<Disk[]>(url`/nodes/${node}/disks/list`, { "include-partitions": 1 });
  const unused = (query.data ?? []).filter((disk) => !disk.used).map((disk) => disk.devpath);
  return (
    <Table
      title={t`Disks`}
      rowKey={({ devpath }) => devpath}
      query={query}
      columns={[
        { title: t`Device`, value: "devpath" },
        { title: t`Type`, value: ({ type = "" }) => TYPES[type] ?? type, secondary: true },
        { title: t`Size`, value: "size", render: (disk) => bytes(disk.size) },
        { title: t`Usage`, value: ({ used }) => (used ? (USAGES[used] ?? used) : t`Unused`) },
        { title: t`Health`, value: (disk) => (disk.parent ? "" : (HEALTH[disk.health ?? ""] ?? disk.health)) },
        { title: t`Model`, value: "model", secondary: true },
        { title: t`Serial`, value: "serial", secondary: true },
      ]}
      actions={(disk) => [
        { label: "SMART", disabled: needs("/", "Sys.Audit"), run: () => showSmart(node, disk.parent ?? disk.devpath) },
        {
          label: t`Create storage`,
          disabled: disk.used ? t`The disk is in use.` : needs("/", "Sys.Modify"),
          run: () => createStorage(node, disk, unused),
        },
      ]}
    />
  );
}
