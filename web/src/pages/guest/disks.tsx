/** Dialogs that add, resize, move and remove a guest's volumes. */

import { type Guest, type Params, post, put } from "@/api";
import { bytes } from "@/lib/format";
import { jt, t } from "@/lib/i18n";
import { guestLabel, guestPath, guests } from "@/state";
import { type Action, confirmAction, type Field, Notice, openForm, type Values, volumeLabel } from "@/ui";
import { numberError } from "@/ui/validation";
import { type Config, commaError, configPath, freeKey, loadConfig, parseOption, stem, withDevice } from "./config";
import { sizeBytes } from "./describe";
import { formatField, importField, newDisk, newDiskFields } from "./diskFields";
import { BANDWIDTH, DISK_BUS, DISK_SIZE, guestById, storageField, toKib } from "./fields";
import { deletedDisk, diskName, Losses, protection } from "./losses";
import { GIB, QuotaLeft } from "./QuotaLeft";

const MOUNT_PATH: Field = {
  name: "mp",
  label: t`Path in the container`,
  required: true,
  placeholder: "/srv/data",
  validate: commaError,
};

const storageOf = (guest: Guest) => storageField(guest.type === "qemu" ? "images" : "rootdir", guest.node);
const placeField = (guest: Guest) => (guest.type === "qemu" ? DISK_BUS : MOUNT_PATH);

const DiskQuota = ({ guest, values }: { guest: Guest; values: Values }) => (
  <QuotaLeft pool={guest.pool} added={"size" in values ? { disk: Number(values.size) * GIB } : {}} />
);

function addVolume(guest: Guest, title: string, fields: Field[], options: (values: Values, config: Values) => Params) {
  // For VMs, POST runs the change as a task, which a long import needs.
  const method = guest.type === "qemu" ? post : put;
  return openForm({
    title: `${title}: ${guestLabel(guest)}`,
    fields,
    submitLabel: t`Add`,
    done: t`${guestLabel(guest)} has the new volume.`,
    load: () => loadConfig(guest),
    preview: (values) => <DiskQuota guest={guest} values={values} />,
    request: (values, config) => method(configPath(guest), { ...options(values, config), digest: config.digest }),
  });
}

function placed(volume: string, { bus, mp = "", backup = 1 }: Values, config: Values): Params {
  return bus ? { [freeKey(config, bus)]: volume } : { [freeKey(config, "mp")]: `${volume},mp=${mp},backup=${backup}` };
}

const placedDisk = (values: Values, config: Values) => placed(newDisk(values), values, config);

export function addDisk(guest: Guest) {
  if (guest.type === "qemu") return addVolume(guest, t`Add disk`, newDiskFields(guest.node), placedDisk);
  const backup: Field = { name: "backup", label: t`Include in backups`, type: "checkbox", default: 1 };
  const fields = [storageOf(guest), { ...DISK_SIZE, default: 8 }, MOUNT_PATH, backup];
  return addVolume(guest, t`Add mount point`, fields, (values, config) =>
    placed(`${values.storage}:${values.size}`, values, config),
  );
}

export function importDisk(guest: Guest) {
  const settings = newDiskFields(guest.node).filter(({ name }) => name !== "size");
  return addVolume(guest, t`Import disk`, [{ ...importField(guest.node), required: true }, ...settings], placedDisk);
}

export const attachDisk = (guest: Guest, volume: string) =>
  addVolume(guest, t`Attach ${volumeLabel(volume)}`, [placeField(guest)], (values, config) =>
    placed(volume, values, config),
  );

export function addEfiDisk(guest: Guest) {
  const secure: Field = { name: "keys", label: t`Enrol the Secure Boot keys`, type: "checkbox", default: 1 };
  return addVolume(guest, t`Add EFI disk`, [storageOf(guest), secure], ({ storage, keys }) => ({
    efidisk0: `${storage}:1,efitype=4m,pre-enrolled-keys=${keys}`,
  }));
}

export const addTpm = (guest: Guest) =>
  addVolume(guest, t`Add TPM`, [storageOf(guest)], ({ storage }) => ({ tpmstate0: `${storage}:1,version=v2.0` }));

export const addCloudInitDrive = (guest: Guest) =>
  addVolume(guest, t`Add cloud-init drive`, [storageOf(guest), DISK_BUS], (values, config) =>
    placed(`${values.storage}:cloudinit`, values, config),
  );

const nounOf = (guest: Guest) => (guest.type === "qemu" ? "disk" : "volume");
/** Unlike `bytes`, this shows a small addition to a large disk. */
const gibibytes = (size: number) =>
  size < 2 ** 30
    ? bytes(size)
    : `${(size / 2 ** 30).toLocaleString("en", { maximumFractionDigits: 3, useGrouping: false })} GiB`;

function resize(guest: Guest, key: string, config: Config) {
  const current = sizeBytes(parseOption(key, config[key]).size);
  const added: Field = {
    ...DISK_SIZE,
    label: t`Size to add (GiB)`,
    min: 0.001,
    hint: t`A disk cannot be shrunk again.`,
  };
  function result({ size }: Values) {
    if (current === undefined) return null;
    if (numberError(String(size), added)) return <Notice>{t`The current size is ${gibibytes(current)}.`}</Notice>;
    return (
      <Notice>
        {jt`The disk grows from ${gibibytes(current)} to ${<strong>{gibibytes(current + Number(size) * 2 ** 30)}</strong>}.`}{" "}
        {guest.type === "qemu" && t`Afterwards, grow the partition and the file system in the guest.`}
      </Notice>
    );
  }
  return openForm({
    title: t`Resize ${key}: ${guestLabel(guest)}`,
    submitLabel: t`Resize`,
    fields: [added],
    preview: (values) => [result(values), <DiskQuota guest={guest} values={values} />],
    request: ({ size = 0 }) =>
      put(`${guestPath(guest)}/resize`, { disk: key, size: `+${size}G`, digest: config.digest }),
  });
}

function move(guest: Guest, key: string, config: Config) {
  const noun = nounOf(guest);
  return openForm({
    title: t`Move ${key}: ${guestLabel(guest)}`,
    intro: diskName(key, config[key]),
    submitLabel: t`Move`,
    fields: [
      { ...storageOf(guest), placeholder: t`Choose a storage` },
      ...(guest.type === "qemu" && !/^(efi|tpm)/.test(key) ? [formatField()] : []),
      BANDWIDTH,
      {
        name: "delete",
        label: t`Delete the original afterwards`,
        type: "checkbox",
        hint: t`Otherwise it stays as an unused disk.`,
      },
    ],
    request: ({ bwlimit, ...values }) =>
      post(`${guestPath(guest)}/move_${noun}`, {
        [noun]: key,
        ...values,
        bwlimit: toKib(bwlimit),
        digest: config.digest,
      }),
  });
}

/** List the free keys of another guest for a disk, the one on the same bus first. */
async function freeKeys(target: Guest | undefined, key: string): Promise<string[]> {
  if (!target) return [];
  const config = await loadConfig(target);
  if (/^(efi|tpm)/.test(key)) return key in config ? [] : [key];
  const buses = target.type === "qemu" ? ["scsi", "virtio", "sata", "ide"] : ["mp"];
  return [...new Set([stem(key), ...buses])].map((bus) => freeKey(config, bus));
}

function reassign(guest: Guest, key: string, config: Config) {
  const noun = nounOf(guest);
  const others = guests.value.filter(
    ({ vmid, type, node, template }) => vmid !== guest.vmid && type === guest.type && node === guest.node && !template,
  );
  return openForm({
    title: t`Reassign ${key}: ${guestLabel(guest)}`,
    intro: t`${diskName(key, config[key])}. Both guests must be on ${guest.node} and stopped.`,
    submitLabel: t`Reassign`,
    fields: [
      {
        name: "target-vmid",
        label: t`Target guest`,
        required: true,
        placeholder: t`Choose a guest`,
        options: others.map((other) => ({ value: String(other.vmid), label: guestLabel(other) })),
      },
      {
        name: `target-${noun}`,
        label: t`Attach as`,
        required: true,
        dependsOn: ["target-vmid"],
        options: (values) => freeKeys(guestById(values["target-vmid"]), key),
      },
    ],
    request: (values) => post(`${guestPath(guest)}/move_${noun}`, { [noun]: key, ...values, digest: config.digest }),
  });
}

export function diskActions(guest: Guest, key: string, shown: Config): Action[] {
  const action = (label: string, open: typeof resize, disabled?: string | false): Action => ({
    label,
    disabled,
    run: () => withDevice(guest, key, (config) => open(guest, key, config)),
  });
  const remove = (verb: string, consequence: string): Action => ({
    label: verb,
    danger: true,
    disabled: protection(shown),
    run: () =>
      withDevice(guest, key, (config) =>
        confirmAction(
          `${verb} ${key}: ${guestLabel(guest)}`,
          <Losses
            items={[key.startsWith("unused") ? deletedDisk(guest, key, config[key]) : diskName(key, config[key])]}
          >
            {consequence}
          </Losses>,
          put(configPath(guest), { delete: key, digest: config.digest }),
          verb,
        ),
      ),
  });
  if (key.startsWith("unused")) return [remove(t`Delete`, t`This deletes the volume and all data on it:`)];
  const detach = remove(t`Detach`, t`The guest loses access to this disk. The data is kept:`);
  if (parseOption(key, shown[key]).file?.startsWith("/")) return key === "rootfs" ? [] : [detach];
  const inUse = guest.status !== "stopped" && t`Stop the guest first`;
  const isFirmware = /^(efi|tpm)/.test(key);
  return [
    ...(isFirmware ? [] : [action(t`Resize`, resize)]),
    action(t`Move to another storage`, move, (isFirmware || guest.type === "lxc") && inUse),
    ...(key === "rootfs" ? [] : [action(t`Reassign to another guest`, reassign, protection(shown) || inUse), detach]),
  ];
}
