import { get, type Params, type Row, url, useApi } from "@/api";
import { c, t } from "@/lib/i18n";
import { needs } from "@/state";
import {
  CrudTable,
  type Field,
  guestOptions,
  isChecked,
  listOptions,
  nodeOptions,
  updateParams,
  type Values,
} from "@/ui";
import { Coverage } from "./Coverage";
import { type BackupOptions, backupFields, backupStorages, OPTIONS_PATH } from "./fields";
import { showIncludedVolumes } from "./IncludedVolumes";
import { LAST_SUCCESS, LastResult, NEXT_RUN } from "./results";
import { runNow } from "./runNow";
import { UpkeepJobs } from "./UpkeepJobs";

type Job = Row<"/cluster/backup"> & Params;

const fields = ({ schedule, backup }: BackupOptions, job?: Job): Field[] => [
  { name: "id", label: t`Name`, required: true, wide: true },
  ...backupFields([...schedule, ...backup], !job, {
    schedule: { default: "21:00", hint: undefined },
    storage: { required: true, options: () => backupStorages() },
    all: { default: job ? 0 : 1 },
    exclude: { type: "multiselect", options: guestOptions, when: ({ all }) => isChecked(all) },
    pool: { options: listOptions("/pools", "poolid"), when: ({ all }) => !isChecked(all) },
    vmid: { type: "multiselect", options: guestOptions, when: ({ all, pool }) => !isChecked(all) && !pool },
    node: { options: nodeOptions, placeholder: t`All` },
  }),
];

async function load({ id }: Job): Promise<Values> {
  const job = await get<Job>(url`/cluster/backup/${id}`);
  const values: Values = { ...job, all: job.exclude ? 1 : job.all };
  for (const [name, value] of Object.entries(job))
    if (value && typeof value === "object" && !Array.isArray(value))
      values[name] = Object.entries(value)
        .map((part) => part.join("="))
        .join();
  return values;
}

/** Also clear the selectors that the form has hidden, which would otherwise still select guests. */
const toUpdate = (values: Values, initial: Values) =>
  updateParams({ vmid: "", pool: "", exclude: "", ...values }, initial);

export default function Jobs() {
  const options = useApi<BackupOptions>(OPTIONS_PATH, {}, { live: false }).data;
  const disabled = needs("/", "Sys.Modify") || (options ? undefined : t`Loading`);
  return (
    <>
      <CrudTable<Job>
        title={t`Backup jobs`}
        noun={c("item").t`backup job`}
        path="/cluster/backup"
        idKey="id"
        switchKey="enabled"
        disabled={disabled}
        fields={(job) => (options ? fields(options, job) : [])}
        load={load}
        toUpdate={toUpdate}
        removal={({ id }) => t`${id} no longer runs. Its backups stay.`}
        actions={(job) => [
          {
            label: t`Run now`,
            disabled: disabled || job.problem,
            run: () => runNow("/cluster/backup", job.id, t`The job backs up its guests and prunes older backups.`),
          },
          { label: t`Show disks`, run: () => showIncludedVolumes(job.id) },
        ]}
        columns={[
          { title: t`Name`, value: "id" },
          { title: t`Schedule`, value: "schedule", secondary: true },
          { title: t`Storage`, value: (job) => job.storage ?? "local", secondary: true },
          { title: t`Guests`, value: (job) => job.guests.length, secondary: true },
          { title: t`Last result`, value: "last-status", wrap: true, render: (row) => <LastResult row={row} /> },
          LAST_SUCCESS,
          NEXT_RUN,
        ]}
      />
      <UpkeepJobs options={options} disabled={disabled} />
      <Coverage />
    </>
  );
}
