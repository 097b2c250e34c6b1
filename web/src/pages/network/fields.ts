import { get, type Row } from "@/api";
import { splitList } from "@/lib/format";
import { t } from "@/lib/i18n";
import { onlineNodes } from "@/state";
import { bridgeOptions, type Field, labelled, listOptions, nodeOptions, type Option, type Values } from "@/ui";

type Interface = Row<"/nodes/{node}/network">;

const is = (type: string) => (values: Values) => values.type === type;
const BOND_MODES = ["active-backup", "802.3ad", "balance-rr", "balance-xor", "broadcast", "balance-tlb", "balance-alb"];

/** List the interfaces that `row` can use. With `exclusive`, those that another bridge or bond has are disabled. */
function interfaceOptions(path: string, row: Interface | undefined, excluded: string[], exclusive = true) {
  return async (): Promise<Option[]> => {
    const others = (await get<Interface[]>(path)).filter(({ iface }) => iface !== row?.iface && iface !== "lo");
    return others
      .filter(({ type }) => !excluded.includes(type))
      .map(({ iface, type, cidr, comments }) => {
        const user = others.find((other) => splitList(other.bridge_ports ?? other.slaves).includes(iface));
        const detail = [type, cidr, comments?.trim()].filter(Boolean).join(", ");
        return { value: iface, label: iface, detail, disabled: exclusive && user && t`Used by ${user.iface}` };
      });
  };
}

export const interfaceFields = (path: string, row?: Interface): Field[] => [
  {
    name: "type",
    label: t`Type`,
    options: row ? [row.type] : labelled({ bridge: t`Bridge`, bond: t`Bond`, vlan: "VLAN" }),
    default: "bridge",
    required: true,
    createOnly: true,
  },
  { name: "iface", label: t`Name`, required: true, hint: t`Such as vmbr1, bond0 or vmbr0.10.` },
  {
    name: "bridge_ports",
    label: t`Ports`,
    type: "multiselect",
    separator: " ",
    options: interfaceOptions(path, row, ["bridge", "OVSBridge", "alias"]),
    when: is("bridge"),
    hint: t`Select none for a bridge that only connects guests. To use a VLAN, add it as an interface first.`,
  },
  { name: "bridge_vlan_aware", label: t`VLAN-aware`, type: "checkbox", when: is("bridge") },
  {
    name: "bridge_vids",
    label: t`VLAN IDs`,
    placeholder: "2-4094",
    when: (values) => values.bridge_vlan_aware,
    advanced: true,
  },
  {
    name: "slaves",
    label: t`Members`,
    type: "multiselect",
    separator: " ",
    options: interfaceOptions(path, row, ["bridge", "OVSBridge", "alias", "bond", "vlan"]),
    required: true,
    when: is("bond"),
  },
  {
    name: "bond_mode",
    label: t`Mode`,
    options: BOND_MODES,
    default: row ? undefined : BOND_MODES[0],
    when: is("bond"),
  },
  {
    name: "bond-primary",
    label: t`Preferred member`,
    options: ({ slaves }) => splitList(slaves),
    dependsOn: ["slaves"],
    placeholder: t`None`,
    when: is("bond"),
    advanced: true,
  },
  {
    name: "bond_xmit_hash_policy",
    label: t`Hash policy`,
    options: ["layer2", "layer2+3", "layer3+4"],
    when: is("bond"),
    advanced: true,
  },
  {
    name: "vlan-raw-device",
    label: t`Parent interface`,
    options: interfaceOptions(path, row, ["alias"], false),
    when: is("vlan"),
    placeholder: t`From the name`,
  },
  {
    name: "vlan-id",
    label: t`VLAN ID`,
    type: "number",
    min: 1,
    max: 4094,
    when: is("vlan"),
    placeholder: t`From the name`,
  },
  { name: "cidr", label: t`IPv4 address`, placeholder: "192.0.2.11/24" },
  { name: "gateway", label: t`IPv4 gateway` },
  { name: "cidr6", label: t`IPv6 address`, placeholder: "2001:db8::11/64" },
  { name: "gateway6", label: t`IPv6 gateway` },
  { name: "comments", label: t`Comment` },
  { name: "autostart", label: t`Start at boot`, type: "checkbox", default: row ? 0 : 1 },
  { name: "mtu", label: "MTU", type: "number", min: 1280, max: 65520, advanced: true },
];

export const DNS_FIELDS: Field[] = [
  { name: "search", label: t`Search domains` },
  ...[1, 2, 3].map((number) => ({ name: `dns${number}`, label: t`Name server ${number}` })),
];

export const ZONE_FIELDS: Field[] = [
  { name: "zone", label: t`Name`, required: true, hint: t`2 to 8 letters and digits.` },
  {
    name: "type",
    label: t`Type`,
    options: labelled({ simple: t`Simple`, vlan: "VLAN", qinq: "QinQ", vxlan: "VXLAN" }),
    default: "simple",
    required: true,
    createOnly: true,
  },
  { name: "dhcp", label: "DHCP", options: ["dnsmasq"], placeholder: t`Off`, when: is("simple") },
  {
    name: "bridge",
    label: t`Bridge`,
    type: "text",
    options: () => bridgeOptions(onlineNodes.value[0]),
    required: true,
    placeholder: "vmbr0",
    when: (values) => is("vlan")(values) || is("qinq")(values),
  },
  { name: "tag", label: t`Service VLAN`, type: "number", min: 1, max: 4094, required: true, when: is("qinq") },
  {
    name: "vlan-protocol",
    label: t`Protocol`,
    options: ["802.1q", "802.1ad"],
    placeholder: "802.1q",
    when: is("qinq"),
  },
  {
    name: "peers",
    label: t`Peers`,
    type: "chips",
    required: true,
    hint: t`One address of each node.`,
    when: is("vxlan"),
  },
  { name: "nodes", label: t`Nodes`, type: "multiselect", options: nodeOptions, hint: t`Select none for all nodes.` },
  { name: "mtu", label: "MTU", type: "number", min: 576, max: 65520, advanced: true },
];

export const VNET_FIELDS: Field[] = [
  { name: "vnet", label: t`Name`, required: true, hint: t`Guests use it as their bridge.` },
  {
    name: "zone",
    label: t`Zone`,
    options: listOptions("/cluster/sdn/zones", "zone"),
    required: true,
    createOnly: true,
  },
  { name: "tag", label: t`Tag`, type: "number", min: 1, hint: t`The VLAN or VXLAN ID. Empty in a simple zone.` },
  { name: "alias", label: t`Description` },
  { name: "vlanaware", label: t`VLAN-aware`, type: "checkbox", advanced: true },
  { name: "isolate-ports", label: t`Isolate guests on each node`, type: "checkbox", advanced: true },
];

export const SUBNET_FIELDS: Field[] = [
  { name: "subnet", label: t`Subnet`, required: true, placeholder: "10.10.0.0/24" },
  { name: "gateway", label: t`Gateway` },
  { name: "dhcp-range", label: t`DHCP ranges`, type: "lines", hint: t`One per line, such as 10.10.0.50-10.10.0.99.` },
  { name: "snat", label: t`Source NAT`, type: "checkbox" },
  { name: "dhcp-dns-server", label: t`DHCP name server`, advanced: true },
];

const isOspf = (values: Values) => values.protocol === "ospf";
const seconds = {
  type: "number",
  min: 1,
  max: 600,
  advanced: true,
  when: (values: Values) => !isOspf(values),
} as const;

export const FABRIC_FIELDS: Field[] = [
  { name: "id", label: t`Name`, required: true, hint: t`2 to 8 letters and digits.` },
  {
    name: "protocol",
    label: t`Protocol`,
    options: labelled({ openfabric: "OpenFabric", ospf: "OSPF" }),
    default: "openfabric",
    required: true,
    createOnly: true,
  },
  {
    name: "ip_prefix",
    label: t`IPv4 prefix`,
    placeholder: "10.15.0.0/24",
    hint: t`Each node gets one address from it.`,
  },
  { name: "ip6_prefix", label: t`IPv6 prefix`, when: (values) => !isOspf(values) },
  { name: "area", label: t`Area`, default: "0", required: true, when: isOspf },
  { name: "hello_interval", label: t`Hello interval (s)`, ...seconds },
  { name: "csnp_interval", label: t`CSNP interval (s)`, ...seconds },
];

export const fabricNodeFields = (fabric: Values): Field[] => [
  { name: "node_id", label: t`Node`, options: nodeOptions, required: true },
  ...[
    { name: "ip", label: t`IPv4 address`, required: true, hint: String(fabric.ip_prefix ?? "") },
    { name: "ip6", label: t`IPv6 address`, required: true, hint: String(fabric.ip6_prefix ?? "") },
  ].filter(({ hint }) => hint),
  {
    name: "interfaces",
    label: t`Interfaces`,
    type: "lines",
    hint: t`One per line, such as nic1. They must not be in a bridge or bond.`,
  },
];
