import type { Row } from "@/api";
import { splitList } from "@/lib/format";
import { c, t } from "@/lib/i18n";
import { needs } from "@/state";
import { CrudTable, overwriteParams } from "@/ui";

export default function Groups() {
  return (
    <CrudTable<Row<"/access/groups">>
      title={t`Groups`}
      noun={c("item").t`group`}
      path="/access/groups"
      idKey="groupid"
      disabled={needs("/access/groups", "Group.Allocate")}
      columns={[
        { title: t`Name`, value: "groupid" },
        { title: t`Members`, value: (group) => splitList(group.users).join(", "), wrap: true },
        { title: t`Comment`, value: "comment", secondary: true, wrap: true },
      ]}
      fields={[
        { name: "groupid", label: t`Name`, required: true },
        { name: "comment", label: t`Comment` },
      ]}
      toUpdate={overwriteParams}
      referredAs="group"
      removal={(group) => t`The members of ${group.groupid} lose the permissions granted to the group.`}
    />
  );
}
