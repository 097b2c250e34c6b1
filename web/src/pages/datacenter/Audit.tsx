import { get, type Row, url, useQuery } from "@/api";
import { dateTime } from "@/lib/format";
import { t } from "@/lib/i18n";
import { nodes } from "@/state";
import { Badge, Facts, Notice, showDialog, showTask, Table, type Tone } from "@/ui";

type AuditRecord = Row<"/nodes/{node}/audit">;

const LIMIT = 500;

const operation = (record: AuditRecord) => record.method.split("/").at(-1) ?? "";
const request = (record: AuditRecord) =>
  Object.entries(record.what)
    .filter(([, value]) => value !== record.task)
    .map(([name, value]) => `${name}=${value}`);

async function load() {
  const all = nodes.value;
  const lists = await Promise.all(
    all.map(({ node, status }) =>
      status === "online"
        ? get<AuditRecord[]>(url`/nodes/${node}/audit`, { latest: 1, limit: LIMIT }).catch(() => undefined)
        : undefined,
    ),
  );
  const records = lists.flatMap((list) => list ?? []).sort((a, b) => b.time_ms - a.time_ms);
  // Only the node that ran a task knows its outcome.
  const outcomes = new Map(records.filter((one) => one.task_status).map((one) => [one.task, one.task_status]));
  return {
    records: records.map((record) => ({ ...record, task_status: outcomes.get(record.task) ?? "" })),
    missing: all.filter((_, index) => !lists[index]).map(({ node }) => node),
  };
}

/** Return the result of the request, or of the task that it started. */
function outcome({ result, task, task_status: status }: AuditRecord): { label: string; tone: Tone } {
  if (!task) return { label: result, tone: result === "OK" ? "ok" : "error" };
  if (!status) return { label: t`Started`, tone: "neutral" };
  if (status === "running") return { label: t`Running`, tone: "info" };
  if (status.startsWith("WARNINGS")) return { label: t`Warnings`, tone: "warning" };
  return status === "OK" ? { label: status, tone: "ok" } : { label: t`Failed`, tone: "error" };
}

function showRecord(record: AuditRecord) {
  showDialog(
    operation(record),
    <Facts
      items={{
        [t`Time`]: dateTime(record.time_ms / 1000),
        [t`User`]: record.author,
        [t`Address`]: record.client,
        [t`Node`]: record.node,
        [t`Forwarded by`]: record.via,
        [t`Result`]: record.task ? t`Started` : record.result,
        [t`Task`]: record.task && (
          <button type="button" class="link" onClick={() => showTask(record.task)}>
            {record.task_status || t`Show the log`}
          </button>
        ),
        [t`Request`]: <code>{request(record).join("\n")}</code>,
      }}
    />,
  );
}

export default function Audit() {
  const { data } = useQuery("audit", load, { live: false, pollMs: 30_000 });
  return (
    <>
      {data && data.missing.length > 0 && (
        <Notice tone="warning">{t`Cannot load the records of ${data.missing.join(", ")}.`}</Notice>
      )}
      <Table
        title={t`Audit log (latest ${LIMIT} records of each node)`}
        query={{ data: data?.records }}
        columns={[
          { title: t`Time`, value: (record) => record.time_ms / 1000, time: true, secondary: true },
          {
            title: t`User`,
            value: (record) => (/^(front|stranger)\//.test(record.author) ? t`Not logged in` : record.author),
          },
          {
            title: t`Operation`,
            value: operation,
            render: (record) => (
              <button type="button" class="link" onClick={() => showRecord(record)}>
                {operation(record)}
              </button>
            ),
          },
          {
            title: t`Result`,
            value: (record) => outcome(record).label,
            render: (record) => <Badge tone={outcome(record).tone}>{outcome(record).label}</Badge>,
          },
          { title: t`Request`, value: (record) => request(record).join(" "), secondary: true },
        ]}
      />
    </>
  );
}
