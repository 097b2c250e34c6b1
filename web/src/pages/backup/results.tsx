import type { Row } from "@/api";
import { t } from "@/lib/i18n";
import { stateLabel } from "@/lib/states";
import { Badge, type Column, Time } from "@/ui";

type Results = Pick<Row<"/cluster/backup-info/guests">, "last-run" | "last-status" | "last-message" | "last-success">;

/** The last result of a job or guest. */
export function LastResult({ row }: { row: Results }) {
  const status = row["last-status"];
  if (!status) return <>{t`None`}</>;
  return (
    <>
      <Badge tone={status === "ok" ? "ok" : status === "warning" ? "warning" : "error"}>{stateLabel(status)}</Badge>{" "}
      <Time at={row["last-run"]} /> {row["last-message"]}
    </>
  );
}

export const LAST_SUCCESS: Column<Results> = { title: t`Last success`, value: "last-success", time: t`None` };

export const NEXT_RUN: Column<{ problem?: string; "next-run"?: number | null }> = {
  title: t`Next run`,
  value: "next-run",
  time: true,
  wrap: true,
  render: (job) =>
    job.problem ? <span class="field-error">{job.problem}</span> : <Time at={job["next-run"]} none={t`Never`} />,
};
