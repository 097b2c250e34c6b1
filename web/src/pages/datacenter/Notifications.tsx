import { Plus } from "lucide-preact";
import { del, get, type Params, post, put, type Row, send, url, useApi } from "@/api";
import { splitList } from "@/lib/format";
import { c, t } from "@/lib/i18n";
import { parseProperties } from "@/lib/properties";
import { needs } from "@/state";
import {
  type Action,
  type Column,
  CrudTable,
  confirmAction,
  type Field,
  labelled,
  listOptions,
  Menu,
  openForm,
  Status,
  Table,
  toast,
  updateParams,
  type Values,
  withUsers,
} from "@/ui";

type Target = Row<"/cluster/notifications/targets">;

const ROOT = "/cluster/notifications";
const NAME: Field = { name: "name", label: t`Name`, required: true };
const COMMON: Field[] = [
  { name: "comment", label: t`Comment`, wide: true },
  { name: "disable", label: t`Disabled`, type: "checkbox" },
];
const MAIL: Field[] = [
  { name: "from-address", label: t`Sender address` },
  { name: "mailto", label: t`Recipient addresses`, type: "lines", hint: t`One per line.` },
  {
    name: "mailto-user",
    label: t`Recipient users`,
    type: "multiselect",
    options: listOptions("/access/users", "userid"),
  },
];
const TYPES: Record<string, { label: string; fields: Field[] }> = {
  smtp: {
    label: "SMTP",
    fields: [
      { name: "server", label: t`Server`, required: true },
      {
        name: "mode",
        label: t`Encryption`,
        options: labelled({ tls: "TLS", starttls: "STARTTLS", insecure: t`None` }),
      },
      { name: "port", label: t`Port`, type: "number" },
      { name: "username", label: t`User name` },
      { name: "password", label: t`Password`, type: "password" },
      ...MAIL,
    ],
  },
  sendmail: { label: "Sendmail", fields: MAIL },
  gotify: {
    label: "Gotify",
    fields: [
      { name: "server", label: t`Server URL`, required: true },
      { name: "token", label: t`Token`, type: "password" },
    ],
  },
  webhook: {
    label: t`Webhook`,
    fields: [
      { name: "method", label: t`Method`, required: true, options: labelled({ post: "POST", put: "PUT", get: "GET" }) },
      { name: "url", label: "URL", required: true, wide: true },
      { name: "header", label: t`Headers`, type: "lines", hint: t`One “Name: value” per line.` },
      {
        name: "body",
        label: t`Body`,
        type: "textarea",
        hint: t`May contain {{ title }}, {{ message }} and {{ secrets.NAME }}.`,
      },
      {
        name: "secret",
        label: t`Secrets`,
        type: "lines",
        secret: true,
        hint: t`One “NAME: value” per line. A name alone keeps its value.`,
      },
    ],
  },
};
const MATCHER_FIELDS: Field[] = [
  NAME,
  { name: "mode", label: t`Match`, options: labelled({ all: t`All conditions`, any: t`Any condition` }) },
  { name: "target", label: t`Targets`, type: "multiselect", options: listOptions(`${ROOT}/targets`, "name") },
  {
    name: "match-severity",
    label: t`Severities`,
    type: "multiselect",
    options: ["info", "notice", "warning", "error"],
  },
  { name: "match-field", label: t`Fields`, type: "lines", hint: t`One per line, such as exact:type=fencing.` },
  {
    name: "match-calendar",
    label: t`Times`,
    type: "lines",
    advanced: true,
    hint: t`One per line, such as mon..fri 8-17.`,
  },
  { name: "invert-match", label: t`Invert the match`, type: "checkbox", advanced: true },
  ...COMMON,
];
const STATE_COLUMNS: Column<{ disable?: number; comment?: string }>[] = [
  { title: t`Status`, render: ({ disable }) => <Status value={disable ? "disabled" : "enabled"} />, secondary: true },
  { title: t`Comment`, value: "comment", secondary: true, wrap: true },
];

// The API takes a webhook's body, headers and secrets in Base64.
const toBase64 = (text: string) => btoa(String.fromCharCode(...new TextEncoder().encode(text)));
const fromBase64 = (text: string) =>
  new TextDecoder().decode(Uint8Array.from(atob(text), (byte) => byte.charCodeAt(0)));

function encodePair(line: string): string {
  const [name, value] = line.split(/:\s*(.*)/);
  return value === undefined ? `name=${name}` : `name=${name},value=${toBase64(value)}`;
}

function decodePair(text: string): string {
  const { name, value } = parseProperties(text);
  return value === undefined ? name : `${name}: ${fromBase64(value)}`;
}

function convertWebhook(values: Values, body: (text: string) => string, pair: (text: string) => string): Values {
  const pairs = (list: unknown) => (list as string[] | undefined)?.map(pair);
  return {
    ...values,
    body: values.body && body(String(values.body)),
    header: pairs(values.header),
    secret: pairs(values.secret),
  };
}

function toParams(values: Values): Params {
  return {
    ...convertWebhook(values, toBase64, encodePair),
    "mailto-user": splitList(values["mailto-user"]),
    target: splitList(values.target),
    delete: splitList(values.delete),
  };
}

const toUpdate = (values: Values, initial: Values) => toParams(updateParams(values, initial));

function addTarget(type: string) {
  const { label, fields } = TYPES[type];
  return openForm({
    title: t`Add ${label} target`,
    submitLabel: t`Add`,
    fields: [NAME, ...fields, ...COMMON],
    request: (values) => post(`${ROOT}/endpoints/${type}`, toParams(values)),
  });
}

function targetActions({ name, type }: Target, disabled?: string): Action[] {
  const path = ROOT + url`/endpoints/${type}/${name}`;
  const edit = () =>
    openForm({
      title: t`Edit target ${name}`,
      fields: [...TYPES[type].fields, ...COMMON],
      load: async () => convertWebhook(await get(path), fromBase64, decodePair),
      request: (values, initial) => put(path, toUpdate(values, initial)),
    });
  return [
    { label: t`Edit`, disabled, run: edit },
    {
      label: t`Send test`,
      run: () =>
        send(post(ROOT + url`/targets/${name}/test`)).then(() => toast(t`A test notification was sent to ${name}.`)),
    },
    {
      label: t`Remove`,
      disabled,
      danger: true,
      run: () =>
        confirmAction(
          t`Remove target ${name}`,
          withUsers(t`Its settings and credentials are deleted.`, "notification-target", name),
          del(path),
        ),
    },
  ];
}

export default function Notifications() {
  const disabled = needs("/mapping/notifications", "Mapping.Modify");
  return (
    <>
      <Table<Target>
        title={t`Targets`}
        rowKey={({ name }) => name}
        empty={t`Add a target and a matcher to be notified of failures.`}
        query={useApi(`${ROOT}/targets`)}
        actions={(target) => targetActions(target, disabled)}
        toolbar={
          <Menu
            label={t`Add target`}
            icon={Plus}
            primary
            actions={Object.entries(TYPES).map(([type, { label }]) => ({
              label,
              disabled,
              run: () => addTarget(type),
            }))}
          />
        }
        columns={[
          { title: t`Name`, value: "name" },
          { title: t`Type`, value: ({ type }) => TYPES[type]?.label },
          ...STATE_COLUMNS,
        ]}
      />
      <CrudTable<Row<"/cluster/notifications/matchers">>
        title={t`Matchers`}
        noun={c("item").t`matcher`}
        path={`${ROOT}/matchers`}
        idKey="name"
        disabled={disabled}
        fields={MATCHER_FIELDS}
        toCreate={toParams}
        toUpdate={toUpdate}
        removal={() => t`Notifications that no other matcher selects are no longer sent.`}
        columns={[
          { title: t`Name`, value: "name" },
          { title: t`Targets`, value: ({ target }) => target?.join(", ") },
          ...STATE_COLUMNS,
        ]}
      />
    </>
  );
}
