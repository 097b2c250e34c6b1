/** Dialogs that clone, convert and delete a guest. */

import { del, type Guest, get, post } from "@/api";
import { relativeTime } from "@/lib/format";
import { t } from "@/lib/i18n";
import { backupPlaces, useBackups } from "@/pages/backup/sources";
import { guestLabel, guestPath, guests, link, navigate } from "@/state";
import { confirmAction, labelled, openForm, placementOptions, UsedBy, volumeOptions } from "@/ui";
import { loadConfig, parseOption } from "./config";
import { sizeBytes } from "./describe";
import { formatField } from "./diskFields";
import { defaultPool, NEW_VMID, POOL, storageField } from "./fields";
import { confirmId, deletedDisk, Losses, loadLosses, snapshotNames, volumeKeys } from "./losses";
import { assigned, QuotaLeft } from "./QuotaLeft";
import { withRules } from "./rules";

export { enableHa } from "@/pages/ha/enableHa";

export async function clone(guest: Guest, snapname?: string) {
  const isVm = guest.type === "qemu";
  const config = await loadConfig(guest);
  const disk = volumeKeys(config).reduce((sum, key) => sum + (sizeBytes(parseOption(key, config[key]).size) ?? 0), 0);
  return openForm({
    title: t`Clone ${guestLabel(guest)}`,
    submitLabel: t`Clone`,
    initial: {
      newid: await get("/cluster/nextid"),
      target: guest.node,
      snapname,
      full: guest.template ? "0" : "1",
      pool: defaultPool(guest.pool),
    },
    fields: await withRules(guest.type, [
      { name: isVm ? "name" : "hostname", label: t`Name` },
      { ...NEW_VMID, name: "newid" },
      { name: "target", label: t`Node`, required: true, options: placementOptions },
      {
        name: "full",
        label: t`Mode`,
        required: true,
        when: () => guest.template,
        options: labelled({ 0: t`Linked clone`, 1: t`Full clone` }),
      },
      {
        name: "snapname",
        label: t`Snapshot`,
        placeholder: t`Current state`,
        when: () => !guest.template,
        options: () => snapshotNames(guest),
      },
      {
        ...storageField(isVm ? "images" : "rootdir", guest.node),
        required: false,
        placeholder: t`Same as the source`,
        when: (values) => values.full === "1",
      },
      ...(isVm ? [formatField((values) => values.full === "1" && values.storage)] : []),
      POOL,
    ]),
    preview: ({ pool }) => <QuotaLeft pool={pool} added={{ guests: 1, ...assigned(config), disk }} />,
    request: (values) => post(`${guestPath(guest)}/clone`, values),
    onDone: (_upid, { newid }) => navigate(link("guest", newid)),
  });
}

/** Return a check that fails once the guest has been deleted, also after a new guest has taken its ID. */
function whenGone(guest: Guest) {
  let isGone = false;
  return () => {
    isGone ||= !guests.value.some(({ id }) => id === guest.id);
    return isGone && t`${guestLabel(guest)} was deleted after you opened this dialog.`;
  };
}

export function convertToTemplate(guest: Guest) {
  return confirmAction(
    t`Convert ${guestLabel(guest)} to a template`,
    t`A template can be cloned but never started again. This cannot be undone.`,
    post(`${guestPath(guest)}/template`),
    t`Convert`,
  );
}

export function updateImage(guest: Guest) {
  return openForm({
    title: t`Update the OCI image: ${guestLabel(guest)}`,
    submitLabel: t`Replace`,
    intro: t`Replaces the root file system and keeps the old one as an unused disk. A running container restarts.`,
    fields: [
      { name: "rollback", label: t`Return to the previous image`, type: "checkbox", default: 0 },
      {
        name: "ostemplate",
        label: t`New image`,
        required: true,
        wide: true,
        when: (values) => !values.rollback,
        options: () => volumeOptions(guest.node, "vztmpl"),
      },
    ],
    request: (values) => post(`${guestPath(guest)}/update-image`, values),
  });
}

function LastBackup({ guest }: { guest: Guest }) {
  const { data } = useBackups(backupPlaces(guest.node), guest.vmid);
  if (!data) return <p aria-busy="true">{t`Looking for backups…`}</p>;
  const last = data.backups.find(
    (backup) => !backup["deleted-guest"] && /vzdump-qemu-|:backup\/vm\//.test(backup.volid) === (guest.type === "qemu"),
  );
  if (last)
    return <p>{t`Backups are kept. The last one was made ${relativeTime((last.ctime ?? 0) - Date.now() / 1000)}.`}</p>;
  return (
    <p>{data.gaps.length ? t`No backup was found, but some storages cannot be read.` : t`No backup was found.`}</p>
  );
}

export async function destroy(guest: Guest) {
  const { config, snapshots } = await loadLosses(guest);
  const gone = whenGone(guest);
  const disks = volumeKeys(config).map((key) => deletedDisk(guest, key, config[key]));
  return openForm({
    title: t`Delete ${guestLabel(guest)}`,
    submitLabel: t`Delete`,
    danger: true,
    intro: (
      <>
        <Losses items={[t`The configuration`, ...disks, ...snapshots]}>{t`This deletes the following:`}</Losses>
        <LastBackup guest={guest} />
        <UsedBy kind="guest" id={String(guest.vmid)} />
      </>
    ),
    blocked: gone,
    fields: [
      confirmId(() => guest.vmid),
      { name: "purge", label: t`Also remove it from HA`, type: "checkbox", default: 1 },
    ],
    // The guest may have moved to another node meanwhile.
    request: ({ purge }) => del(guestPath(guests.value.find(({ id }) => id === guest.id) ?? guest), { purge }),
    onDone: () => navigate(link("datacenter", "guests")),
  });
}
