import { type Row, useApi } from "@/api";
import { dateTime } from "@/lib/format";
import { Badge, Table } from "@/ui";
import { LastResult, lastSuccess } from "./results";

type Covered = Row<"/cluster/backup-info/guests">;

/** The jobs, backup results and restore test results of all guests, or of one. */
export function Coverage({ vmid }: { vmid?: number }) {
  const { data, error } = useApi<Covered[]>("/cluster/backup-info/guests", { vmid });
  const rows = data?.filter((row) => !vmid || row.vmid === vmid).sort((a, b) => a.jobs.length - b.jobs.length);
  return (
    <Table<Covered>
      title="Coverage"
      query={{ data: rows, error }}
      rowKey={(row) => row.vmid}
      empty="There are no guests."
      columns={[
        ...(vmid ? [] : [{ title: "Guest", value: (row: Covered) => `${row.vmid} ${row.name ?? ""}` }]),
        {
          title: "Jobs",
          value: ({ jobs }) => jobs.join(),
          render: ({ jobs }) => jobs.join(", ") || <Badge tone="warning">No job</Badge>,
        },
        { title: "Last result", value: "last-status", wrap: true, render: (row) => <LastResult row={row} /> },
        { title: "Last success", value: "last-success", render: lastSuccess },
        {
          title: "Last successful restore test",
          value: "restored",
          wrap: true,
          render: (row) => (
            <>
              {row.restored ? dateTime(row.restored) : "Never"}{" "}
              {row.error && (
                <>
                  <Badge tone="error">Latest failed</Badge> {row.error}
                </>
              )}
            </>
          ),
        },
      ]}
    />
  );
}
