import { type Guest, get, post, type Result, type Row, url, useApi } from "@/api";
import { dateTime, duration } from "@/lib/format";
import { needs } from "@/state";
import { CrudTable, type Field, guestOptions, labelled, nodeOptions, runRequest, Status, showDialog } from "@/ui";

type Job = Row<"/cluster/replication">;
const PATH = "/cluster/replication";

const fields = (guest?: Guest): Field[] => [
  ...(guest ? [] : [{ name: "guest", label: "Guest", required: true, createOnly: true, options: guestOptions }]),
  {
    name: "target",
    label: "Target node",
    required: true,
    createOnly: true,
    options: () => nodeOptions().filter((node) => node !== guest?.node),
  },
  {
    name: "schedule",
    label: "Schedule",
    type: "schedule",
    default: "*/15",
    options: labelled({
      "*/5": "Every 5 minutes",
      "*/15": "Every 15 minutes",
      hourly: "Hourly",
      "22:00": "Daily at 22:00",
    }),
    hint: "A failover loses the changes since the last run.",
  },
  { name: "rate", label: "Rate limit (MB/s)", type: "number", decimal: true, min: 1 },
  { name: "disable", label: "Disabled", type: "checkbox" },
  { name: "comment", label: "Comment", advanced: true },
];

async function showLog({ id, source }: Job) {
  const lines = await get<Result<"/nodes/{node}/replication/{id}/log">>(url`/nodes/${source}/replication/${id}/log`);
  showDialog(`Last run of ${id}`, <pre class="log">{lines.map(({ t }) => t).join("\n") || "No run yet."}</pre>, true);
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
      title="Replication jobs"
      noun="replication job"
      path={PATH}
      params={params}
      idKey="id"
      disabled={guest && needs(`/vms/${guest.vmid}`, "VM.Replicate")}
      locked={(job) => mayChange(job) || (job.remove_job && "The job is being removed.")}
      fields={fields(guest)}
      toCreate={({ guest: vmid = guest?.vmid, ...values }) => ({ ...values, id: freeId(vmid), type: "local" })}
      removal={({ guest, target }) => `The replica of guest ${guest} on ${target} is deleted.`}
      actions={(job) => [
        {
          label: "Run now",
          disabled: mayChange(job) || job.problem,
          run: () => runRequest(post(url`/nodes/${job.source}/replication/${job.id}/schedule_now`)),
        },
        { label: "Log", run: () => showLog(job) },
      ]}
      columns={[
        { title: "Job", value: "id" },
        { title: "Nodes", value: (job) => `${job.source ?? "?"} → ${job.target}` },
        { title: "Schedule", value: "schedule", secondary: true },
        { title: "State", value: "state", render: (job) => <Status value={job.state} /> },
        {
          title: "Replica age",
          value: (job) => (job.last_sync ? duration(Math.max(0, Date.now() / 1000 - job.last_sync)) : "No replica"),
        },
        { title: "Next run", value: (job) => dateTime(job.next_sync), secondary: true },
        { title: "Error", value: "error", wrap: true, secondary: true },
      ]}
    />
  );
}
