import { post, type Row, url } from "@/api";
import { splitList } from "@/lib/format";
import { c, t } from "@/lib/i18n";
import { can, needs } from "@/state";
import { CrudTable, type Field, labelled, openForm, updateParams } from "@/ui";
import { needsToSync, REMOVALS, RealmSyncJobs, SCOPES } from "./RealmSyncJobs";

const ADDABLE = { ldap: "LDAP", ad: t`Active Directory`, openid: t`OpenID Connect` };
const TYPES: Record<string, string> = { ...ADDABLE, pam: t`Linux PAM`, pve: t`Built-in` };

const only = (types: string[], fields: Field[]): Field[] =>
  fields.map((field) => ({ ...field, when: ({ type }) => types.includes(String(type)) }));

const FIELDS: Field[] = [
  { name: "realm", label: t`Name`, required: true },
  { name: "type", label: t`Type`, required: true, createOnly: true, options: labelled(ADDABLE) },
  ...only(["ad"], [{ name: "domain", label: t`Domain`, required: true }]),
  ...only(
    ["ldap"],
    [
      { name: "base_dn", label: t`Base DN`, required: true },
      { name: "user_attr", label: t`User attribute`, required: true, default: "uid" },
    ],
  ),
  ...only(
    ["ldap", "ad"],
    [
      { name: "server1", label: t`Server`, required: true },
      { name: "server2", label: t`Fallback server` },
      {
        name: "mode",
        label: t`Connection`,
        options: labelled({ ldaps: "LDAPS", "ldap+starttls": "STARTTLS", ldap: t`Unencrypted` }),
      },
      { name: "port", label: t`Port`, type: "number" },
      { name: "bind_dn", label: t`Bind DN` },
      { name: "password", label: t`Bind password`, type: "password" },
      { name: "verify", label: t`Verify the certificate`, options: labelled({ 1: t`Yes`, 0: t`No` }) },
      { name: "capath", label: t`CA file`, advanced: true },
      { name: "filter", label: t`User filter`, advanced: true },
      { name: "group_dn", label: t`Group DN`, advanced: true },
      { name: "group_filter", label: t`Group filter`, advanced: true },
    ],
  ),
  ...only(
    ["openid"],
    [
      {
        name: "issuer-url",
        label: t`Issuer URL`,
        required: true,
        wide: true,
        hint: t`Register ${location.origin} as a redirect URL with the provider.`,
      },
      { name: "client-id", label: t`Client ID`, required: true },
      { name: "client-key", label: t`Client secret`, type: "password" },
      { name: "username-claim", label: t`User name claim`, createOnly: true },
      { name: "groups-claim", label: t`Groups claim` },
      { name: "capath", label: t`CA file`, advanced: true },
      { name: "scopes", label: t`Scopes`, advanced: true },
      { name: "autocreate", label: t`Create users at their first login`, type: "checkbox" },
    ],
  ),
  ...only(Object.keys(ADDABLE), [
    { name: "check-connection", label: t`Test the connection before saving`, type: "checkbox", default: 1 },
  ]),
  { name: "comment", label: t`Comment` },
  { name: "default", label: t`Preselect on the login page`, type: "checkbox" },
];

function synchronize(realm: string) {
  return openForm({
    title: t`Synchronize ${realm}`,
    submitLabel: t`Synchronize`,
    fields: [
      {
        name: "scope",
        label: t`Scope`,
        required: true,
        options: labelled(SCOPES),
      },
      {
        name: "remove",
        label: t`Delete what is no longer in the directory`,
        type: "multiselect",
        options: labelled(REMOVALS),
      },
      { name: "dry-run", label: t`Only list the changes in the task log`, type: "checkbox" },
    ],
    request: ({ remove, ...values }) =>
      post(url`/access/domains/${realm}/sync`, { ...values, "remove-vanished": splitList(remove).join(";") || "none" }),
  });
}

export default function Realms() {
  return (
    <>
      <CrudTable<Row<"/access/domains">>
        title={t`Realms`}
        noun={c("item").t`realm`}
        path="/access/domains"
        idKey="realm"
        disabled={needs("/access/realm", "Realm.Allocate")}
        fields={FIELDS}
        toUpdate={({ "check-connection": check, ...values }, initial) => ({
          ...updateParams(values, initial),
          "check-connection": check,
        })}
        referredAs="realm"
        removal={({ realm }) =>
          t`Users of ${realm} can no longer log in, and any sync jobs for it fail until they are removed.`
        }
        actions={({ realm, type }) =>
          ["ldap", "ad"].includes(type)
            ? [{ label: t`Synchronize`, disabled: needsToSync(realm), run: () => synchronize(realm) }]
            : []
        }
        columns={[
          { title: t`Realm`, value: "realm" },
          { title: t`Type`, value: ({ type }) => TYPES[type] },
          { title: t`Comment`, value: "comment", secondary: true, wrap: true },
        ]}
      />
      {can("/", "Sys.Audit") && <RealmSyncJobs />}
    </>
  );
}
