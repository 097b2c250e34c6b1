import { post, type Row, url } from "@/api";
import { splitList } from "@/lib/format";
import { can, needs } from "@/state";
import { CrudTable, type Field, labelled, openForm } from "@/ui";
import { needsToSync, REMOVALS, RealmSyncJobs, SCOPES } from "./RealmSyncJobs";

const ADDABLE = { ldap: "LDAP", ad: "Active Directory", openid: "OpenID Connect" };
const TYPES: Record<string, string> = { ...ADDABLE, pam: "Linux PAM", pve: "Built-in" };

const only = (types: string[], fields: Field[]): Field[] =>
  fields.map((field) => ({ ...field, when: ({ type }) => types.includes(String(type)) }));

const FIELDS: Field[] = [
  { name: "realm", label: "Name", required: true },
  { name: "type", label: "Type", required: true, createOnly: true, options: labelled(ADDABLE) },
  ...only(["ad"], [{ name: "domain", label: "Domain", required: true }]),
  ...only(
    ["ldap"],
    [
      { name: "base_dn", label: "Base DN", required: true },
      { name: "user_attr", label: "User attribute", required: true, default: "uid" },
    ],
  ),
  ...only(
    ["ldap", "ad"],
    [
      { name: "server1", label: "Server", required: true },
      { name: "server2", label: "Fallback server" },
      {
        name: "mode",
        label: "Connection",
        options: labelled({ ldaps: "LDAPS", "ldap+starttls": "STARTTLS", ldap: "Unencrypted" }),
      },
      { name: "port", label: "Port", type: "number" },
      { name: "bind_dn", label: "Bind DN" },
      { name: "password", label: "Bind password", type: "password" },
      { name: "verify", label: "Verify the certificate", options: labelled({ 1: "Yes", 0: "No" }) },
      { name: "capath", label: "CA file", advanced: true },
      { name: "filter", label: "User filter", advanced: true },
      { name: "group_dn", label: "Group DN", advanced: true },
      { name: "group_filter", label: "Group filter", advanced: true },
    ],
  ),
  ...only(
    ["openid"],
    [
      {
        name: "issuer-url",
        label: "Issuer URL",
        required: true,
        wide: true,
        hint: `Register ${location.origin} as a redirect URL with the provider.`,
      },
      { name: "client-id", label: "Client ID", required: true },
      { name: "client-key", label: "Client secret", type: "password" },
      { name: "username-claim", label: "User name claim", createOnly: true },
      { name: "groups-claim", label: "Groups claim" },
      { name: "capath", label: "CA file", advanced: true },
      { name: "scopes", label: "Scopes", advanced: true },
      { name: "autocreate", label: "Create users at their first login", type: "checkbox" },
    ],
  ),
  { name: "comment", label: "Comment" },
  { name: "default", label: "Preselect on the login page", type: "checkbox" },
];

function synchronize(realm: string) {
  return openForm({
    title: `Synchronize ${realm}`,
    submitLabel: "Synchronize",
    fields: [
      {
        name: "scope",
        label: "Scope",
        required: true,
        options: labelled(SCOPES),
      },
      {
        name: "remove",
        label: "Delete what is no longer in the directory",
        type: "multiselect",
        options: labelled(REMOVALS),
      },
      { name: "dry-run", label: "Only list the changes in the task log", type: "checkbox" },
    ],
    request: ({ remove, ...values }) =>
      post(url`/access/domains/${realm}/sync`, { ...values, "remove-vanished": splitList(remove).join(";") || "none" }),
  });
}

export default function Realms() {
  return (
    <>
      <CrudTable<Row<"/access/domains">>
        title="Realms"
        noun="realm"
        path="/access/domains"
        idKey="realm"
        disabled={needs("/access/realm", "Realm.Allocate")}
        fields={FIELDS}
        referredAs="realm"
        removal={({ realm }) =>
          `Users of ${realm} can no longer log in, and any sync jobs for it fail until they are removed.`
        }
        actions={({ realm, type }) =>
          ["ldap", "ad"].includes(type)
            ? [{ label: "Synchronize", disabled: needsToSync(realm), run: () => synchronize(realm) }]
            : []
        }
        columns={[
          { title: "Realm", value: "realm" },
          { title: "Type", value: ({ type }) => TYPES[type] },
          { title: "Comment", value: "comment", secondary: true, wrap: true },
        ]}
      />
      {can("/", "Sys.Audit") && <RealmSyncJobs />}
    </>
  );
}
