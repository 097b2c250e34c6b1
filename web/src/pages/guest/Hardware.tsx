import { CircuitBoard, Cpu, Database, MemoryStick, Microchip, Monitor, Plus } from "lucide-preact";
import { type Guest, put } from "@/api";
import { compareText } from "@/lib/format";
import { t } from "@/lib/i18n";
import { guestLabel } from "@/state";
import { type Action, confirmAction, type Field, Menu, openForm } from "@/ui";
import {
  blocked,
  type Config,
  collapse,
  configPath,
  freeKey,
  isDisk,
  loadConfig,
  withDevice,
  withErrorKeys,
} from "./config";
import { asSentence, describeCpu, describeMemory, describeOption } from "./describe";
import { DEVICES, type Device, deviceOf } from "./devices";
import { addCloudInitDrive, addDisk, addEfiDisk, addTpm, attachDisk, diskActions, importDisk } from "./disks";
import * as shared from "./fields";
import { type Setting, SettingsTable, single } from "./SettingsTable";

const CPU_LIMITS: Field[] = [
  {
    name: "cpulimit",
    label: t`CPU limit`,
    type: "number",
    decimal: true,
    min: 0,
    placeholder: t`Unlimited`,
    advanced: true,
  },
  { name: "cpuunits", label: t`CPU weight`, type: "number", min: 0, placeholder: "100", advanced: true },
];

function fixedHardware(guest: Guest): Setting[] {
  const { MEMORY, CORES } = shared;
  const memory = { label: t`Memory`, icon: MemoryStick, privilege: "VM.Config.Memory", describe: describeMemory };
  const processors = {
    label: t`Processors`,
    icon: Cpu,
    privilege: "VM.Config.CPU",
    describe: (config: Config) => describeCpu(config, guest.type),
  };
  if (guest.type === "lxc")
    return [
      { ...memory, fields: [MEMORY, shared.SWAP] },
      { ...processors, fields: [{ ...CORES, placeholder: t`All cores` }, ...CPU_LIMITS] },
    ];
  const machine: Field = {
    ...shared.MACHINE,
    type: "text",
    hint: t`To keep the virtual hardware the same after upgrades, name a version, such as pc-q35-7.2 or pc-i440fx-7.2.`,
  };
  return [
    { ...memory, fields: [{ ...MEMORY, name: "memory.current", placeholder: "512" }, shared.BALLOON, shared.SHARES] },
    {
      ...processors,
      fields: [
        { ...CORES, placeholder: "1" },
        shared.SOCKETS,
        shared.CPU_TYPE,
        { name: "vcpus", label: t`Active vCPUs`, type: "number", min: 1, placeholder: t`All`, advanced: true },
        ...CPU_LIMITS,
        {
          name: "cpu.flags",
          label: t`CPU flags`,
          type: "chips",
          separator: ";",
          hint: t`Such as +aes or -pcid`,
          advanced: true,
        },
        shared.NUMA,
      ],
    },
    single(shared.FIRMWARE, "VM.Config.Options", Microchip),
    single(machine, "VM.Config.HWType", CircuitBoard),
    {
      ...single(shared.DISPLAY, "VM.Config.HWType", Monitor),
      fields: [
        shared.DISPLAY,
        { name: "vga.memory", label: t`Video memory (MiB)`, type: "number", placeholder: t`Depends on the display` },
      ],
    },
    single(shared.SCSI_CONTROLLER, "VM.Config.HWType", Database),
  ];
}

function deviceSetting(guest: Guest, config: Config, key: string, device: Device): Setting {
  const remove = (config: Config) =>
    confirmAction(
      t`Remove ${key}: ${guestLabel(guest)}`,
      t`The guest loses this device and its settings. ${device.label}: ${asSentence(describeOption(key, config[key]))}`,
      put(configPath(guest), { delete: key, digest: config.digest }),
    );
  return {
    ...device,
    label: `${device.label} (${key})`,
    fields: device.fields(key, guest),
    edit:
      device === DEVICES.unused ? { label: t`Attach`, run: () => attachDisk(guest, String(config[key])) } : undefined,
    actions: isDisk(key, config[key])
      ? diskActions(guest, key, config)
      : [{ label: t`Remove`, danger: true, run: () => withDevice(guest, key, remove) }],
  };
}

export function hardwareSettings(guest: Guest, config: Config): Setting[] {
  const keys = Object.keys(config).sort(compareText);
  const devices = Object.values(DEVICES).flatMap((device) =>
    keys.filter((key) => deviceOf(key, config[key]) === device).map((key) => deviceSetting(guest, config, key, device)),
  );
  return [...fixedHardware(guest), ...devices];
}

async function addDevice(guest: Guest, device: Device, prefix: string) {
  const config = await loadConfig(guest);
  const key = prefix === "watchdog" ? prefix : freeKey(config, prefix);
  return openForm({
    title: `${device.label} (${key}): ${guestLabel(guest)}`,
    submitLabel: t`Add`,
    done: t`${device.label} (${key}) was added to ${guestLabel(guest)}.`,
    initial: Object.fromEntries(Object.entries(device.initial ?? {}).map(([name, value]) => [`${key}.${name}`, value])),
    fields: withErrorKeys(device.fields(key, guest)),
    request: (values) => put(configPath(guest), { ...collapse(values, { [key]: device.base }), digest: config.digest }),
  });
}

function addActions(guest: Guest, config: Config): Action[] {
  const action = ({ label, icon, privilege }: Device, run: (guest: Guest) => unknown): Action => ({
    label,
    icon,
    disabled: blocked(guest, privilege),
    run: () => run(guest),
  });
  const plain = (name: string, prefix = name) => action(DEVICES[name], () => addDevice(guest, DEVICES[name], prefix));
  if (guest.type === "lxc") return [action(DEVICES.mp, addDisk), plain("net"), plain("dev")];
  return [
    action(DEVICES.disk, addDisk),
    action({ ...DEVICES.disk, label: t`Disk from an image` }, importDisk),
    plain("cdrom", "sata"),
    plain("net"),
    !config.efidisk0 && action(DEVICES.efidisk, addEfiDisk),
    !config.tpmstate0 && action(DEVICES.tpmstate, addTpm),
    action(DEVICES.cloudinit, addCloudInitDrive),
    plain("usb"),
    plain("hostpci"),
    plain("virtiofs"),
    plain("serial"),
    !config.rng0 && plain("rng"),
    !config.audio0 && plain("audio"),
    !config.watchdog && plain("watchdog"),
  ].filter((entry) => entry !== false);
}

export default function Hardware({ guest }: { guest: Guest }) {
  return (
    <SettingsTable
      guest={guest}
      title={t`Hardware`}
      settings={(config) => hardwareSettings(guest, config)}
      toolbar={(config) => <Menu label={t`Add`} icon={Plus} primary actions={addActions(guest, config)} />}
    />
  );
}
