/** Form fields of firewall options, rules and packets. */

import type { Params, Result } from "@/api";
import { t } from "@/lib/i18n";
import { type Field, labelled, listOptions, type Option, type Values } from "@/ui";

/** One firewall. `extra` is added to every change, and `disabled` says why none is possible. */
export interface Target {
  level: "cluster" | "node" | "guest" | "vnet";
  base: string;
  extra: Params;
  disabled?: string;
  hidden?: Result<"/cluster/firewall/status">["hidden"];
  /** The names that a rule's interface can have. */
  interfaces?: () => Promise<Option[]>;
}

export const ROLLBACK_SECONDS = 60;
const ACTIONS = ["ACCEPT", "DROP", "REJECT"];
export const LOG_LABELS: Record<string, string> = {
  nolog: t`No logging`,
  debug: t`Debug`,
  info: t`Info`,
  notice: t`Notice`,
  warning: t`Warning`,
  err: t`Error`,
  crit: t`Critical`,
  alert: t`Alert`,
  emerg: t`Emergency`,
};
const LOG_LEVELS = labelled(LOG_LABELS);
const PROTOCOL: Field = {
  name: "proto",
  label: t`Protocol`,
  type: "text",
  options: ["tcp", "udp", "icmp", "ipv6-icmp"],
};
export const COMMENT: Field = { name: "comment", label: t`Comment`, wide: true };

const checkbox = (name: string, label: string): Field => ({ name, label, type: "checkbox" });
const choice = (name: string, label: string, options: Field["options"]): Field => ({
  name,
  label,
  options,
  required: true,
});
const networkInterface = (target: Target): Field => ({
  name: "iface",
  label: t`Interface`,
  type: "text",
  options: target.interfaces,
});
const directions = ({ level }: Target) =>
  level === "vnet" ? ["forward"] : level === "guest" ? ["in", "out"] : ["in", "out", "forward"];

/** The options of all levels. A firewall has those that its GET request returns. */
export const OPTIONS: Field[] = [
  checkbox("enable", t`Enabled`),
  choice("policy_in", t`Input policy`, ACTIONS),
  choice("policy_out", t`Output policy`, ACTIONS),
  choice("policy_forward", t`Forward policy`, ACTIONS),
  checkbox("dhcp", t`Allow DHCP`),
  checkbox("ndp", t`Allow neighbour discovery`),
  checkbox("radv", t`Allow router advertisements`),
  checkbox("macfilter", t`MAC filter`),
  checkbox("ipfilter", t`IP filter`),
  checkbox("nf_conntrack_allow_invalid", t`Allow invalid packets`),
  choice("log_level_in", t`Input log level`, LOG_LEVELS),
  choice("log_level_out", t`Output log level`, LOG_LEVELS),
  choice("log_level_forward", t`Forward log level`, LOG_LEVELS),
  { name: "log_ratelimit", label: t`Log rate limit` },
];

/** A node's options that have no value by default. */
export const TRACKING: Field[] = [
  { name: "nf_conntrack_helpers", label: t`Tracking helpers`, hint: t`For example ftp,sip`, advanced: true },
  { name: "nf_conntrack_max", label: t`Maximum connections`, advanced: true },
  { name: "nf_conntrack_tcp_timeout_established", label: t`Idle TCP timeout (s)`, advanced: true },
  { name: "nf_conntrack_tcp_timeout_syn_recv", label: t`Half-open TCP timeout (s)`, advanced: true },
];

export function ruleFields(target: Target, inGroup: boolean): Field[] {
  const when = (values: Values) => values.type !== "group";
  const references = listOptions(
    `${["guest", "vnet"].includes(target.level) ? target.base : "/cluster/firewall"}/refs`,
    "ref",
  );
  const address = { type: "text", options: references, placeholder: t`Any`, when } as const;
  const actions = (values: Values) => (when(values) ? ACTIONS : listOptions("/cluster/firewall/groups", "group")());
  return [
    {
      ...choice("type", t`Type`, [...directions(target), ...(inGroup ? [] : ["group"])]),
      default: directions(target)[0],
    },
    { ...choice("action", t`Action`, actions), dependsOn: ["type"], default: "ACCEPT" },
    { name: "source", label: t`Source`, ...address },
    { name: "dest", label: t`Destination`, ...address },
    {
      name: "macro",
      label: t`Service`,
      options: listOptions("/cluster/firewall/macros", "macro"),
      placeholder: t`Custom`,
      when,
    },
    { ...PROTOCOL, placeholder: t`Any`, when },
    { name: "dport", label: t`Destination ports`, hint: t`For example 80,8000:8010`, when },
    { ...checkbox("enable", t`Enabled`), default: 1 },
    COMMENT,
    { name: "sport", label: t`Source ports`, advanced: true, when },
    { name: "icmp-type", label: t`ICMP type`, advanced: true, when },
    { ...networkInterface(target), advanced: true, when: () => !inGroup && target.level !== "vnet" },
    { name: "log", label: t`Log level`, options: LOG_LEVELS, advanced: true, when },
  ];
}

export function packetFields(target: Target): Field[] {
  return [
    { ...choice("direction", t`Direction`, directions(target)), default: directions(target)[0] },
    { ...networkInterface(target), placeholder: target.level === "guest" ? "net0" : "" },
    { name: "source", label: t`Source address`, required: true },
    { name: "dest", label: t`Destination address`, required: true },
    { ...PROTOCOL, default: "tcp" },
    { name: "dport", label: t`Destination port` },
  ];
}
