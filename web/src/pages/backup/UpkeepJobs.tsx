/** The jobs that verify stored backups and copy them to a second repository. */

import type { Params, Row } from "@/api";
import { c, t, verbatim } from "@/lib/i18n";
import { CrudTable, type Field, guestOptions, nodeOptions, optionFields } from "@/ui";
import { type BackupOptions, backupStorages } from "./fields";
import { LAST_SUCCESS, LastResult, NEXT_RUN } from "./results";
import { runNow } from "./runNow";

type Job = Row<"/cluster/jobs/copy"> & Params;
type Kind = "verify" | "copy";

const TEXTS = {
  verify: {
    title: t`Verification jobs`,
    noun: c("item").t`verification job`,
    schedule: verbatim("sat 06:00"),
    effect: t`The job reads and checks the backups that are due.`,
  },
  copy: {
    title: t`Copy jobs`,
    noun: c("item").t`copy job`,
    schedule: "05:00",
    effect: t`The job copies new backups and prunes the target.`,
  },
};

const fields = (options: BackupOptions, kind: Kind): Field[] => [
  { name: "id", label: t`Name`, required: true, wide: true },
  ...optionFields([...options[kind], ...options.schedule], {
    schedule: { default: TEXTS[kind].schedule, hint: undefined },
    storage: { options: () => backupStorages(kind === "copy" ? "restic" : undefined) },
    target: { options: () => backupStorages("restic") },
    vmid: { type: "multiselect", options: guestOptions, hint: t`Default: all.` },
    node: { options: nodeOptions, placeholder: t`Automatic` },
  }),
];

export function UpkeepJobs({ options, disabled }: { options?: BackupOptions; disabled?: string }) {
  const table = (kind: Kind) => (
    <CrudTable<Job>
      title={TEXTS[kind].title}
      noun={TEXTS[kind].noun}
      path={`/cluster/jobs/${kind}`}
      idKey="id"
      switchKey="enabled"
      disabled={disabled}
      fields={() => (options ? fields(options, kind) : [])}
      removal={({ id }) => t`${id} no longer runs. No backup is removed.`}
      actions={(job) => [
        {
          label: t`Run now`,
          disabled: disabled || job.problem,
          run: () => runNow(`/cluster/jobs/${kind}`, job.id, TEXTS[kind].effect),
        },
      ]}
      columns={[
        { title: t`Name`, value: "id" },
        { title: t`Schedule`, value: "schedule", secondary: true },
        { title: t`Storage`, value: (job) => (job.target ? t`${job.storage} to ${job.target}` : job.storage) },
        { title: t`Last result`, value: "last-status", wrap: true, render: (row) => <LastResult row={row} /> },
        { ...LAST_SUCCESS, secondary: true },
        NEXT_RUN,
      ]}
    />
  );
  return (
    <>
      {table("verify")}
      {backupStorages("restic").length > 0 && table("copy")}
    </>
  );
}
