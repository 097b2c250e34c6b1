import { type Result, url, useApi } from "@/api";
import { type Graph, Graphs } from "@/components/Graphs";
import { bytes, duration, percent } from "@/lib/format";
import { msgid, plural, t } from "@/lib/i18n";
import { onlineNodes } from "@/state";
import { Card, Facts, Loaded, Notice, Stat } from "@/ui";

const GRAPHS: Graph[] = [
  { title: "CPU", unit: "fraction", series: { cpu: t`Usage`, iowait: t`I/O wait` } },
  { title: t`Memory`, unit: "bytes", series: { memused: t`Used`, memtotal: t`Total` } },
  { title: t`Network`, unit: "rate", series: { netin: t`Received`, netout: t`Sent` } },
  { title: t`Load`, unit: "number", series: { loadavg: t`Load average` } },
];

const space = ({ used, total }: { used: number; total: number }) => ({
  fraction: used / total,
  detail: t`${bytes(used)} of ${bytes(total)}`,
});

const bootMode = (boot?: { mode: string; secureboot?: number }) =>
  boot && (boot.mode === "efi" ? (boot.secureboot ? t`UEFI with Secure Boot` : "UEFI") : "BIOS");

export default function Summary({ node }: { node: string }) {
  const path = url`/nodes/${node}`;
  const online = onlineNodes.value.includes(node);
  const query = useApi<Result<"/nodes/{node}/status">>(online ? `${path}/status` : null, {}, { pollMs: 10_000 });
  if (!online)
    return <Notice tone="warning">{t`${node} is offline. Check its power and its network connection.`}</Notice>;
  return (
    <Loaded query={query}>
      {(status) => (
        <>
          <div class="stats">
            <Stat label="CPU" fraction={status.cpu} detail={plural(status.cpuinfo.cpus, msgid`# CPU`, `# CPUs`)} />
            <Stat label={t`Memory`} {...space(status.memory)} />
            <Stat label={t`Root file system`} {...space(status.rootfs)} />
            <Stat label={t`Uptime`} value={duration(status.uptime)} detail={t`Load ${status.loadavg.join(", ")}`} />
          </div>
          <Graphs path={path} graphs={GRAPHS} />
          <Card title={t`System`}>
            <Facts
              items={{
                [t`Version`]: status.pveversion.split("/").pop(),
                [t`Processor`]: `${status.cpuinfo.model ?? t`Unknown model`} (${plural(status.cpuinfo.sockets, msgid`# socket`, `# sockets`)}, ${plural(status.cpuinfo.cores, msgid`# core`, `# cores`)})`,
                [t`Kernel`]: status["current-kernel"]?.release ?? status.kversion,
                [t`Boot mode`]: bootMode(status["boot-info"]),
                [t`I/O wait`]: percent(status.wait),
                [t`Swap`]: status.swap.total ? space(status.swap).detail : t`None`,
              }}
            />
          </Card>
        </>
      )}
    </Loaded>
  );
}
