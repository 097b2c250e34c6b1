import { get, type Row, url, useQuery } from "@/api";
import { dateTime } from "@/lib/format";
import { t } from "@/lib/i18n";
import { nodes } from "@/state";
import { Badge, Facts, Notice, showDialog, Table } from "@/ui";

type AuditRecord = Row<"/nodes/{node}/audit">;

const LIMIT = 500;

const operation = (record: AuditRecord) => record.method.split("/").at(-1) ?? "";
const request = (record: AuditRecord) => Object.entries(record.what).map(([name, value]) => `${name}=${value}`);

async function load() {
  const all = nodes.value;
  const lists = await Promise.all(
    all.map(({ node, status }) =>
      status === "online"
        ? get<AuditRecord[]>(url`/nodes/${node}/audit`, { latest: 1, limit: LIMIT }).catch(() => undefined)
        : undefined,
    ),
  );
  return {
    records: lists.flatMap((list) => list ?? []).sort((a, b) => b.time_ms - a.time_ms),
    missing: all.filter((_, index) => !lists[index]).map(({ node }) => node),
  };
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
        [t`Result`]: record.result,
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
          { title: t`Time`, value: (record) => dateTime(record.time_ms / 1000), secondary: true },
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
            value: "result",
            render: ({ result }) => <Badge tone={result === "OK" ? "ok" : "error"}>{result}</Badge>,
          },
          { title: t`Request`, value: (record) => request(record).join(" "), secondary: true },
        ]}
      />
    </>
  );
}
