import { type Guest, get, post, type Result, type Row, url, useApi } from "@/api";
import { duration } from "@/lib/format";
import { c, t } from "@/lib/i18n";
import { needs } from "@/state";
import {
  CrudTable,
  type Field,
  guestOptions,
  labelled,
  nodeOptions,
  Preformatted,
  runRequest,
  Status,
  showDialog,
} from "@/ui";

type Job = Row<"/cluster/replication">;
const PATH = "/cluster/replication";

const fields = (guest?: Guest): Field[] => [
  ...(guest ? [] : [{ name: "guest", label: t`Guest`, required: true, createOnly: true, options: guestOptions }]),
  {
    name: "target",
    label: t`Target node`,
    required: true,
    createOnly: true,
    options: () => nodeOptions().filter((node) => node !== guest?.node),
  },
  {
    name: "schedule",
    label: t`Schedule`,
    type: "schedule",
    default: "*/15",
    options: labelled({
      "*/5": t`Every 5 minutes`,
      "*/15": t`Every 15 minutes`,
      hourly: t`Hourly`,
      "22:00": t`Daily at 22:00`,
    }),
    hint: t`A failover loses the changes since the last run.`,
  },
  { name: "rate", label: t`Rate limit (MB/s)`, type: "number", decimal: true, min: 1 },
  { name: "disable", label: t`Disabled`, type: "checkbox" },
  { name: "comment", label: t`Comment`, advanced: true },
];

async function showLog({ id, source }: Job) {
  const lines = await get<Result<"/nodes/{node}/replication/{id}/log">>(url`/nodes/${source}/replication/${id}/log`);
  showDialog(
    t`Last run of ${id}`,
    <Preformatted>{lines.map(({ t }) => t).join("\n") || t`No run yet.`}</Preformatted>,
    true,
  );
}

const mayChange = (job: Job) => needs(`/vms/${job.guest}`, "VM.Replicate");

export default function Replication({ guest }: { guest?: Guest }) {
  const params = { status: 1, guest: guest?.vmid };
  const jobs = useApi<Job[]>(PATH).data ?? [];

  function freeId(vmid: unknown) {
    const numbers = jobs.filter((job) => job.guest === Number(vmid)).map((job) => job.jobnum);
    return `${vmid}-${Math.max(-1, ...numbers) + 1}`;
  }

  return (
    <CrudTable<Job>
      title={t`Replication jobs`}
      noun={c("item").t`replication job`}
      path={PATH}
      params={params}
      idKey="id"
      switchKey="disable"
      disabled={guest && needs(`/vms/${guest.vmid}`, "VM.Replicate")}
      locked={(job) => mayChange(job) || (job.remove_job && t`The job is being removed.`)}
      fields={fields(guest)}
      toCreate={({ guest: vmid = guest?.vmid, ...values }) => ({ ...values, id: freeId(vmid), type: "local" })}
      removal={({ guest, target }) => t`The replica of guest ${guest} on ${target} is deleted.`}
      actions={(job) => [
        {
          label: t`Run now`,
          disabled: mayChange(job) || job.problem,
          run: () => runRequest(post(url`/nodes/${job.source}/replication/${job.id}/schedule_now`)),
        },
        { label: t`Log`, run: () => showLog(job) },
      ]}
      columns={[
        { title: t`Job`, value: "id" },
        { title: t`Nodes`, value: (job) => `${job.source ?? "?"} → ${job.target}` },
        { title: t`Schedule`, value: "schedule", secondary: true },
        { title: t`State`, value: "state", render: (job) => <Status value={job.state} /> },
        {
          title: t`Replica age`,
          value: (job) => (job.last_sync ? duration(Math.max(0, Date.now() / 1000 - job.last_sync)) : t`No replica`),
        },
        { title: t`Next run`, value: "next_sync", time: true, secondary: true },
        { title: t`Error`, value: "error", wrap: true, secondary: true },
      ]}
    />
  );
}
