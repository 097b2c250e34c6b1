import type { ComponentChildren } from "preact";
import { del, type Guest, get, type Params, post, put, type Row, type Storage, url, useApi } from "@/api";
import { bytes, dateTime } from "@/lib/format";
import { t } from "@/lib/i18n";
import { stateLabel } from "@/lib/states";
import { downloadVolume } from "@/pages/storage/download";
import { needs, needsRoot, nodeOffline, nodes, storagePath } from "@/state";
import {
  type Action,
  Badge,
  Button,
  Card,
  confirmAction,
  Menu,
  Notice,
  openForm,
  optionFields,
  overwriteParams,
  Preformatted,
  showDialog,
  showTask,
  Table,
  type Values,
} from "@/ui";
import { Files } from "./Files";
import { loadOptions } from "./fields";
import { restore } from "./Restore";
import { restoreConfig } from "./restoreConfig";
import { restoreDisk } from "./restoreDisk";
import { type Backup, backupPlaces, isVm, placeOf, useBackups } from "./sources";
import { BY_GUEST, deletedOwner, Timeline } from "./Timeline";

function actions(backup: Backup, vmid?: number): Action[] {
  const storage = backup.source;
  const [path, volume] = [storagePath(storage), backup.volid];
  const [item, vzdump] = [path + url`/content/${volume}`, url`/nodes/${storage.node}/vzdump`];
  const disabled = volume.includes("/vzdump-config-") && t`Only for backups of guests.`;
  return [
    disabled
      ? { label: t`Restore`, disabled: needsRoot(), run: () => restoreConfig(storage, volume) }
      : { label: t`Restore`, run: () => restore(storage, backup, vmid) },
    {
      label: t`Show config`,
      disabled,
      run: async () =>
        showDialog(
          t`Config`,
          <Preformatted>{await get<string>(`${vzdump}/extractconfig`, { volume })}</Preformatted>,
          true,
        ),
    },
    {
      label: t`Browse files`,
      run: () =>
        showDialog(
          backup.vmid ? t`Files of ${BY_GUEST.name(backup)}, ${dateTime(backup.ctime)}` : t`Files of ${volume}`,
          <Files path={path} volume={volume} isVm={isVm(backup)} />,
          true,
        ),
    },
    {
      label: t`Restore one disk`,
      disabled: disabled || (!isVm(backup) && t`Only for VMs.`),
      run: () => restoreDisk(storage, backup, vmid),
    },
    { label: t`Download`, run: () => downloadVolume(storage, volume) },
    { label: t`Verify`, run: () => verify(path, volume) },
    {
      label: t`Test restore`,
      disabled: disabled || needs("/", "Sys.Modify"),
      run: () =>
        openForm({
          title: t`Test restore`,
          submitLabel: t`Test`,
          intro: t`Boots a copy without network, then removes it. VMs need the guest agent.`,
          fields: [{ name: "command", label: t`Test command` }],
          request: (values) => post(`${vzdump}/restore-test`, { ...values, volume }),
        }),
    },
    {
      label: t`Edit`,
      run: () =>
        openForm({
          title: t`Edit backup`,
          // The list may have only the first line of the notes.
          load: () => get<Values>(item),
          fields: [
            { name: "notes", label: t`Notes`, type: "textarea" },
            { name: "protected", label: t`Protected`, type: "checkbox" },
          ],
          request: (values, initial) => put(item, overwriteParams(values, initial)),
        }),
    },
    {
      label: t`Delete`,
      danger: true,
      disabled: !!backup.protected && t`The backup is protected.`,
      run: () => confirmAction(t`Delete backup`, t`${volume} is permanently deleted.`, del(item), t`Delete`),
    },
  ];
}

function verify(path: string, volume?: string) {
  openForm({
    title: t`Verify`,
    submitLabel: t`Verify`,
    intro: volume ? t`Reads and checks ${volume}.` : t`Reads and checks all backups.`,
    request: () => post(`${path}/verify`, { volume }),
  });
}

function PrunePreview({ path, params }: { path: string; params: Params }) {
  const query = useApi<Row<"/nodes/{node}/storage/{storage}/prunebackups">[]>(path, params, { live: false });
  return (
    <Table
      query={query}
      columns={[
        { title: t`Date`, value: ({ ctime }) => dateTime(ctime) },
        { title: t`Guest`, value: "vmid" },
        {
          title: t`Result`,
          value: "mark",
          render: ({ mark }) => <Badge tone={mark === "remove" ? "error" : "ok"}>{stateLabel(mark)}</Badge>,
        },
      ]}
    />
  );
}

async function prune(source: Storage, vmid?: number) {
  const path = `${storagePath(source)}/prunebackups`;
  const retention = (await loadOptions()).backup.filter(({ name }) => name === "prune-backups");
  const params = (values: Values) => ({ vmid, "prune-backups": values["prune-backups"] });
  openForm({
    title: vmid ? t`Prune backups of guest ${vmid} in ${placeOf(source)}` : t`Prune backups in ${placeOf(source)}`,
    submitLabel: t`Prune`,
    danger: true,
    fields: optionFields(retention, { "prune-backups": { hint: t`Default: the storage's.` } }),
    preview: (values) => <PrunePreview path={path} params={params(values)} />,
    request: (values) => del(path, params(values)),
  });
}

function Verification({ verification }: Backup) {
  if (!verification) return <span class="muted">{t`Not verified`}</span>;
  const [, node, ...fields] = verification.upid.split(":");
  // A backup server's UPID has one more field before the start time.
  const time = dateTime(Number.parseInt(fields.at(-5) ?? "", 16));
  const badge = {
    ok: <Badge tone="ok">{t`Verified`}</Badge>,
    failed: <Badge tone="error">{t`Failed`}</Badge>,
    suspect: <Badge tone="warning">{t`Suspect`}</Badge>,
  }[verification.state];
  if (!nodes.value.some((entry) => entry.node === node) || fields.at(-4) !== "verifybackups") {
    return <span title={time}>{badge}</span>;
  }
  return (
    <button type="button" title={t`${time}. Show the task log.`} onClick={() => showTask(verification.upid)}>
      {badge}
    </button>
  );
}

interface BackupTableProps {
  /** From `backupPlaces`. */
  places: Storage[][];
  guest?: Guest;
  toolbar: ComponentChildren;
}

/** The backups of one guest in several places, or of all guests in one. */
export function BackupTable({ places, guest, toolbar }: BackupTableProps) {
  const vmid = guest?.vmid;
  const { data, error } = useBackups(places, vmid);
  // An ID that a VM has now may have been a container's before.
  const backups = data?.backups.filter((backup) => !guest || isVm(backup) === (guest.type === "qemu"));
  const sources = new Map(data?.backups.map(({ source }) => [placeOf(source), source]));
  const pruning = [...sources].map(([label, source]) => ({
    label,
    disabled: !vmid && needs(`/storage/${source.storage}`, "Datastore.Allocate"),
    run: () => prune(source, vmid),
  }));
  const isPartial = Boolean(data?.gaps.length);
  return (
    <>
      {isPartial && (
        <Notice tone="warning">
          {data?.gaps.map((gap) => (
            <p key={gap}>{gap}</p>
          ))}
        </Notice>
      )}
      {guest && backups && backups.length > 1 && (
        <Card title={t`Timeline`}>
          <Timeline backups={backups} labelled />
        </Card>
      )}
      <Table
        title={t`Backups`}
        query={{ data: backups, error }}
        grouping={guest ? undefined : BY_GUEST}
        rowKey={({ source, volid }) => `${placeOf(source)} ${volid}`}
        empty={isPartial ? t`No backups were found in the storages that could be read.` : t`There are no backups.`}
        toolbar={
          <>
            {pruning.length === 1 && <Button {...pruning[0]} label={t`Prune`} />}
            {pruning.length > 1 && <Menu label={t`Prune`} actions={pruning} />}
            {toolbar}
          </>
        }
        actions={(backup) => actions(backup, vmid)}
        columns={[
          { title: t`Date`, value: ({ ctime }) => dateTime(ctime) },
          ...(guest ? [{ title: t`Storage`, value: ({ source }: Backup) => placeOf(source) }] : []),
          {
            title: t`Notes`,
            value: "notes",
            wrap: true,
            render: (backup) => (
              <>
                {backup.notes} {Boolean(backup.protected) && <Badge tone="info">{t`Protected`}</Badge>}{" "}
                {guest && backup["deleted-guest"] && <span class="warning">{deletedOwner(backup)}</span>}
              </>
            ),
          },
          {
            title: t`Verification`,
            value: ({ verification }) => verification?.state,
            render: Verification,
            secondary: true,
          },
          { title: t`Format`, value: "format", wideOnly: true },
          { title: t`Size`, value: "size", render: ({ size }) => bytes(size), secondary: true },
        ]}
      />
    </>
  );
}

export default function Backups({ storage }: { storage: Storage }) {
  const places = backupPlaces(storage.node).filter(([first]) => first.id === storage.id);
  const disabled = needs(`/storage/${storage.storage}`, "Datastore.Allocate") ?? nodeOffline(storage.node);
  return (
    <BackupTable
      places={places}
      toolbar={<Button label={t`Verify all`} disabled={disabled} run={() => verify(storagePath(storage))} />}
    />
  );
}
