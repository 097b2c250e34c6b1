import type { Row } from "@/api";
import { splitList } from "@/lib/format";
import { needs } from "@/state";
import { CrudTable, overwriteParams } from "@/ui";

export default function Groups() {
  return (
    <CrudTable<Row<"/access/groups">>
      title="Groups"
      noun="group"
      path="/access/groups"
      idKey="groupid"
      disabled={needs("/access/groups", "Group.Allocate")}
      columns={[
        { title: "Name", value: "groupid" },
        { title: "Members", value: (group) => splitList(group.users).join(", "), wrap: true },
        { title: "Comment", value: "comment", secondary: true, wrap: true },
      ]}
      fields={[
        { name: "groupid", label: "Name", required: true },
        { name: "comment", label: "Comment" },
      ]}
      toUpdate={overwriteParams}
      referredAs="group"
      removal={(group) => `The members of ${group.groupid} lose the permissions granted to the group.`}
    />
  );
}
