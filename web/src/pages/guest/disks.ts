/** Dialogs that add, resize, move and remove a guest's volumes. */
import { type Guest, type Params, post, put } from "@/api";
import { parseProperties } from "@/lib/properties";
import { guestLabel, guestPath } from "@/state";
import { type Action, confirmAction, type Field, openForm, type Values, volumeOptions } from "@/ui";
import { type Config, configPath, freeKey, loadConfig } from "./config";
import { DISK_BUS, DISK_SIZE, storageField } from "./fields";

const MOUNT_PATH: Field = { name: "mp", label: "Path in the container", required: true, placeholder: "/srv/data" };

const storageOf = (guest: Guest) => storageField(guest.type === "qemu" ? "images" : "rootdir", guest.node);
const placeField = (guest: Guest) => (guest.type === "qemu" ? DISK_BUS : MOUNT_PATH);

function addVolume(guest: Guest, title: string, fields: Field[], options: (values: Values, config: Values) => Params) {
  // For VMs, POST runs the change as a task, which a long import needs.
  const method = guest.type === "qemu" ? post : put;
  return openForm({
    title: `${title}: ${guestLabel(guest)}`,
    fields,
    submitLabel: "Add",
    load: () => loadConfig(guest),
    request: (values, config) => method(configPath(guest), { ...options(values, config), digest: config.digest }),
  });
}

function placed(volume: string, { bus, mp = "" }: Values, config: Values): Params {
  return bus ? { [freeKey(config, bus)]: volume } : { [freeKey(config, "mp")]: `${volume},mp=${mp},backup=1` };
}

export const addDisk = (guest: Guest) =>
  addVolume(guest, "Add disk", [storageOf(guest), { ...DISK_SIZE, default: 32 }, placeField(guest)], (values, config) =>
    placed(`${values.storage}:${values.size}`, values, config),
  );

export function importDisk(guest: Guest) {
  const source: Field = {
    name: "source",
    label: "Disk image",
    required: true,
    wide: true,
    options: () => volumeOptions(guest.node, "import"),
  };
  return addVolume(guest, "Import disk", [source, storageOf(guest), DISK_BUS], (values, config) =>
    placed(`${values.storage}:0,import-from=${values.source}`, values, config),
  );
}

export const attachDisk = (guest: Guest, volume: string) =>
  addVolume(guest, `Attach ${volume}`, [placeField(guest)], (values, config) => placed(volume, values, config));

export function addEfiDisk(guest: Guest) {
  const secure: Field = { name: "keys", label: "Enrol the Secure Boot keys", type: "checkbox", default: 1 };
  return addVolume(guest, "Add EFI disk", [storageOf(guest), secure], ({ storage, keys }) => ({
    efidisk0: `${storage}:1,efitype=4m,pre-enrolled-keys=${keys}`,
  }));
}

export const addTpm = (guest: Guest) =>
  addVolume(guest, "Add TPM", [storageOf(guest)], ({ storage }) => ({ tpmstate0: `${storage}:1,version=v2.0` }));

export const addCloudInitDrive = (guest: Guest) =>
  addVolume(guest, "Add cloud-init drive", [storageOf(guest), DISK_BUS], (values, config) =>
    placed(`${values.storage}:cloudinit`, values, config),
  );

export function diskActions(guest: Guest, key: string, config: Config): Action[] {
  const { digest } = config;
  const { file, size = "unknown" } = parseProperties(config[key], "file");
  const removal = put(configPath(guest), { delete: key, digest });
  if (key.startsWith("unused")) {
    return [
      {
        label: "Delete",
        danger: true,
        run: () =>
          confirmAction(
            `Delete ${key}`,
            `The volume ${file} and all data on it are deleted, permanently unless its storage has a trash.`,
            removal,
            "Delete",
          ),
      },
    ];
  }
  const noun = guest.type === "qemu" ? "disk" : "volume";
  const resize = () =>
    openForm({
      title: `Resize ${key}: ${guestLabel(guest)}`,
      submitLabel: "Resize",
      fields: [
        { ...DISK_SIZE, label: "Size to add (GiB)", hint: `The current size is ${size}. A disk cannot be shrunk.` },
      ],
      request: (values) => put(`${guestPath(guest)}/resize`, { disk: key, size: `+${values.size ?? 0}G`, digest }),
    });
  const move = () =>
    openForm({
      title: `Move ${key}: ${guestLabel(guest)}`,
      submitLabel: "Move",
      fields: [storageOf(guest), { name: "delete", label: `Delete ${file} afterwards`, type: "checkbox" }],
      request: (values) => post(`${guestPath(guest)}/move_${noun}`, { [noun]: key, ...values, digest }),
    });
  const reassign = () =>
    openForm({
      title: `Reassign ${key}: ${guestLabel(guest)}`,
      intro: "Both guests must be on the same node and stopped.",
      submitLabel: "Reassign",
      fields: [
        { name: "target-vmid", label: "Target guest ID", type: "number", required: true },
        { name: `target-${noun}`, label: "Key in the target guest", default: key, required: true },
      ],
      request: (values) => post(`${guestPath(guest)}/move_${noun}`, { [noun]: key, ...values, digest }),
    });
  const detach = () =>
    confirmAction(`Detach ${key}`, `The guest loses access to ${file}. The data is kept.`, removal, "Detach");
  return [
    ...(/^(efi|tpm)/.test(key) ? [] : [{ label: "Resize", run: resize }]),
    { label: "Move to another storage", run: move },
    ...(key === "rootfs" ? [] : [{ label: "Reassign to another guest", run: reassign }]),
    ...(key === "rootfs" ? [] : [{ label: "Detach", danger: true, run: detach }]),
  ];
}
