import { Pencil } from "lucide-preact";
import { type Guest, type Result, useApi } from "@/api";
import { type Graph, Graphs } from "@/components/Graphs";
import { Markdown } from "@/components/Markdown";
import { bytes, duration, yesNo } from "@/lib/format";
import { msgid, plural, t } from "@/lib/i18n";
import { parseProperties } from "@/lib/properties";
import { can, guestPath, link, nodeOffline } from "@/state";
import { Button, Card, Facts, isChecked, Loaded, Notice, Stat, Status } from "@/ui";
import { blocked, type Config, configPath, editConfig } from "./config";
import { OS_TYPES } from "./fields";
import type { GuestStatus } from "./GuestActions";
import { Screen } from "./Screen";
import { Devices, Protection } from "./SummaryCards";

type Interfaces = { "ip-addresses"?: { "ip-address": string }[] }[];

const graphs = (guest: Guest): Graph[] => [
  { title: "CPU", unit: "fraction", series: { cpu: t`Usage` } },
  guest.type === "qemu"
    ? {
        title: t`Memory on the node`,
        unit: "bytes",
        series: { memhost: t`VM and overhead`, maxmem: t`Assigned to the VM` },
      }
    : { title: t`Memory`, unit: "bytes", series: { mem: t`Used`, maxmem: t`Limit` } },
  { title: t`Network`, unit: "rate", series: { netin: t`Received`, netout: t`Sent` } },
  { title: t`Disk I/O`, unit: "rate", series: { diskread: t`Read`, diskwrite: t`Written` } },
];

function Addresses({ guest }: { guest: Guest }) {
  const route = guest.type === "qemu" ? "agent/network-get-interfaces" : "interfaces";
  const { data, error } = useApi<Interfaces | { result: Interfaces }>(
    `${guestPath(guest)}/${route}`,
    {},
    { live: false, pollMs: 20_000 },
  );
  const interfaces = Array.isArray(data) ? data : data?.result;
  if (!Array.isArray(interfaces))
    return (
      <span class="muted" title={error}>
        {error ? t`Not available` : "…"}
      </span>
    );
  const addresses = interfaces
    .flatMap((entry) => entry?.["ip-addresses"] ?? [])
    .map((entry) => String(entry?.["ip-address"]));
  return <>{addresses.filter((address) => !/^(127\.|::1$|fe80:)/.test(address)).join("\n") || t`None`}</>;
}

function Details({ guest, config }: { guest: Guest; config: Config }) {
  const reportsAddresses = guest.type === "lxc" || isChecked(parseProperties(config.agent, "enabled").enabled);
  const editNotes = () =>
    editConfig(guest, t`Notes`, [
      { name: "description", label: t`Notes`, type: "textarea", hint: t`Markdown is supported.` },
    ]);
  const hasDisplay = guest.type === "qemu" && !/^(type=)?(none|serial)/.test(String(config.vga));
  return (
    <div class="columns">
      <Card title={t`Details`}>
        <Facts
          items={{
            [t`System`]: OS_TYPES[config.ostype as keyof typeof OS_TYPES] ?? config.ostype,
            [t`IP addresses`]:
              guest.status === "running" && (reportsAddresses ? <Addresses guest={guest} /> : t`Needs the guest agent`),
            [t`High availability`]: guest.hastate ? <Status value={guest.hastate} /> : t`Not managed`,
            [t`Start at boot`]: yesNo(config.onboot),
            [t`Unprivileged`]: guest.type === "lxc" && yesNo(config.unprivileged),
            [t`Pool`]: guest.pool && <a href={link("pool", guest.pool)}>{guest.pool}</a>,
          }}
        />
      </Card>
      {hasDisplay && guest.status === "running" && can(`/vms/${guest.vmid}`, "VM.Console") && <Screen guest={guest} />}
      <Devices guest={guest} config={config} />
      <Protection guest={guest} />
      <Card
        title={t`Notes`}
        toolbar={
          <Button
            label={t`Edit notes`}
            icon={Pencil}
            iconOnly
            disabled={blocked(guest, "VM.Config.Options")}
            run={editNotes}
          />
        }
      >
        {config.description ? (
          <Markdown text={String(config.description)} />
        ) : (
          <span class="muted">{t`No notes.`}</span>
        )}
      </Card>
    </div>
  );
}

/** A VM's memory, as its own system sees it and as it weighs on the node. */
function VmMemory({ guest, running }: { guest: Guest; running: boolean }) {
  const { used_bytes: used, total_bytes: total = 0 } =
    useApi<Result<"/nodes/{node}/qemu/{vmid}/memory">>(running ? `${guestPath(guest)}/memory` : null, undefined, {
      live: false,
      pollMs: 10_000,
    }).data ?? {};
  const { memhost, maxmem } = guest;
  return (
    <>
      {used === undefined ? (
        <Stat
          label={t`Memory in the VM`}
          value={bytes(maxmem)}
          detail={running ? t`Assigned. The VM does not report its usage.` : t`Assigned`}
        />
      ) : (
        <Stat
          label={t`Memory in the VM`}
          value={bytes(used)}
          fraction={used / total}
          detail={t`Used of ${bytes(total)}`}
        />
      )}
      <Stat
        label={t`Memory on the node`}
        value={bytes(running ? memhost : undefined)}
        detail={t`Includes the hypervisor's overhead`}
      />
    </>
  );
}

export default function Summary({ guest }: { guest: Guest }) {
  const offline = nodeOffline(guest.node);
  const config = useApi<Config>(configPath(guest));
  const status = useApi<GuestStatus>(offline ? null : `${guestPath(guest)}/status/current`).data;
  const { mem = 0, maxmem = 0, maxcpu = 0 } = guest;
  const running = guest.status === "running";
  return (
    <>
      {status?.warnings?.map((warning) => (
        <Notice key={warning} tone="warning">
          {warning}
        </Notice>
      ))}
      <div class="stats">
        <Stat label="CPU" fraction={running ? guest.cpu : undefined} detail={plural(maxcpu, msgid`# CPU`, `# CPUs`)} />
        {guest.type === "qemu" ? (
          <VmMemory guest={guest} running={running} />
        ) : (
          <>
            <Stat
              label={t`Memory`}
              value={bytes(running ? mem : undefined)}
              fraction={running ? mem / maxmem : undefined}
              detail={t`Limit: ${bytes(maxmem)}`}
            />
            <Stat
              label={t`Root disk`}
              value={bytes(guest.disk || undefined)}
              fraction={guest.disk ? guest.disk / (guest.maxdisk ?? 0) : undefined}
              detail={guest.maxdisk ? t`Size: ${bytes(guest.maxdisk)}` : t`No size limit`}
            />
          </>
        )}
        <Stat label={t`Uptime`} value={duration(running ? guest.uptime : undefined)} detail={t`On ${guest.node}`} />
      </div>
      <Loaded query={config}>{(data) => <Details guest={guest} config={data} />}</Loaded>
      {!guest.template && !offline && <Graphs path={guestPath(guest)} graphs={graphs(guest)} />}
    </>
  );
}
