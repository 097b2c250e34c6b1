import { useState } from "preact/hooks";
import { get, put, type Row, useApi } from "@/api";
import { bytes } from "@/lib/format";
import { t, verbatim } from "@/lib/i18n";
import { needsRoot } from "@/state";
import { Button, Card, changedValues, Loaded, LogText, Notice, openForm, Segmented, Stat } from "@/ui";
import { Daemons } from "./Daemons";
import { Osds } from "./Osds";
import { FileSystems, Pools } from "./Pools";
import { join, setUp } from "./setup";
import { cannotChange, checkbox, useCeph } from "./shared";

interface Summary {
  configured: number;
  health?: string;
  warnings?: { code: string; severity: "warning" | "error"; message: string; remedy: string }[];
  quorum?: string[];
  monitors?: number;
  osds?: number;
  osds_up?: number;
  bytes_used?: number;
  bytes_total?: number;
}

const FLAGS = "/cluster/ceph/flags";

async function editFlags() {
  const flags = await get<Row<typeof FLAGS>[]>(FLAGS);
  return openForm({
    title: t`Flags`,
    initial: Object.fromEntries(flags.map(({ name, value }) => [name, value])),
    fields: flags.map(({ name, description }) => checkbox(name, name, { hint: description, wide: false })),
    request: (values, initial) => put(FLAGS, changedValues(values, initial)),
  });
}

function Log() {
  return (
    <Card title={t`Log`}>
      <Loaded query={useCeph<{ t: string }[]>("log")}>
        {(lines) => <LogText text={lines.map((line) => line.t).join("\n")} />}
      </Loaded>
    </Card>
  );
}

function Details() {
  const [tab, setTab] = useState("osds");
  const tabs = { osds: t`OSDs`, pools: t`Ceph pools`, daemons: t`Monitors`, files: verbatim("CephFS"), log: t`Log` };
  return (
    <>
      <div class="toolbar">
        <Segmented label={t`View`} options={tabs} value={tab} onChange={setTab} />
        <Button label={t`Flags`} disabled={cannotChange()} run={editFlags} />
        <Button label={t`Set up Ceph`} disabled={needsRoot()} run={setUp} />
      </div>
      {tab === "osds" && <Osds />}
      {tab === "pools" && <Pools />}
      {tab === "daemons" && <Daemons kind="mon" title={t`Monitors`} />}
      {tab === "daemons" && <Daemons kind="mgr" title={t`Managers`} />}
      {tab === "files" && <FileSystems />}
      {tab === "files" && <Daemons kind="mds" title={t`Metadata servers`} />}
      {tab === "log" && <Log />}
    </>
  );
}

function Overview({ summary }: { summary: Summary }) {
  const { health, warnings = [], quorum, monitors, osds, osds_up, bytes_used = 0, bytes_total = 0 } = summary;
  return (
    <>
      {quorum && (
        <div class="stats">
          <Stat label={t`Health`} value={health?.replace("HEALTH_", "")} />
          <Stat label={t`Monitors in quorum`} value={`${quorum.length} / ${monitors}`} />
          <Stat label={t`OSDs up`} value={`${osds_up} / ${osds}`} />
          <Stat
            label={t`Raw space`}
            fraction={bytes_used / bytes_total}
            detail={`${bytes(bytes_used)} / ${bytes(bytes_total)}`}
          />
        </div>
      )}
      {warnings.map(({ code, severity, message, remedy }) => (
        <Notice key={code} tone={severity}>
          <strong>{message}</strong>
          <p>{remedy}</p>
        </Notice>
      ))}
      <Details />
    </>
  );
}

export default function Ceph() {
  return (
    <Loaded query={useApi<Summary>("/cluster/ceph/summary", {}, { pollMs: 5000, live: false })}>
      {(summary) =>
        summary.configured ? (
          <Overview summary={summary} />
        ) : (
          <Card title={verbatim("Ceph")}>
            <p>{t`Ceph turns empty disks in three or more nodes into a shared storage that survives the loss of a node.`}</p>
            <div class="toolbar">
              <Button label={t`Set up Ceph`} primary disabled={needsRoot()} run={setUp} />
              <Button label={t`Join a Ceph cluster`} disabled={needsRoot()} run={join} />
            </div>
          </Card>
        )
      }
    </Loaded>
  );
}
