import { type Row, useApi } from "@/api";
import { t } from "@/lib/i18n";
import { Badge, Table, Time } from "@/ui";
import { LAST_SUCCESS, LastResult } from "./results";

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
        LAST_SUCCESS,
        {
          title: t`Last successful restore test`,
          value: "restored",
          wrap: true,
          render: (row) => (
            <>
              <Time at={row.restored} none={t`Never`} />{" "}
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
