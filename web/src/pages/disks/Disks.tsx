import { get, type Result, url, useApi } from "@/api";
import { bytes } from "@/lib/format";
import { t } from "@/lib/i18n";
import { needs, needsRoot } from "@/state";
import { Badge, Button, Notice, Preformatted, showDialog, Table, type Tone } from "@/ui";
import { createStorage, type Disk, replaceDisk, wipeDisk } from "./forms";

async function showSmart(node: string, disk: string) {
  const report = await get<Result<"/nodes/{node}/disks/smart">>(url`/nodes/${node}/disks/smart`, { disk });
  showDialog(t`SMART report of ${disk}`, <Preformatted>{report.text}</Preformatted>, true);
}

const TYPES: Record<string, string> = { hdd: t`Hard disk`, ssd: "SSD", nvme: "NVMe", partition: t`Partition` };
// Other usages are names, such as ext4, and keep their spelling.
const USAGES: Record<string, string> = { partitions: t`Partitions`, mounted: t`Mounted` };
const HEALTH: Record<string, [string, Tone]> = {
  PASSED: [t`Passed`, "ok"],
  FAILED: [t`Failed`, "error"],
  UNKNOWN: [t`Not reported`, "neutral"],
};
const MIRROR: Record<string, [string, Tone]> = {
  complete: [t`System mirror`, "ok"],
  degraded: [t`System mirror, only copy`, "warning"],
  rebuilding: [t`System mirror, rebuilding`, "warning"],
  failed: [t`System mirror, failed`, "error"],
};

const badge = (shown?: [string, Tone]) => shown && <Badge tone={shown[1]}>{shown[0]}</Badge>;
const usage = ({ used }: Disk) => (used ? (USAGES[used] ?? used) : t`Unused`);
const health = (disk: Disk) => (disk.parent ? undefined : HEALTH[disk.health]);
// `wearout` is what is left.
const wear = ({ wearout }: Disk) => (wearout === undefined ? undefined : 100 - wearout);

function wearBadge(disk: Disk) {
  const used = wear(disk);
  return used === undefined ? "" : badge([`${used}%`, used >= 90 ? "error" : "neutral"]);
}

export default function Disks({ node }: { node: string }) {
  const query = useApi<Disk[]>(url`/nodes/${node}/disks/list`, { "include-partitions": 1 });
  const disks = query.data ?? [];
  const unused = disks.filter((disk) => !disk.used);
  const lacksDisk = disks.flatMap((disk) => disk.mirror ?? []).join() === "degraded";
  return (
    <>
      {lacksDisk && (
        <Notice tone="error">
          <p>{t`A disk of the system mirror is missing.`}</p>
          <Button label={t`Replace the missing disk`} disabled={needsRoot()} run={() => replaceDisk(node, disks, {})} />
        </Notice>
      )}
      <Table
        title={t`Disks`}
        rowKey={({ devpath }) => devpath}
        query={query}
        columns={[
          { title: t`Device`, value: "devpath" },
          { title: t`Type`, value: ({ type = "" }) => TYPES[type] ?? type, secondary: true },
          { title: t`Size`, value: "size", render: (disk) => bytes(disk.size) },
          { title: t`Usage`, value: usage, render: (disk) => badge(MIRROR[disk.mirror ?? ""]) ?? usage(disk) },
          { title: t`Health`, value: (disk) => health(disk)?.[0], render: (disk) => badge(health(disk)) },
          { title: t`SSD wear`, value: wear, render: wearBadge, secondary: true },
          { title: t`Model`, value: "model", secondary: true },
          { title: t`Serial`, value: "serial", secondary: true },
        ]}
        actions={(disk) => [
          {
            label: "SMART",
            disabled: needs("/", "Sys.Audit"),
            run: () => showSmart(node, disk.parent ?? disk.devpath),
          },
          {
            label: t`Create storage`,
            disabled: disk.used ? t`The disk is in use.` : needs("/", "Sys.Modify"),
            run: () => createStorage(node, disk, unused),
          },
          disk.mirror
            ? {
                label: t`Replace`,
                disabled: disk.mirror === "degraded" ? t`This disk holds the only copy.` : needsRoot(),
                run: () => replaceDisk(node, disks, { old: disk.devpath }),
              }
            : {
                label: t`Wipe`,
                danger: true,
                disabled: disk.mounted ? t`The disk is in use.` : needsRoot(),
                run: () => wipeDisk(node, disk),
              },
        ]}
      />
    </>
  );
}
