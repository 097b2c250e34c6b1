import type { Row } from "@/api";
import { link, needs } from "@/state";
import { CrudTable, overwriteParams } from "@/ui";

export default function Pools() {
  return (
    <CrudTable<Row<"/pools">>
      title="Pools"
      noun="pool"
      path="/pools"
      idKey="poolid"
      disabled={needs("/pool", "Pool.Allocate")}
      toUpdate={overwriteParams}
      fields={[
        { name: "poolid", label: "Name", required: true },
        { name: "comment", label: "Comment" },
      ]}
      referredAs="pool"
      removal={({ poolid }) => `The permissions granted on ${poolid} are removed. The pool must be empty.`}
      columns={[
        {
          title: "Pool",
          value: "poolid",
          render: ({ poolid }) => <a href={link("pool", poolid, "members")}>{poolid}</a>,
        },
        { title: "Comment", value: "comment", wrap: true },
      ]}
    />
  );
}
