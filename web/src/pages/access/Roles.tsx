import { get, type Row } from "@/api";
import { splitList } from "@/lib/format";
import { c, t } from "@/lib/i18n";
import { needs } from "@/state";
import { CrudTable } from "@/ui";

const allPrivileges = async () => Object.keys(await get<object>("/access/roles/Administrator")).sort();

export default function Roles() {
  return (
    <CrudTable<Row<"/access/roles">>
      title={t`Roles`}
      noun={c("item").t`role`}
      path="/access/roles"
      idKey="roleid"
      disabled={needs("/access", "Sys.Modify")}
      locked={(role) => role.special === 1 && t`Built-in roles cannot be changed`}
      load={async (role) => role}
      toUpdate={({ privs = "" }) => ({ privs })}
      fields={[
        { name: "roleid", label: t`Name`, required: true },
        { name: "privs", label: t`Privileges`, type: "multiselect", options: allPrivileges },
      ]}
      removal={({ roleid }) => t`Users, groups and tokens lose the privileges that they have through ${roleid}.`}
      columns={[
        { title: t`Role`, value: "roleid" },
        {
          title: t`Privileges`,
          value: "privs",
          render: (role) => <small>{splitList(role.privs).join(", ")}</small>,
          wrap: true,
          secondary: true,
        },
      ]}
    />
  );
}
