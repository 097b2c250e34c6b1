import { useState } from "preact/hooks";
import { type Guest, get, put, type Result, url, useApi } from "@/api";
import { yesNo } from "@/lib/format";
import { t } from "@/lib/i18n";
import { parseProperties } from "@/lib/properties";
import { can, guestPath, needs } from "@/state";
import {
  Button,
  Card,
  Facts,
  isChecked,
  Loaded,
  LogText,
  listOptions,
  Notice,
  openForm,
  updateParams,
  type Values,
} from "@/ui";
import { Checklist, nicsOf } from "./Checklist";
import { LOG_LABELS, OPTIONS, packetFields, ROLLBACK_SECONDS, type Target, TRACKING } from "./fields";
import { Rules } from "./Rules";
import { Aliases, IpSets, SecurityGroups } from "./Sections";

function optionText(name: string, value: unknown): unknown {
  if (value === undefined) return t`Default`;
  if (name !== "log_ratelimit") return LOG_LABELS[String(value)] ?? value;
  const { enable = "1", rate = "1/second", burst = "5" } = parseProperties(value, "enable");
  return isChecked(enable) ? t`${rate.replace("/", ` ${t`per`} `)}, in bursts of ${burst}` : t`No limit`;
}

interface Props {
  node?: string;
  guest?: Guest;
  vnet?: { name: string; zone: string };
}

function place({ node, guest, vnet }: Props): [level: Target["level"], path: string, acl: string, privilege: string] {
  if (vnet)
    return ["vnet", url`/cluster/sdn/vnets/${vnet.name}`, `/sdn/zones/${vnet.zone}/${vnet.name}`, "SDN.Allocate"];
  if (guest) return ["guest", guestPath(guest), `/vms/${guest.vmid}`, "VM.Config.Network"];
  return node
    ? ["node", url`/nodes/${node}`, `/nodes/${node}`, "Sys.Modify"]
    : ["cluster", "/cluster", "/", "Sys.Modify"];
}

function interfaceOptions({ node, guest }: Props): Target["interfaces"] {
  if (guest) return async () => nicsOf(await get<Values>(`${guestPath(guest)}/config`));
  return node ? listOptions(url`/nodes/${node}/network`, "iface") : undefined;
}

const isOfNodes = (level: Target["level"]) => level === "cluster" || level === "node";

/** The firewall of a vnet, a guest, a node or, without any of them, the datacenter. */
export default function Firewall(props: Props) {
  const [level, path, acl, privilege] = place(props);
  const base = `${path}/firewall`;
  const status = useApi<Result<"/cluster/firewall/status">>(`${base}/status`, undefined, { pollMs: 10_000 }).data;
  const denied = needs(acl, privilege);
  const hasNames = level === "cluster" || level === "guest";
  const hasLog = (level === "node" && can(acl, "Sys.Syslog")) || (level === "guest" && can(acl, "VM.Console"));
  const target: Target = {
    level,
    base,
    extra: isOfNodes(level) && status?.active ? { rollback: ROLLBACK_SECONDS } : {},
    disabled: status?.unconfirmed ? t`Keep or revert the last change first.` : denied,
    hidden: status?.hidden,
    interfaces: interfaceOptions(props),
  };
  const inactive = status?.active ? undefined : status?.problems[0];
  // For a guest, the checklist says which switch is off.
  const problems = status?.problems.filter((problem) => !(props.guest && /firewall is off/.test(problem)));
  return (
    <>
      {props.guest && status && <Checklist guest={props.guest} target={target} status={status} />}
      {problems?.map((problem) => (
        <Notice key={problem} tone="warning">
          {problem === inactive ? t`Not filtering: ${problem}.` : problem}
        </Notice>
      ))}
      <Rules target={target} />
      <Options target={target} />
      {level === "cluster" && <SecurityGroups target={target} />}
      {hasNames && <Aliases target={target} />}
      {hasNames && <IpSets target={target} />}
      {level !== "cluster" && <Explain target={target} />}
      {hasLog && <Log target={target} />}
    </>
  );
}

function Options({ target }: { target: Target }) {
  const path = `${target.base}/options`;
  const query = useApi<Values>(path);
  const common = OPTIONS.filter((field) => field.name in (query.data ?? {}));
  const fields = target.level === "node" ? [...common, ...TRACKING] : common;
  const rollback = (values: Values) => (isOfNodes(target.level) && values.enable ? ROLLBACK_SECONDS : undefined);
  const edit = () =>
    openForm({
      title: t`Edit firewall options`,
      fields,
      load: () => get(path),
      request: (values, initial) => put(path, { ...updateParams(values, initial), rollback: rollback(values) }),
    });
  const facts = (options: Values) =>
    fields.map(({ name, label, type }) => [
      label,
      type === "checkbox" ? yesNo(options[name]) : optionText(name, options[name]),
    ]);
  return (
    <Card
      title={t`Options`}
      toolbar={query.data && <Button label={t`Edit options`} disabled={target.disabled} run={edit} />}
    >
      <Loaded query={query}>{(options) => <Facts items={Object.fromEntries(facts(options))} />}</Loaded>
    </Card>
  );
}

function Explain({ target }: { target: Target }) {
  type Verdict = Result<"/nodes/{node}/firewall/explain">;
  const [last, setLast] = useState<Verdict & { packet: Values }>();
  const test = () =>
    openForm<Verdict>({
      title: t`Test a packet`,
      fields: packetFields(target),
      initial: last?.packet,
      submitLabel: t`Test`,
      request: (params) => ({ method: "GET", path: `${target.base}/explain`, params }),
      onDone: (verdict, packet) => setLast({ ...verdict, packet }),
    });
  return (
    <Card title={t`Packet test`} toolbar={<Button label={t`Test a packet`} run={test} />}>
      {last ? (
        <Facts
          items={{
            [t`Packet`]: Object.values(last.packet).join(" "),
            [t`Verdict`]: last.action,
            [t`Decided by`]: last.origin,
          }}
        />
      ) : (
        t`Find the rule that accepts or blocks a connection.`
      )}
    </Card>
  );
}

function Log({ target }: { target: Target }) {
  const query = useApi<Result<"/nodes/{node}/firewall/log">>(`${target.base}/log`, undefined, { pollMs: 10_000 });
  return (
    <Card title={t`Log`}>
      <Loaded query={query}>
        {(lines) =>
          lines.length ? (
            <LogText
              text={lines
                .slice(-200)
                .map((line) => line.t)
                .join("\n")}
            />
          ) : (
            t`No packet has been logged.`
          )
        }
      </Loaded>
    </Card>
  );
}
