import type { Row } from "@/api";
import { CrudTable, type Field, listOptions, updateParams, type Values } from "@/ui";

export const PLUGINS = "/cluster/acme/plugins";

const FIELDS: Field[] = [
  { name: "plugin", label: "Name", required: true, errorKey: "id" },
  { name: "api", label: "Provider", required: true, options: listOptions("/cluster/acme/challenge-schema", "id") },
  {
    name: "data",
    label: "Credentials",
    type: "textarea",
    secret: true,
    hint: "One NAME=VALUE on each line. On a node, “lego dnshelp -c PROVIDER” lists the names.",
  },
  { name: "validation-delay", label: "Validation delay (s)", type: "number", min: 0, placeholder: "30" },
  {
    name: "resolvers",
    label: "Resolvers",
    advanced: true,
    hint: "Only if the node's DNS servers give private answers.",
  },
  { name: "nodes", label: "Nodes", advanced: true, placeholder: "All" },
  { name: "disable", label: "Disabled", type: "checkbox" },
];

/** The API returns `data` as text, but takes it in base64. */
function encoded(values: Values): Values {
  if (!values.data) return values;
  return { ...values, data: btoa(String.fromCharCode(...new TextEncoder().encode(String(values.data)))) };
}

export function AcmePlugins() {
  return (
    <CrudTable<Row<typeof PLUGINS>>
      title="DNS plugins"
      noun="DNS plugin"
      path={PLUGINS}
      params={{ type: "dns" }}
      idKey="plugin"
      empty="With a DNS plugin, a node gets a certificate without being reachable from the internet."
      columns={[
        { title: "Name", value: "plugin" },
        { title: "Provider", value: "api" },
        { title: "State", value: (row) => row.problem ?? (row.disable ? "Disabled" : "Enabled"), wrap: true },
      ]}
      fields={FIELDS}
      toCreate={({ plugin, ...values }) => ({ ...encoded(values), id: plugin, type: "dns" })}
      toUpdate={(values, initial) => encoded(updateParams(values, initial))}
      referredAs="acme-plugin"
      removal={({ plugin }) => `Certificates that use ${plugin} can no longer be renewed.`}
    />
  );
}
