import { get, type Params, post, type Row, url } from "@/api";
import { dateTime, splitList } from "@/lib/format";
import { guests, needs, onlineNodes, storages } from "@/state";
import {
  CrudTable,
  type Field,
  guestOptions,
  isChecked,
  labelled,
  listOptions,
  nodeOptions,
  runRequest,
  toast,
  type Values,
} from "@/ui";
import { Coverage } from "./Coverage";
import { backupFields, RETENTION } from "./fields";
import { LastResult, lastSuccess } from "./results";

type Job = Row<"/cluster/backup"> & Params;
const JOB_ONLY =
  /^(id|type|digest|guests|next-run|last-.*|problem|schedule|enabled|repeat-missed|comment|node|vmid|pool|all|exclude)$/;

const targets = () => [
  ...new Set(
    storages.value.filter(({ content }) => splitList(content).includes("backup")).map(({ storage }) => storage),
  ),
];

const fields = (job?: Job): Field[] => [
  { name: "id", label: "Name", required: true },
  {
    name: "schedule",
    label: "Schedule",
    type: "text",
    required: true,
    default: "21:00",
    options: ["hourly", "21:00", "mon..fri 2:30", "sun 1:00", "monthly"],
  },
  { name: "storage", label: "Storage", required: true, options: targets },
  { name: "all", label: "All guests", type: "checkbox", default: job ? 0 : 1 },
  { name: "exclude", label: "Except", type: "multiselect", options: guestOptions, when: ({ all }) => isChecked(all) },
  { name: "pool", label: "Pool", options: listOptions("/pools", "poolid"), when: ({ all }) => !isChecked(all) },
  {
    name: "vmid",
    label: "Guests",
    type: "multiselect",
    options: guestOptions,
    when: ({ all, pool }) => !isChecked(all) && !pool,
  },
  ...backupFields(!job),
  RETENTION,
  { name: "enabled", label: "Enabled", type: "checkbox", default: 1 },
  { name: "repeat-missed", label: "Catch up on missed runs", type: "checkbox" },
  { name: "cluster-config", label: "Include the cluster configuration", type: "checkbox" },
  {
    name: "restore-test",
    label: "Test each backup by restoring it",
    type: "checkbox",
    hint: "VMs need the guest agent.",
  },
  { name: "restore-test-command", label: "Test command", when: (values) => isChecked(values["restore-test"]) },
  { name: "node", label: "Node", options: nodeOptions, placeholder: "All", advanced: true },
  {
    name: "mailnotification",
    label: "Notify",
    options: labelled({ always: "Always", failure: "On failure" }),
    advanced: true,
  },
  { name: "comment", label: "Comment", advanced: true },
];

async function load({ id }: Job): Promise<Values> {
  const job = await get<Job>(url`/cluster/backup/${id}`);
  const rules = job["prune-backups"];
  const retention =
    rules && typeof rules === "object"
      ? Object.entries(rules)
          .map((rule) => rule.join("="))
          .join()
      : rules;
  return { ...job, all: job.exclude ? 1 : job.all, "prune-backups": retention };
}

async function runNow(job: Job) {
  const options = Object.fromEntries(Object.entries(await load(job)).filter(([name]) => !JOB_ONLY.test(name)));
  const owners = new Set<unknown>(guests.value.filter(({ vmid }) => job.guests.includes(vmid)).map(({ node }) => node));
  if (!owners.size && job["cluster-config"]) owners.add(job.node ?? onlineNodes.value[0]);
  if (!owners.size) toast("The job selects no guests.");
  await Promise.all(
    [...owners].map((node) => runRequest(post(url`/nodes/${node}/vzdump`, { ...options, vmid: job.guests.join() }))),
  );
}

export default function Jobs() {
  const disabled = needs("/", "Sys.Modify");
  return (
    <>
      <CrudTable<Job>
        title="Backup jobs"
        noun="backup job"
        path="/cluster/backup"
        idKey="id"
        disabled={disabled}
        fields={fields}
        load={load}
        removal={({ id }) => `${id} no longer runs. Its backups stay.`}
        actions={(job) => [{ label: "Run now", disabled: disabled || job.problem, run: () => runNow(job) }]}
        columns={[
          { title: "Name", value: "id" },
          { title: "Schedule", value: "schedule", secondary: true },
          { title: "Storage", value: (job) => job.storage ?? "local", secondary: true },
          { title: "Guests", value: (job) => job.guests.length, secondary: true },
          { title: "Last result", value: "last-status", wrap: true, render: (row) => <LastResult row={row} /> },
          { title: "Last success", value: "last-success", render: lastSuccess },
          {
            title: "Next run",
            wrap: true,
            value: (job) => job.problem ?? (job["next-run"] ? dateTime(job["next-run"]) : "Never"),
          },
        ]}
      />
      <Coverage />
    </>
  );
}
