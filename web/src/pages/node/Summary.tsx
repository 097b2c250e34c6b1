import { type Result, url, useApi } from "@/api";
import { type Graph, Graphs } from "@/components/Graphs";
import { bytes, duration, percent, plural } from "@/lib/format";
import { onlineNodes } from "@/state";
import { Card, Facts, Loaded, Notice, Stat } from "@/ui";

const GRAPHS: Graph[] = [
  { title: "CPU", unit: "fraction", series: { cpu: "Usage", iowait: "I/O wait" } },
  { title: "Memory", unit: "bytes", series: { memused: "Used", memtotal: "Total" } },
  { title: "Network", unit: "rate", series: { netin: "Received", netout: "Sent" } },
  { title: "Load", unit: "number", series: { loadavg: "Load average" } },
];

const space = ({ used, total }: { used: number; total: number }) => ({
  fraction: used / total,
  detail: `${bytes(used)} of ${bytes(total)}`,
});

const bootMode = (boot?: { mode: string; secureboot?: number }) =>
  boot && (boot.mode === "efi" ? `UEFI${boot.secureboot ? " with Secure Boot" : ""}` : "BIOS");

export default function Summary({ node }: { node: string }) {
  const path = url`/nodes/${node}`;
  const online = onlineNodes.value.includes(node);
  const query = useApi<Result<"/nodes/{node}/status">>(online ? `${path}/status` : null, {}, { pollMs: 10_000 });
  if (!online) return <Notice tone="warning">{node} is offline. Check its power and its network connection.</Notice>;
  return (
    <Loaded query={query}>
      {(status) => (
        <>
          <div class="stats">
            <Stat label="CPU" fraction={status.cpu} detail={plural(status.cpuinfo.cpus, "CPU")} />
            <Stat label="Memory" {...space(status.memory)} />
            <Stat label="Root file system" {...space(status.rootfs)} />
            <Stat label="Uptime" value={duration(status.uptime)} detail={`Load ${status.loadavg.join(", ")}`} />
          </div>
          <Graphs path={path} graphs={GRAPHS} />
          <Card title="System">
            <Facts
              items={{
                Version: status.pveversion,
                Processor: `${status.cpuinfo.model ?? "Unknown model"} (${plural(status.cpuinfo.sockets, "socket")}, ${plural(status.cpuinfo.cores, "core")})`,
                Kernel: status["current-kernel"]?.release ?? status.kversion,
                "Boot mode": bootMode(status["boot-info"]),
                "I/O wait": percent(status.wait),
                Swap: status.swap.total ? space(status.swap).detail : "None",
              }}
            />
          </Card>
        </>
      )}
    </Loaded>
  );
}
