/** The dialog that restores a backup to a new guest or over an existing one. */

import { signal } from "@preact/signals";
import { type Guest, get, post, type Row, type Storage, url, useQuery } from "@/api";
import { dateTime } from "@/lib/format";
import { jt, t } from "@/lib/i18n";
import { can, guestLabel, onlineNodes } from "@/state";
import {
  type Field,
  isChecked,
  Loaded,
  labelled,
  Notice,
  openForm,
  placementOptions,
  storageOptions,
  type Values,
  volumeLabel,
} from "@/ui";
import { BANDWIDTH, CORES, defaultPool, guestById, MEMORY, POOL, toKib, VMID } from "../guest/fields";
import { confirmId, diskNames, Losses, loadLosses, protection } from "../guest/losses";
import { withRules } from "../guest/rules";
import { damageFields } from "./damage";

type Backup = Row<"/nodes/{node}/storage/{storage}/content">;
type GuestType = Guest["type"];

const AS_IN_BACKUP = t`As in the backup`;

/** Return the guest that the restore would replace. */
const targetOf = ({ vmid }: Values) => guestById(vmid);

function obstacle(target: Guest, type: GuestType, storage: Storage): string | false {
  const name = guestLabel(target);
  if (target.type !== type)
    return type === "qemu"
      ? t`${name} cannot be replaced by a VM. Choose another ID.`
      : t`${name} cannot be replaced by a container. Choose another ID.`;
  if (!onlineNodes.value.includes(target.node))
    return t`${name} is on ${target.node}, which is offline. Choose another ID.`;
  if (!storage.shared && target.node !== storage.node)
    return t`${name} is on ${target.node}, but only ${storage.node} can read this backup. Choose another ID.`;
  if (target.lock) return t`${name} is locked (${target.lock}).`;
  return target.status === "running" && t`${name} is running. Stop it first, or choose another ID.`;
}

/** Why a target is protected, by its ID. Only its config says so, which `Overwrite` loads. */
const protections = signal<Record<number, string | false>>({});

function Overwrite({ target }: { target: Guest }) {
  const query = useQuery(target.id, async () => {
    const losses = await loadLosses(target);
    protections.value = { ...protections.value, [target.vmid]: protection(losses.config) };
    return losses;
  });
  return (
    <Notice tone="warning">
      <strong>{t`This overwrites ${guestLabel(target)}.`}</strong>
      <Loaded query={query}>
        {({ config, snapshots }) => (
          <Losses items={[t`The configuration`, ...snapshots, ...diskNames(config, { attachedOnly: true })]}>
            {" "}
            {t`It loses the following. A disk is kept only if the backup has no replacement for it.`}
          </Losses>
        )}
      </Loaded>
    </Notice>
  );
}

function fields(storage: Storage, type: GuestType): Field[] {
  const isNew = (values: Values) => !targetOf(values);
  const overrides: Field[] = [
    { name: type === "qemu" ? "name" : "hostname", label: t`Name` },
    { ...MEMORY, advanced: true },
    { ...CORES, advanced: true },
    {
      name: "unprivileged",
      label: t`Privileges`,
      options: labelled({ 1: t`Unprivileged`, 0: t`Privileged: root can take over the node` }),
      when: () => type === "lxc" && can("/", "Sys.Modify"),
      advanced: true,
    },
  ];
  return [
    { ...VMID, label: t`Guest ID` },
    {
      name: "node",
      label: t`Node`,
      required: true,
      options: storage.shared ? placementOptions : [storage.node],
      when: isNew,
    },
    {
      name: "storage",
      label: t`Storage`,
      placeholder: AS_IN_BACKUP,
      dependsOn: ["node", "vmid"],
      options: (values) =>
        storageOptions(targetOf(values)?.node ?? values.node, type === "qemu" ? "images" : "rootdir"),
    },
    { ...POOL, when: (values) => isNew(values) && POOL.when?.(values) },
    ...overrides.map((field) => ({ ...field, placeholder: AS_IN_BACKUP })),
    BANDWIDTH,
    {
      name: "unique",
      label: t`New MAC addresses`,
      type: "checkbox",
      hint: t`Needed if the original guest runs on the same network.`,
    },
    {
      name: "live-restore",
      label: t`Live restore`,
      type: "checkbox",
      hint: t`Start the VM at once. If the restore fails, what the VM wrote meanwhile is lost.`,
      when: () => type === "qemu" && storage.plugintype === "restic",
    },
    {
      name: "start",
      label: t`Start afterwards`,
      type: "checkbox",
      when: (values) => !isChecked(values["live-restore"]),
    },
    {
      ...confirmId((values) => targetOf(values)?.vmid),
      wide: true,
      resetOn: ["vmid"],
      when: (values) => {
        const target = targetOf(values);
        return target && !obstacle(target, type, storage);
      },
      above: (values) => <Overwrite target={targetOf(values) as Guest} />,
    },
  ];
}

/** Restore a backup. `vmid` is the suggested target; the default is the next free ID. */
export async function restore(storage: Storage, backup: Backup, vmid?: number) {
  const type = backup.format.includes("vm") ? "qemu" : "lxc";
  const source = type === "qemu" ? { archive: backup.volid } : { ostemplate: backup.volid, restore: 1 };
  const original = guestById(backup.vmid);
  const subject = backup.vmid ? `${type === "qemu" ? "VM" : "CT"} ${backup.vmid}` : t`a guest`;
  return openForm({
    title: t`Restore backup`,
    intro: (
      <>{jt`The backup of ${subject} from ${dateTime(backup.ctime)}${<br />}${<small>{volumeLabel(backup.volid)}</small>}`}</>
    ),
    submitLabel: t`Restore`,
    danger: (values) => Boolean(targetOf(values)),
    initial: {
      node: storage.node,
      vmid: vmid ?? Number(await get("/cluster/nextid")),
      pool: defaultPool(original?.pool),
    },
    fields: await withRules(type, [...fields(storage, type), ...damageFields(backup)]),
    blocked: (values) => {
      const target = targetOf(values);
      // The restore itself creates and locks the guest, but the reason is not shown while it runs.
      return target && (obstacle(target, type, storage) || protections.value[target.vmid]);
    },
    request: ({ node, confirm, bwlimit, ...values }) => {
      const target = targetOf(values);
      const force = target && Number(confirm) === target.vmid ? 1 : undefined;
      return post(url`/nodes/${target?.node ?? node}/${type}`, {
        ...values,
        ...source,
        force,
        bwlimit: toKib(bwlimit),
      });
    },
  });
}
