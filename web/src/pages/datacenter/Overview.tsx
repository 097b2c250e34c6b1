import { useEffect, useRef, useState } from "preact/hooks";
import { type ClusterNode, type Resource, type Storage, useQuery } from "@/api";
import { bytes, duration } from "@/lib/format";
import { msgid, plural, t } from "@/lib/i18n";
import { can, guests, link, nodes, storages } from "@/state";
import { health, stateOf } from "@/state/health";
import { type Column, ResourceLink, Stat, Table, Usage } from "@/ui";
import { ResourceStatus } from "@/ui/ResourceStatus";
import { Attention, FirstSteps } from "./Attention";

const TOP = 5;

const total = (rows: Resource[], pick: (row: Resource) => number | undefined) =>
  rows.reduce((sum, row) => sum + (pick(row) ?? 0), 0);
const fullness = ({ disk = 0, maxdisk }: Resource) => (maxdisk ? disk / maxdisk : 0);
const renderLink = (resource: Resource) => <ResourceLink resource={resource} />;
const location = (storage: Storage) => (storage.shared ? "shared" : storage.node);

/** Return the available storages, with each shared one only once. */
function distinctStorages(): Storage[] {
  const available = storages.value.filter(({ status }) => status === "available");
  return [...new Map(available.map((entry) => [entry.shared ? entry.storage : entry.id, entry])).values()];
}

const age = (seconds: number) => duration(Math.max(Date.now() / 1000 - seconds, 0));

/** The age of the backups and the readiness of HA. */
function Protection() {
  const { summary, problems = [] } = health.value ?? {};
  if (!summary || !guests.value.length) return null;
  const {
    backup_guests,
    backup_unselected_guests,
    backup_missing_guests,
    backup_oldest_time,
    ha_guests,
    ha_blocked_guests,
  } = summary;
  const gaps = [
    backup_missing_guests && t`${plural(backup_missing_guests, msgid`# guest`, `# guests`)} without a backup`,
    backup_unselected_guests && t`${plural(backup_unselected_guests, msgid`# guest`, `# guests`)} in no job`,
  ].filter(Boolean);
  const limit = problems.find(({ kind }) => /^(no-quorum|ha-disarmed|no-failover-reserve)$/.test(kind))?.title;
  return (
    <>
      <Stat
        label={t`Backup age`}
        value={<a href={link("datacenter", "backups")}>{backup_oldest_time ? age(backup_oldest_time) : t`None`}</a>}
        detail={
          backup_guests
            ? gaps.join(", ") || plural(backup_guests, msgid`The oldest of # guest`, `The oldest of # guests`)
            : t`No job selects a guest`
        }
      />
      <Stat
        label={t`Can fail over`}
        value={
          <a href={link("datacenter", "ha")}>
            {ha_guests ? t`${ha_guests - ha_blocked_guests} of ${ha_guests}` : t`None`}
          </a>
        }
        detail={ha_guests ? (limit ?? t`Guests under HA`) : t`No guest is under HA`}
      />
    </>
  );
}

/** The cluster's graphs. They and the chart library load when they are scrolled into view. */
function Trends() {
  const place = useRef<HTMLDivElement>(null);
  const [isSeen, setSeen] = useState(false);
  useEffect(() => {
    const observer = new IntersectionObserver((entries) => entries.some((one) => one.isIntersecting) && setSeen(true));
    if (place.current) observer.observe(place.current);
    return () => observer.disconnect();
  }, []);
  const { data } = useQuery(isSeen ? "trends" : null, () => import("./Trends"), { live: false });
  return data ? <data.default /> : <div ref={place} class="trends-place" />;
}

function Capacity({ label, used, size }: { label: string; used: number; size: number }) {
  return size ? <Stat label={label} fraction={used / size} detail={t`${bytes(used)} of ${bytes(size)}`} /> : null;
}

const NODE_COLUMNS: Column<ClusterNode>[] = [
  { title: t`Node`, value: "node", render: renderLink },
  { title: t`Status`, value: stateOf, render: (node) => <ResourceStatus resource={node} compact /> },
  { title: "CPU", value: "cpu", render: ({ cpu }) => <Usage used={cpu} /> },
  { title: t`Memory`, value: "mem", render: ({ mem, maxmem }) => <Usage used={mem} total={maxmem} /> },
  {
    title: t`Guests`,
    value: ({ node }) => guests.value.filter((guest) => guest.node === node).length,
    secondary: true,
  },
  { title: t`Uptime`, value: "uptime", render: ({ uptime }) => duration(uptime), secondary: true },
];

export default function Overview() {
  const online = nodes.value.filter(({ status }) => status === "online");
  const running = guests.value.filter((guest) => stateOf(guest) === "running");
  const vms = guests.value.filter(({ type }) => type === "qemu").length;
  const cpus = total(online, (node) => node.maxcpu);
  const stores = distinctStorages();
  return (
    <>
      <Attention />
      <FirstSteps />
      <div class="stats overview">
        <Stat
          label={t`Guests running`}
          value={t`${running.length} of ${guests.value.length}`}
          detail={`${plural(vms, msgid`# VM`, `# VMs`)}, ${plural(guests.value.length - vms, msgid`# container`, `# containers`)}`}
        />
        {cpus > 0 && (
          <Stat
            label="CPU"
            fraction={total(online, ({ cpu = 0, maxcpu = 0 }) => cpu * maxcpu) / cpus}
            detail={plural(
              online.length,
              msgid`${plural(cpus, msgid`# CPU`, `# CPUs`)} in # node`,
              `${plural(cpus, msgid`# CPU`, `# CPUs`)} in # nodes`,
            )}
          />
        )}
        <Capacity
          label={t`Memory`}
          used={total(online, (node) => node.mem)}
          size={total(online, (node) => node.maxmem)}
        />
        <Capacity
          label={t`Storage`}
          used={total(stores, (entry) => entry.disk)}
          size={total(stores, (entry) => entry.maxdisk)}
        />
        <Protection />
      </div>
      <Table title={t`Nodes`} query={{ data: nodes.value }} columns={NODE_COLUMNS} />
      <div class="columns">
        <Table
          title={t`Busiest guests`}
          empty={t`No guest is running.`}
          query={{ data: running.sort((a, b) => (b.cpu ?? 0) - (a.cpu ?? 0)).slice(0, TOP) }}
          columns={[
            { title: t`Guest`, render: renderLink },
            { title: t`Node`, value: "node" },
            { title: "CPU", render: ({ cpu }) => <Usage used={cpu} /> },
          ]}
        />
        {stores.length > 0 && (
          <Table
            title={t`Fullest storages`}
            query={{ data: stores.sort((a, b) => fullness(b) - fullness(a)).slice(0, TOP) }}
            columns={[
              { title: t`Storage`, render: renderLink },
              { title: t`Node`, value: location },
              { title: t`Used`, render: (entry) => <Usage used={fullness(entry)} /> },
            ]}
          />
        )}
      </div>
      {can("/", "Sys.Audit") && <Trends />}
    </>
  );
}
