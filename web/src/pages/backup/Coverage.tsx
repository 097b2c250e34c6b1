import { type Row, useApi } from "@/api";
import { dateTime } from "@/lib/format";
import { t } from "@/lib/i18n";
import { Badge, Table } from "@/ui";
import { LastResult, lastSuccess } from "./results";

type Covered = Row<"/cluster/backup-info/guests">;

/** The jobs, backup results and restore test results of all guests, or of one. */
export function Coverage({ vmid }: { vmid?: number }) {
  const { data, error } = useApi<Covered[]>("/cluster/backup-info/guests", { vmid });
  const rows = data?.filter((row) => !vmid || row.vmid === vmid).sort((a, b) => a.jobs.length - b.jobs.length);
  return (
    <Table<Covered>
      title={t`Coverage`}
      query={{ data: rows, error }}
      rowKey={(row) => row.vmid}
      empty={t`There are no guests.`}
      columns={[
        ...(vmid ? [] : [{ title: t`Guest`, value: (row: Covered) => `${row.vmid} ${row.name ?? ""}` }]),
        {
          title: t`Jobs`,
          value: ({ jobs }) => jobs.join(),
          render: ({ jobs }) => jobs.join(", ") || <Badge tone="warning">{t`No job`}</Badge>,
        },
        { title: t`Last result`, value: "last-status", wrap: true, render: (row) => <LastResult row={row} /> },
        { title: t`Last success`, value: "last-success", render: lastSuccess },
        {
          title: t`Last successful restore test`,
          value: "restored",
          wrap: true,
          render: (row) => (
            <>
              {row.restored ? dateTime(row.restored) : t`Never`}{" "}
              {row.error && (
                <>
                  <Badge tone="error">{t`Latest failed`}</Badge> {row.error}
                </>
              )}
            </>
          ),
        },
      ]}
    />
  );
}
