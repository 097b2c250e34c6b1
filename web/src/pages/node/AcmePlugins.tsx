import type { Row } from "@/api";
import { c, t } from "@/lib/i18n";
import { CrudTable, type Field, listOptions, updateParams, type Values } from "@/ui";

export const PLUGINS = "/cluster/acme/plugins";

const FIELDS: Field[] = [
  { name: "plugin", label: t`Name`, required: true, errorKey: "id" },
  { name: "api", label: t`Provider`, required: true, options: listOptions("/cluster/acme/challenge-schema", "id") },
  {
    name: "data",
    label: t`Credentials`,
    type: "textarea",
    secret: true,
    hint: t`One NAME=VALUE on each line. On a node, “lego dnshelp -c PROVIDER” lists the names.`,
  },
  { name: "validation-delay", label: t`Validation delay (s)`, type: "number", min: 0, placeholder: "30" },
  {
    name: "resolvers",
    label: t`Resolvers`,
    advanced: true,
    hint: t`Only if the node's DNS servers give private answers.`,
  },
  { name: "nodes", label: t`Nodes`, advanced: true, placeholder: t`All` },
  { name: "disable", label: t`Disabled`, type: "checkbox" },
];

/** The API returns `data` as text, but takes it in base64. */
function encoded(values: Values): Values {
  if (!values.data) return values;
  return { ...values, data: btoa(String.fromCharCode(...new TextEncoder().encode(String(values.data)))) };
}

export function AcmePlugins() {
  return (
    <CrudTable<Row<typeof PLUGINS>>
      title={t`DNS plugins`}
      noun={c("item").t`DNS plugin`}
      path={PLUGINS}
      params={{ type: "dns" }}
      idKey="plugin"
      switchKey="disable"
      empty={t`With a DNS plugin, a node gets a certificate without being reachable from the internet.`}
      columns={[
        { title: t`Name`, value: "plugin" },
        { title: t`Provider`, value: "api" },
        { title: t`Problem`, value: "problem", wrap: true },
      ]}
      fields={FIELDS}
      toCreate={({ plugin, ...values }) => ({ ...encoded(values), id: plugin, type: "dns" })}
      toUpdate={(values, initial) => encoded(updateParams(values, initial))}
      referredAs="acme-plugin"
      removal={({ plugin }) => t`Certificates that use ${plugin} can no longer be renewed.`}
    />
  );
}
