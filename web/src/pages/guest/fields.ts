/** Fields that the creation wizards and the edit dialogs share. Without `node`, they use the form's node field. */

import { splitList } from "@/lib/format";
import { t } from "@/lib/i18n";
import { can, canAnywhere, guestLabel, guests, permissions } from "@/state";
import { bridgeOptions, type Field, labelled, listOptions, storageOptions, TAG_LIST } from "@/ui";
import presets from "../../../../kvorum/config/os_presets.json";
import { NIC_MODELS } from "./config";
import { addressError, gatewayError, vlanRangeError } from "./rules";

/** The hardware that suits each operating system. `kvorum vm create --os` reads the same table. */
const OS_PRESETS = presets.systems.map((system) => ({ ...presets.common, ...system }));
export const osPreset = (ostype: unknown) => OS_PRESETS.find((preset) => preset.ostype === ostype) ?? presets.common;
export const OS_TYPES = Object.fromEntries(OS_PRESETS.map(({ ostype, label }) => [ostype, label]));

export const guestById = (vmid: unknown) => guests.value.find((guest) => guest.vmid === Number(vmid));
export const VMID: Field = { name: "vmid", label: "ID", type: "number", min: 100, max: 999_999_999, required: true };
export const NEW_VMID: Field = {
  ...VMID,
  validate: (vmid) => {
    const owner = guestById(vmid);
    return owner && t`${guestLabel(owner)} already has this ID.`;
  },
};

/** The pools in which the user may create guests. Listing pools would need Pool.Audit, which a team often lacks. */
const ownPools = () =>
  Object.keys(permissions.value)
    .filter((path) => path.startsWith("/pool/") && can(path, "VM.Allocate"))
    .map((path) => path.slice("/pool/".length));

/** Return the pool to preselect for a user who may create guests only in pools. */
export function defaultPool(preferred?: string): string | undefined {
  const pools = can("/vms/new", "VM.Allocate") ? [] : ownPools();
  return pools.find((pool) => pool === preferred) ?? pools[0];
}

export const POOL: Field = {
  name: "pool",
  label: t`Pool`,
  placeholder: t`None`,
  options: async () => [...new Set([...(await listOptions("/pools", "poolid")()), ...ownPools()])].sort(),
  when: () => canAnywhere("Pool.Audit") || ownPools().length,
};
export const TAGS: Field = {
  name: "tags",
  label: t`Tags`,
  ...TAG_LIST,
  options: () => [...new Set(guests.value.flatMap(({ tags }) => splitList(tags)))].sort(),
};
export const ON_BOOT: Field = { name: "onboot", label: t`Start at boot`, type: "checkbox" };
export const OS_TYPE: Field = { name: "ostype", label: t`Operating system`, options: labelled(OS_TYPES) };
export const MEMORY: Field = { name: "memory", label: t`Memory (MiB)`, type: "number", min: 16 };
export const SWAP: Field = { name: "swap", label: t`Swap (MiB)`, type: "number", min: 0 };
export const BALLOON: Field = {
  name: "balloon",
  label: t`Minimum memory (MiB)`,
  type: "number",
  min: 0,
  hint: t`The VM shrinks to this size when the node is short of memory. 0 disables ballooning.`,
  validate: (value, values) =>
    Number(value) > Number(values["memory.current"] || values.memory) && t`This is more than the VM's memory.`,
};
export const SHARES: Field = {
  name: "shares",
  label: t`Memory shares`,
  type: "number",
  min: 0,
  placeholder: "1000",
  hint: t`Weight in the division of spare memory. 0 keeps the VM at its minimum.`,
};
export const CORES: Field = { name: "cores", label: t`Cores`, type: "number", min: 1 };
export const SOCKETS: Field = { name: "sockets", label: t`Sockets`, type: "number", min: 1, placeholder: "1" };
export const NUMA: Field = { name: "numa", label: t`Give each socket a NUMA node`, type: "checkbox", advanced: true };
export const CPU_TYPE: Field = {
  name: "cpu.cputype",
  label: t`CPU type`,
  type: "text",
  options: ["x86-64-v2-AES", "x86-64-v3", "x86-64-v4", "host", "max", "kvm64"],
  hint: t`With “host”, live migration needs identical CPUs.`,
};
export const FIRMWARE: Field = {
  name: "bios",
  label: t`Firmware`,
  placeholder: t`Default (SeaBIOS)`,
  options: labelled({ seabios: "BIOS (SeaBIOS)", ovmf: "UEFI (OVMF)" }),
};
export const CHIPSETS: Record<string, string> = { pc: "i440FX", q35: "Q35" };
export const MACHINE: Field = {
  name: "machine.type",
  label: t`Machine`,
  placeholder: t`Default (i440FX)`,
  options: labelled(CHIPSETS),
};
export const DISPLAY: Field = {
  name: "vga.type",
  label: t`Display`,
  placeholder: t`Default (standard VGA)`,
  options: labelled({
    std: t`Standard VGA`,
    virtio: "VirtIO GPU",
    qxl: "QXL (SPICE)",
    vmware: t`VMware compatible`,
    serial0: t`Serial terminal`,
    none: t`None`,
  }),
};
export const SCSI_CONTROLLER: Field = {
  name: "scsihw",
  label: t`SCSI controller`,
  placeholder: t`Default (LSI 53C895A)`,
  options: labelled({
    "virtio-scsi-single": t`VirtIO SCSI, one for each disk`,
    "virtio-scsi-pci": "VirtIO SCSI",
    lsi: "LSI 53C895A",
    lsi53c810: "LSI 53C810",
    megasas: "MegaRAID SAS",
    pvscsi: "VMware PVSCSI",
  }),
};
export const AGENT: Field = {
  name: "agent.enabled",
  label: t`QEMU guest agent`,
  type: "checkbox",
  hint: t`Install the agent in the guest for IP addresses and consistent snapshots.`,
};
export const DISK_BUS: Field = {
  name: "bus",
  label: t`Bus`,
  required: true,
  default: "scsi",
  options: labelled({ scsi: "SCSI", virtio: t`VirtIO block`, sata: "SATA", ide: "IDE" }),
};
export const DISK_SIZE: Field = {
  name: "size",
  label: t`Size (GiB)`,
  type: "number",
  decimal: true,
  required: true,
  min: 0,
};
export const BANDWIDTH: Field = {
  name: "bwlimit",
  label: t`Bandwidth limit (MiB/s)`,
  type: "number",
  decimal: true,
  min: 0,
  placeholder: t`As for the storage or cluster`,
  advanced: true,
};
/** The API takes a bandwidth limit in KiB/s. */
export const toKib = (mebibytes: unknown) =>
  mebibytes === undefined ? undefined : Math.ceil(Number(mebibytes) * 1024);
export const DNS: Field[] = [
  { name: "nameserver", label: t`DNS servers`, type: "chips", separator: " ", placeholder: t`Same as the node` },
  { name: "searchdomain", label: t`DNS domain`, placeholder: t`Same as the node` },
];

export function storageField(content: string, node?: string): Field {
  return {
    name: "storage",
    label: t`Storage`,
    required: true,
    dependsOn: ["node"],
    options: (values) => storageOptions(node ?? values.node, content),
  };
}

/** Turn fields into properties of the option `key`. */
export const propertiesOf = (key: string, fields: Field[]): Field[] =>
  fields.map((field) => ({ ...field, name: `${key}.${field.name}` }));

export const ADDRESSES: Field[] = [
  {
    name: "ip",
    label: t`IPv4 address`,
    type: "text",
    options: ["dhcp"],
    hint: t`“dhcp”, or an address such as 192.0.2.10/24`,
    validate: addressError(4, ["dhcp", "manual"]),
  },
  { name: "gw", label: t`IPv4 gateway`, validate: gatewayError(4) },
  {
    name: "ip6",
    label: t`IPv6 address`,
    type: "text",
    options: ["auto", "dhcp"],
    hint: t`“auto”, “dhcp”, or an address with its prefix length`,
    validate: addressError(6, ["auto", "dhcp", "manual"]),
  },
  { name: "gw6", label: t`IPv6 gateway`, validate: gatewayError(6) },
];

const MULTIQUEUE: Field = {
  name: "queues",
  label: t`Multiqueue`,
  type: "number",
  min: 0,
  max: 64,
  hint: t`Packet queues of a VirtIO device, at most one for each vCPU.`,
  advanced: true,
};

export function nicFields(type: "qemu" | "lxc", key: string, node?: string): Field[] {
  const own: Field[] =
    type === "qemu"
      ? [{ name: "model", label: t`Model`, required: true, default: "virtio", options: labelled(NIC_MODELS) }]
      : [
          ...ADDRESSES,
          {
            name: "name",
            label: t`Interface name`,
            required: true,
            default: key.replace("net", "eth"),
            advanced: true,
          },
        ];
  return propertiesOf(key, [
    {
      name: "bridge",
      label: t`Bridge`,
      required: true,
      dependsOn: ["node"],
      options: (values) => bridgeOptions(node ?? values.node),
    },
    { name: "tag", label: t`VLAN tag`, type: "number", min: 1, max: 4094, placeholder: t`None` },
    ...own,
    { name: type === "qemu" ? "macaddr" : "hwaddr", label: t`MAC address`, placeholder: t`Automatic`, advanced: true },
    {
      name: "trunks",
      label: t`VLAN trunks`,
      type: "chips",
      separator: ";",
      hint: t`IDs or ranges, such as 20-30, that reach the guest tagged.`,
      validate: vlanRangeError,
      advanced: true,
    },
    { name: "mtu", label: "MTU", type: "number", min: 0, placeholder: t`Same as the bridge`, advanced: true },
    {
      name: "rate",
      label: t`Rate limit (MB/s)`,
      type: "number",
      decimal: true,
      min: 0,
      placeholder: t`Unlimited`,
      advanced: true,
    },
    ...(type === "qemu" ? [MULTIQUEUE] : []),
    {
      name: "firewall",
      label: t`Firewall`,
      type: "checkbox",
      hint: t`The guest's firewall rules apply only to devices that have this.`,
    },
    { name: "link_down", label: t`Disconnected`, type: "checkbox", advanced: true },
  ]);
}
