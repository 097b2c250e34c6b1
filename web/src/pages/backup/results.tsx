import type { Row } from "@/api";
import { dateTime } from "@/lib/format";
import { t } from "@/lib/i18n";
import { stateLabel } from "@/lib/states";
import { Badge } from "@/ui";

type Results = Pick<Row<"/cluster/backup-info/guests">, "last-run" | "last-status" | "last-message" | "last-success">;

/** The last result of a job or guest. */
export function LastResult({ row }: { row: Results }) {
  const status = row["last-status"];
  if (!status) return <>{t`None`}</>;
  return (
    <>
      <Badge tone={status === "ok" ? "ok" : status === "warning" ? "warning" : "error"}>{stateLabel(status)}</Badge>{" "}
      {dateTime(row["last-run"] ?? 0)} {row["last-message"]}
    </>
  );
}

export const lastSuccess = (row: Results) => (row["last-success"] ? dateTime(row["last-success"]) : t`None`);
