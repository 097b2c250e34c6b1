/** Actions on several guests at once. */

import { computed, signal } from "@preact/signals";
import {
  type ApiRequest,
  del,
  errorText,
  type Guest,
  get,
  post,
  put,
  type Resource,
  refusalOf,
  send,
  url,
  useQuery,
} from "@/api";
import { cliCommand } from "@/lib/cli";
import { sentences, splitList } from "@/lib/format";
import { c, msgid, plural, t } from "@/lib/i18n";
import { backupStorages } from "@/pages/backup/fields";
import { can, guestLabel, guestPath, guests, nodeOffline, onlineNodes, resources } from "@/state";
import { isUpid, waitForTask } from "@/state/tasks";
import {
  type Action,
  Badge,
  type Field,
  openForm,
  Problem,
  showTask,
  Table,
  type Tone,
  toast,
  type Values,
} from "@/ui";
import { configPath } from "./config";
import { TAGS } from "./fields";
import { migrationRequest } from "./migrate";
import { SNAPSHOT_FIELDS } from "./Snapshots";

interface Operation {
  label: string;
  privilege: string;
  warning?: string;
  fields?: (selected: Guest[]) => Field[];
  /** Return the reason why a guest is skipped. The default is its lock. */
  obstacle?: (guest: Guest) => string | false | undefined;
  /** Return false if there is nothing to do for the guest. */
  request: (guest: Guest, values: Values) => ApiRequest | false;
}

/** What has become of a guest's request. */
interface Result {
  state: "running" | "done" | "failed";
  error?: string;
  upid?: string;
}

const PARALLEL = 4;
const BADGES: Record<Result["state"], [Tone, string]> = {
  running: ["info", t`Running…`],
  done: ["ok", t`Done`],
  failed: ["error", t`Failed`],
};

const locked = ({ lock }: Guest) => lock && t`The guest is locked (${lock})`;

function power(label: string, verb: string, from: string, warning?: string): Operation {
  return {
    label,
    warning,
    privilege: "VM.PowerMgmt",
    request: (guest) => !guest.template && guest.status === from && post(`${guestPath(guest)}/status/${verb}`),
  };
}

const OPERATIONS: Operation[] = [
  { ...power(t`Start`, "start", "stopped"), obstacle: (guest) => guest.lock !== "suspended" && locked(guest) },
  power(t`Shut down`, "shutdown", "running"),
  power(t`Reboot`, "reboot", "running"),
  {
    label: t`Hibernate`,
    privilege: "VM.PowerMgmt",
    obstacle: (guest) => (guest.type === "qemu" ? locked(guest) : t`Only for VMs.`),
    request: (guest) => guest.status === "running" && post(`${guestPath(guest)}/status/suspend`, { todisk: 1 }),
  },
  {
    label: c("verb").t`Snapshot`,
    privilege: "VM.Snapshot",
    fields: () => SNAPSHOT_FIELDS,
    request: (guest, values) => !guest.template && post(`${guestPath(guest)}/snapshot`, values),
  },
  {
    label: t`Back up`,
    privilege: "VM.Backup",
    fields: () => [
      { name: "storage", label: t`Storage`, required: true, options: () => backupStorages() },
      { name: "notes-template", label: t`Notes`, default: "{{guestname}}" },
    ],
    request: ({ node, vmid }, values) => post(url`/nodes/${node}/vzdump`, { ...values, vmid, remove: 0 }),
  },
  {
    label: t`Migrate`,
    privilege: "VM.Migrate",
    fields: () => [
      {
        name: "target",
        label: t`Target node`,
        required: true,
        options: () => onlineNodes.value,
        hint: t`Running containers are restarted.`,
      },
    ],
    request: (guest, values) => guest.node !== values.target && migrationRequest(guest, values),
  },
  {
    label: t`Tag`,
    privilege: "VM.Config.Options",
    fields: () => [{ ...TAGS, label: t`Tags to add`, required: true }],
    request: (guest, { tags }) =>
      put(configPath(guest), { tags: [...new Set(splitList([guest.tags, tags]))].join(";") }),
  },
  {
    ...power(
      t`Stop`,
      "stop",
      "running",
      t`The guests are powered off immediately. Data that they have not written to disk is lost.`,
    ),
    obstacle: () => false,
  },
  {
    label: t`Delete`,
    privilege: "VM.Allocate",
    warning: t`The guests are deleted with their disks and snapshots, and removed from HA. Only disks on a storage with a trash can be recovered. Backups are kept.`,
    fields: ({ length }) => [
      {
        name: "confirm",
        label: t`Enter the number of selected guests to confirm`,
        required: true,
        wide: true,
        validate: (value) =>
          Number(value) !== length && plural(length, msgid`# guest is selected.`, `# guests are selected.`),
      },
    ],
    obstacle: (guest) => locked(guest) || (guest.status !== "stopped" && t`Stop the guest first`),
    request: (guest) => del(guestPath(guest), { purge: 1 }),
  },
];

function Outcome({ result: { state, error, upid } }: { result: Result }) {
  const [tone, label] = BADGES[state];
  const badge = <Badge tone={tone}>{label}</Badge>;
  return (
    <>
      {upid ? (
        <button type="button" title={t`Show the task log`} onClick={() => showTask(upid)}>
          {badge}
        </button>
      ) : (
        badge
      )}{" "}
      {error && <Problem text={error} />}
    </>
  );
}

/** Says whether the server would refuse a removal. */
function Forecast({ request }: { request: ApiRequest }) {
  const { data } = useQuery(request.path, async () => (await refusalOf(request)) ?? "", { live: false });
  if (data === undefined) return <span aria-busy="true">{t`Checking…`}</span>;
  if (!data) return <>{t`Ready`}</>;
  return (
    <>
      <Badge tone="warning">{t`Will be refused`}</Badge> <Problem text={data} />
    </>
  );
}

function Progress({ results, total }: { results: Result[]; total: number }) {
  const ended = results.filter(({ state }) => state !== "running").length;
  return (
    <div class="toolbar" role="status">
      <progress class="grow" aria-label={t`Progress`} value={ended} max={total} />
      {t`${ended} of ${total}`}
    </div>
  );
}

/** Return a function that gives a guest's current state, or nothing once it was deleted, even if its ID is reused. */
function tracker(selected: Guest[]) {
  let known = new Set(selected.map(({ id }) => id));
  const current = computed(() => {
    const found = new Map(guests.value.flatMap((guest) => (known.has(guest.id) ? [[guest.id, guest] as const] : [])));
    known = new Set(found.keys());
    return found;
  });
  return ({ id }: Guest) => current.value.get(id);
}

function openBulk({ label, warning, fields, request, obstacle: ownObstacle = locked }: Operation, selected: Guest[]) {
  const title = c("an action and its guests").t`${label} ${plural(selected.length, msgid`# guest`, `# guests`)}`;
  const results = signal<Record<number, Result>>({});
  const report = ({ vmid }: Guest, result: Result) => {
    results.value = { ...results.value, [vmid]: result };
  };
  const current = tracker(selected);

  /** Return the request for a guest, the reason why it is skipped, or false if there is nothing to do. */
  function plan(chosen: Guest, values: Values): ApiRequest | string | false {
    const guest = current(chosen);
    return guest ? nodeOffline(guest.node) || ownObstacle(guest) || request(guest, values) : t`It no longer exists`;
  }
  const isDone = ({ vmid }: Guest) => results.value[vmid]?.state === "done";
  const remaining = (values: Values) =>
    selected.filter((guest) => !isDone(guest) && typeof plan(guest, values) === "object");

  async function run(guest: Guest, pending: ApiRequest) {
    let upid: string | undefined;
    try {
      report(guest, { state: "running" });
      const response = await send(pending);
      upid = isUpid(response) ? response : undefined;
      report(guest, { state: "running", upid });
      if (upid) await waitForTask(upid);
      report(guest, { state: "done", upid });
    } catch (error) {
      report(guest, { state: "failed", upid, error: errorText(error) });
    }
  }

  async function submit(values: Values) {
    results.value = Object.fromEntries(Object.entries(results.value).filter(([, { state }]) => state === "done"));
    // The inventory lags, and may still show the lock of the previous action.
    resources.value = await get<Resource[]>("/cluster/resources");
    // The workers share one iterator.
    const queue = remaining(values).values();
    async function work() {
      for (const guest of queue) {
        const pending = plan(guest, values);
        if (typeof pending === "object") await run(guest, pending);
      }
    }
    await Promise.all(Array.from({ length: PARALLEL }, work));
    const failed = selected.flatMap(({ vmid }) => (results.value[vmid]?.state === "failed" ? vmid : []));
    const ids = failed.join(", ");
    if (ids) throw new Error(plural(failed.length, msgid`# guest failed: ${ids}`, `# guests failed: ${ids}`));
    const skipped = selected.filter((guest) => !isDone(guest) && typeof plan(guest, values) === "string").length;
    toast(skipped ? t`${title}: ${skipped} skipped` : t`${title}: done`, skipped ? "warning" : "ok");
  }

  function renderResult(guest: Guest, values: Values) {
    if (results.value[guest.vmid]) return <Outcome result={results.value[guest.vmid]} />;
    const planned = plan(guest, values);
    if (!planned) return t`Nothing to do`;
    if (typeof planned === "string") return t`Skipped: ${planned}`;
    return planned.method === "DELETE" ? <Forecast request={planned} /> : t`Ready`;
  }

  return openForm({
    title,
    fields: fields?.(selected),
    submit,
    submitLabel: label,
    danger: Boolean(warning),
    intro: sentences(warning, t`Keep this browser tab open until all guests are done.`),
    cli: (values) =>
      remaining(values)
        .map((guest) => cliCommand(plan(guest, values) as ApiRequest))
        .join("\n"),
    preview: (values) => {
      const started = Object.values(results.value);
      const waiting = remaining(values).filter(({ vmid }) => !results.value[vmid]);
      return (
        <>
          {started.length > 0 && <Progress results={started} total={started.length + waiting.length} />}
          <Table
            query={{ data: selected }}
            columns={[
              { title: t`Guest`, value: guestLabel },
              { title: t`Result`, wrap: true, render: (guest) => renderResult(guest, values) },
            ]}
          />
        </>
      );
    },
  });
}

export function bulkActions(selected: Guest[]): Action[] {
  return OPERATIONS.map((operation) => {
    const denied = selected.find((guest) => !can(`/vms/${guest.vmid}`, operation.privilege));
    return {
      label: operation.label,
      danger: Boolean(operation.warning),
      disabled: denied
        ? t`Requires ${operation.privilege} on /vms/${denied.vmid}`
        : selected.every(({ node }) => nodeOffline(node)) && nodeOffline(selected[0].node),
      run: () => openBulk(operation, selected),
    };
  });
}
