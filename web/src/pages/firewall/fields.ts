/** Form fields of firewall options, rules and packets. */
import type { Params, Result } from "@/api";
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
  nolog: "No logging",
  debug: "Debug",
  info: "Info",
  notice: "Notice",
  warning: "Warning",
  err: "Error",
  crit: "Critical",
  alert: "Alert",
  emerg: "Emergency",
};
const LOG_LEVELS = labelled(LOG_LABELS);
const PROTOCOL: Field = {
  name: "proto",
  label: "Protocol",
  type: "text",
  options: ["tcp", "udp", "icmp", "ipv6-icmp"],
};
export const COMMENT: Field = { name: "comment", label: "Comment", wide: true };

const checkbox = (name: string, label: string): Field => ({ name, label, type: "checkbox" });
const choice = (name: string, label: string, options: Field["options"]): Field => ({
  name,
  label,
  options,
  required: true,
});
const networkInterface = (target: Target): Field => ({
  name: "iface",
  label: "Interface",
  type: "text",
  options: target.interfaces,
});
const directions = ({ level }: Target) =>
  level === "vnet" ? ["forward"] : level === "guest" ? ["in", "out"] : ["in", "out", "forward"];

/** The options of all levels. A firewall has those that its GET request returns. */
export const OPTIONS: Field[] = [
  checkbox("enable", "Enabled"),
  choice("policy_in", "Input policy", ACTIONS),
  choice("policy_out", "Output policy", ACTIONS),
  choice("policy_forward", "Forward policy", ACTIONS),
  checkbox("dhcp", "Allow DHCP"),
  checkbox("ndp", "Allow neighbour discovery"),
  checkbox("radv", "Allow router advertisements"),
  checkbox("macfilter", "MAC filter"),
  checkbox("ipfilter", "IP filter"),
  checkbox("nf_conntrack_allow_invalid", "Allow invalid packets"),
  choice("log_level_in", "Input log level", LOG_LEVELS),
  choice("log_level_out", "Output log level", LOG_LEVELS),
  choice("log_level_forward", "Forward log level", LOG_LEVELS),
  { name: "log_ratelimit", label: "Log rate limit" },
];

/** A node's options that have no value by default. */
export const TRACKING: Field[] = [
  { name: "nf_conntrack_helpers", label: "Tracking helpers", hint: "For example ftp,sip", advanced: true },
  { name: "nf_conntrack_max", label: "Maximum connections", advanced: true },
  { name: "nf_conntrack_tcp_timeout_established", label: "Idle TCP timeout (s)", advanced: true },
  { name: "nf_conntrack_tcp_timeout_syn_recv", label: "Half-open TCP timeout (s)", advanced: true },
];

export function ruleFields(target: Target, inGroup: boolean): Field[] {
  const when = (values: Values) => values.type !== "group";
  const references = listOptions(
    `${["guest", "vnet"].includes(target.level) ? target.base : "/cluster/firewall"}/refs`,
    "ref",
  );
  const address = { type: "text", options: references, placeholder: "Any", when } as const;
  const actions = (values: Values) => (when(values) ? ACTIONS : listOptions("/cluster/firewall/groups", "group")());
  return [
    {
      ...choice("type", "Type", [...directions(target), ...(inGroup ? [] : ["group"])]),
      default: directions(target)[0],
    },
    { ...choice("action", "Action", actions), dependsOn: ["type"], default: "ACCEPT" },
    { name: "source", label: "Source", ...address },
    { name: "dest", label: "Destination", ...address },
    {
      name: "macro",
      label: "Service",
      options: listOptions("/cluster/firewall/macros", "macro"),
      placeholder: "Custom",
      when,
    },
    { ...PROTOCOL, placeholder: "Any", when },
    { name: "dport", label: "Destination ports", hint: "For example 80,8000:8010", when },
    { ...checkbox("enable", "Enabled"), default: 1 },
    COMMENT,
    { name: "sport", label: "Source ports", advanced: true, when },
    { name: "icmp-type", label: "ICMP type", advanced: true, when },
    { ...networkInterface(target), advanced: true, when: () => !inGroup && target.level !== "vnet" },
    { name: "log", label: "Log level", options: LOG_LEVELS, advanced: true, when },
  ];
}

export function packetFields(target: Target): Field[] {
  return [
    { ...choice("direction", "Direction", directions(target)), default: directions(target)[0] },
    { ...networkInterface(target), placeholder: target.level === "guest" ? "net0" : "" },
    { name: "source", label: "Source address", required: true },
    { name: "dest", label: "Destination address", required: true },
    { ...PROTOCOL, default: "tcp" },
    { name: "dport", label: "Destination port" },
  ];
}
