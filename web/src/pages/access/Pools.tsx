import { type Row, useApi } from "@/api";
import { c, t } from "@/lib/i18n";
import { QUOTA_RESOURCES } from "@/pages/guest/QuotaLeft";
import { link, needs } from "@/state";
import { Badge, CrudTable, overwriteParams } from "@/ui";

function QuotaUse({ quota }: { quota?: Row<"/cluster/quotas"> }) {
  return QUOTA_RESOURCES.map(({ name, label, format }) => {
    const limit = quota?.limits[name];
    if (!quota || limit === undefined) return null;
    const used = quota.used[name];
    return (
      <Badge key={name} tone={used > limit ? "error" : used >= 0.9 * limit ? "warning" : "neutral"}>
        {t`${label}: ${format(used)} of ${format(limit)}`}
      </Badge>
    );
  });
}

export default function Pools() {
  const { data: quotas } = useApi<Row<"/cluster/quotas">[]>("/cluster/quotas");
  return (
    <CrudTable<Row<"/pools">>
      title={t`Pools`}
      noun={c("item").t`pool`}
      path="/pools"
      idKey="poolid"
      disabled={needs("/pool", "Pool.Allocate")}
      toUpdate={overwriteParams}
      fields={[
        { name: "poolid", label: t`Name`, required: true },
        { name: "comment", label: t`Comment` },
      ]}
      referredAs="pool"
      removal={({ poolid }) => t`The permissions granted on ${poolid} are removed. The pool must be empty.`}
      columns={[
        {
          title: t`Pool`,
          value: "poolid",
          render: ({ poolid }) => <a href={link("pool", poolid, "members")}>{poolid}</a>,
        },
        {
          title: t`Quota`,
          wrap: true,
          render: ({ poolid }) => (
            <span class="inline">
              <QuotaUse quota={quotas?.find((quota) => quota.poolid === poolid)} />
            </span>
          ),
        },
        { title: t`Comment`, value: "comment", wrap: true },
      ]}
    />
  );
}
