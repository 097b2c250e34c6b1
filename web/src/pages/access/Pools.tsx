import type { Row } from "@/api";
import { c, t } from "@/lib/i18n";
import { link, needs } from "@/state";
import { CrudTable, overwriteParams } from "@/ui";

export default function Pools() {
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
        { title: t`Comment`, value: "comment", wrap: true },
      ]}
    />
  );
}
