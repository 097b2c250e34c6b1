import { Columns3 } from "lucide-preact";
import { type Guest, type Row, useApi } from "@/api";
import { ago, bytes, dateTime, duration } from "@/lib/format";
import { t } from "@/lib/i18n";
import { stateLabel } from "@/lib/states";
import { guests, onlineNodes, resourceName } from "@/state";
import { useAddresses } from "@/state/addresses";
import { stateOf } from "@/state/health";
import { Badge, Button, type Column, Menu, ResourceLink, Status, Table, Tags, Usage } from "@/ui";
import { ResourceStatus } from "@/ui/ResourceStatus";
import { useColumns } from "@/ui/useColumns";
import { guestActions } from "./actions";
import { bulkActions } from "./bulk";

type Coverage = Row<"/cluster/backup-info/guests">;

const IP = { title: t`IP address`, optional: true };
const BACKUP = { title: t`Last backup`, optional: true };
const BACKUP_POLL_MS = 60_000;

const whileRunning = (guest: Guest, value?: number) => (guest.status === "running" ? value : undefined);

function LastBackup({ row }: { row?: Coverage }) {
  const time = row?.["last-success"];
  return (
    <span title={time ? t`Last success: ${dateTime(time)}` : undefined}>
      {row?.["last-status"] === "failed" && <Badge tone="error">{t`Failed`}</Badge>}{" "}
      {time ? ago(time) : row && <span class="muted">{t`None`}</span>}
    </span>
  );
}

function allColumns(
  addresses: Map<number, string[]> | undefined,
  backups: Map<number, Coverage>,
): (Column<Guest> & { optional?: boolean })[] {
  return [
    { title: t`Guest`, value: resourceName, render: (guest) => <ResourceLink resource={guest} /> },
    {
      title: t`Status`,
      value: (guest) => stateLabel(stateOf(guest)),
      render: (guest) => <ResourceStatus resource={guest} compact />,
    },
    { title: t`Node`, value: "node" },
    { ...IP, value: ({ vmid }) => addresses?.get(vmid)?.join(", ") },
    { title: "CPU", value: "cpu", wideOnly: true, render: (guest) => <Usage used={whileRunning(guest, guest.cpu)} /> },
    {
      title: t`Used memory`,
      value: "mem",
      optional: true,
      secondary: true,
      render: (guest) => bytes(whileRunning(guest, guest.mem)),
    },
    { title: t`Memory`, value: "maxmem", wideOnly: true, render: (guest) => bytes(guest.maxmem) },
    { title: t`Uptime`, value: "uptime", wideOnly: true, render: (guest) => duration(guest.uptime || undefined) },
    {
      title: "HA",
      value: ({ hastate }) => hastate && stateLabel(hastate),
      optional: true,
      secondary: true,
      render: ({ hastate }) => hastate && <Status value={hastate} />,
    },
    { title: t`Pool`, value: "pool", optional: true, secondary: true },
    {
      ...BACKUP,
      secondary: true,
      value: ({ vmid }) => backups.get(vmid)?.["last-success"] ?? 0,
      render: ({ vmid }) => <LastBackup row={backups.get(vmid)} />,
    },
    { title: t`Tags`, value: "tags", secondary: true, render: (guest) => <Tags tags={guest.tags} /> },
  ];
}

function bulkMenu(selected: Guest[]) {
  if (!selected.length) return <Button label={t`Bulk actions`} disabled={t`Select guests first`} run={() => {}} />;
  return (
    <>
      <span class="muted">{t`${selected.length} selected`}</span>
      <Menu label={t`Bulk actions`} primary actions={() => bulkActions(selected)} />
    </>
  );
}

export default function GuestList({ node, pool }: { node?: string; pool?: string }) {
  const { isShown, toggle } = useColumns("guests");
  const data = guests.value.filter((guest) => (!node || guest.node === node) && (!pool || guest.pool === pool));
  const addresses = useAddresses(
    onlineNodes.value.filter((name) => !node || name === node),
    isShown(IP),
  );
  const coverage = useApi<Coverage[]>(isShown(BACKUP) ? "/cluster/backup-info/guests" : null, undefined, {
    live: false,
    pollMs: BACKUP_POLL_MS,
  });
  const columns = allColumns(addresses, new Map(coverage.data?.map((row) => [row.vmid, row])));
  return (
    <Table
      title={t`Guests`}
      compact
      query={{ data, error: coverage.error }}
      columns={columns.filter(isShown)}
      rowKey={(guest) => guest.vmid}
      menu={(guest) => guestActions(guest)}
      bulk={bulkMenu}
      toolbar={<Menu label={t`Columns`} icon={Columns3} actions={columns.slice(1).map(toggle)} />}
      empty={t`No virtual machines or containers.`}
    />
  );
}
