import { Plus } from "lucide-preact";
import { del, get, type Params, post, put, type Row, send, url, useApi } from "@/api";
import { splitList } from "@/lib/format";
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
const NAME: Field = { name: "name", label: "Name", required: true };
const COMMON: Field[] = [
  { name: "comment", label: "Comment", wide: true },
  { name: "disable", label: "Disabled", type: "checkbox" },
];
const MAIL: Field[] = [
  { name: "from-address", label: "Sender address" },
  { name: "mailto", label: "Recipient addresses", type: "lines", hint: "One per line." },
  {
    name: "mailto-user",
    label: "Recipient users",
    type: "multiselect",
    options: listOptions("/access/users", "userid"),
  },
];
const TYPES: Record<string, { label: string; fields: Field[] }> = {
  smtp: {
    label: "SMTP",
    fields: [
      { name: "server", label: "Server", required: true },
      { name: "mode", label: "Encryption", options: labelled({ tls: "TLS", starttls: "STARTTLS", insecure: "None" }) },
      { name: "port", label: "Port", type: "number" },
      { name: "username", label: "User name" },
      { name: "password", label: "Password", type: "password" },
      ...MAIL,
    ],
  },
  sendmail: { label: "Sendmail", fields: MAIL },
  gotify: {
    label: "Gotify",
    fields: [
      { name: "server", label: "Server URL", required: true },
      { name: "token", label: "Token", type: "password" },
    ],
  },
  webhook: {
    label: "Webhook",
    fields: [
      { name: "method", label: "Method", required: true, options: labelled({ post: "POST", put: "PUT", get: "GET" }) },
      { name: "url", label: "URL", required: true, wide: true },
      { name: "header", label: "Headers", type: "lines", hint: "One “Name: value” per line." },
      {
        name: "body",
        label: "Body",
        type: "textarea",
        hint: "May contain {{ title }}, {{ message }} and {{ secrets.NAME }}.",
      },
      {
        name: "secret",
        label: "Secrets",
        type: "lines",
        secret: true,
        hint: "One “NAME: value” per line. A name alone keeps its value.",
      },
    ],
  },
};
const MATCHER_FIELDS: Field[] = [
  NAME,
  { name: "mode", label: "Match", options: labelled({ all: "All conditions", any: "Any condition" }) },
  { name: "target", label: "Targets", type: "multiselect", options: listOptions(`${ROOT}/targets`, "name") },
  { name: "match-severity", label: "Severities", type: "multiselect", options: ["info", "notice", "warning", "error"] },
  { name: "match-field", label: "Fields", type: "lines", hint: "One per line, such as exact:type=fencing." },
  {
    name: "match-calendar",
    label: "Times",
    type: "lines",
    advanced: true,
    hint: "One per line, such as mon..fri 8-17.",
  },
  { name: "invert-match", label: "Invert the match", type: "checkbox", advanced: true },
  ...COMMON,
];
const STATE_COLUMNS: Column<{ disable?: number; comment?: string }>[] = [
  { title: "Status", render: ({ disable }) => <Status value={disable ? "disabled" : "enabled"} />, secondary: true },
  { title: "Comment", value: "comment", secondary: true, wrap: true },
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
    title: `Add ${label} target`,
    submitLabel: "Add",
    fields: [NAME, ...fields, ...COMMON],
    request: (values) => post(`${ROOT}/endpoints/${type}`, toParams(values)),
  });
}

function targetActions({ name, type }: Target, disabled?: string): Action[] {
  const path = ROOT + url`/endpoints/${type}/${name}`;
  const edit = () =>
    openForm({
      title: `Edit target ${name}`,
      fields: [...TYPES[type].fields, ...COMMON],
      load: async () => convertWebhook(await get(path), fromBase64, decodePair),
      request: (values, initial) => put(path, toUpdate(values, initial)),
    });
  return [
    { label: "Edit", disabled, run: edit },
    {
      label: "Send test",
      run: () =>
        send(post(ROOT + url`/targets/${name}/test`)).then(() => toast(`A test notification was sent to ${name}.`)),
    },
    {
      label: "Remove",
      disabled,
      danger: true,
      run: () =>
        confirmAction(
          `Remove target ${name}`,
          withUsers("Its settings and credentials are deleted.", "notification-target", name),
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
        title="Targets"
        rowKey={({ name }) => name}
        empty="Add a target and a matcher to be notified of failures."
        query={useApi(`${ROOT}/targets`)}
        actions={(target) => targetActions(target, disabled)}
        toolbar={
          <Menu
            label="Add target"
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
          { title: "Name", value: "name" },
          { title: "Type", value: ({ type }) => TYPES[type]?.label },
          ...STATE_COLUMNS,
        ]}
      />
      <CrudTable<Row<"/cluster/notifications/matchers">>
        title="Matchers"
        noun="matcher"
        path={`${ROOT}/matchers`}
        idKey="name"
        disabled={disabled}
        fields={MATCHER_FIELDS}
        toCreate={toParams}
        toUpdate={toUpdate}
        removal={() => "Notifications that no other matcher selects are no longer sent."}
        columns={[
          { title: "Name", value: "name" },
          { title: "Targets", value: ({ target }) => target?.join(", ") },
          ...STATE_COLUMNS,
        ]}
      />
    </>
  );
}
