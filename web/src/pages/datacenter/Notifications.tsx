import { Plus } from "lucide-preact";
import { del, errorText, get, type Params, post, put, type Row, send, url, useApi } from "@/api";
import { capitalize, splitList } from "@/lib/format";
import { c, t } from "@/lib/i18n";
import { parseProperties } from "@/lib/properties";
import { needs } from "@/state";
import {
  type Action,
  Badge,
  type Column,
  CrudTable,
  confirmAction,
  type Field,
  labelled,
  listOptions,
  Menu,
  openForm,
  switchColumn,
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
const CHECK: Field = {
  name: "check-connection",
  when: ({ disable }) => !disable,
  label: t`Send a test notification before saving`,
  type: "checkbox",
};
const ROUTE: Field = {
  name: "route",
  when: ({ disable }) => !disable,
  label: t`Send all warnings and errors to this target`,
  type: "checkbox",
  default: 1,
};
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
        placeholder: t`Default (${"TLS"})`,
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
const MESSAGE_TYPES: Record<string, string> = {
  task: t`Failed tasks`,
  node: t`Nodes and links`,
  fencing: t`Fencing and recovery`,
  store: t`Config store`,
  update: t`Cluster updates`,
  health: t`Health problems`,
  "package-updates": t`Available updates`,
  replication: t`Replication`,
  vzdump: t`Backups`,
};
const TYPE_RULE = "exact:type=";
const lines = (value: unknown) => ((value ?? []) as string[]).filter(Boolean);

async function typeOptions() {
  const known = await get<Row<"/cluster/notifications/matcher-field-values">[]>(`${ROOT}/matcher-field-values`);
  return known
    .filter(({ field, value }) => field === "type" && value !== "test")
    .map(({ value }) => ({ value, label: MESSAGE_TYPES[value] ?? value }));
}

function FieldPicker({ add }: { add: (name: string) => void }) {
  const { data = [] } = useApi<Row<"/cluster/notifications/matcher-fields">[]>(`${ROOT}/matcher-fields`);
  const actions = data.filter(({ name }) => name !== "type").map(({ name }) => ({ label: name, run: () => add(name) }));
  return <Menu label={t`Add a condition`} icon={Plus} actions={actions} />;
}

/** Move a matcher's first rule about message types to a field of its own. */
function splitTypes(values: Values): Values {
  const rules = lines(values["match-field"]);
  const rule = rules.find((one) => one.startsWith(TYPE_RULE));
  return { ...values, types: rule?.slice(TYPE_RULE.length), "match-field": rules.filter((one) => one !== rule) };
}

const joinTypes = ({ types, ...values }: Values): Values => ({
  ...values,
  "match-field": lines([types && TYPE_RULE + types, ...lines(values["match-field"])]),
});

const MATCHER_FIELDS: Field[] = [
  NAME,
  {
    name: "mode",
    label: t`Match`,
    placeholder: t`Default (all conditions)`,
    options: labelled({ all: t`All conditions`, any: t`Any condition` }),
  },
  {
    name: "target",
    label: t`Targets`,
    type: "multiselect",
    required: true,
    options: listOptions(`${ROOT}/targets`, "name"),
  },
  {
    name: "match-severity",
    label: t`Severities`,
    type: "multiselect",
    options: labelled({ info: t`Info`, notice: t`Notice`, warning: t`Warning`, error: t`Error` }),
  },
  {
    name: "types",
    label: t`Message types`,
    type: "multiselect",
    options: typeOptions,
    hint: t`None selected means all.`,
  },
  {
    name: "match-field",
    label: t`Other conditions`,
    type: "lines",
    hint: t`One per line, as exact:FIELD=VALUE or regex:FIELD=PATTERN.`,
    note: (values, set) => (
      <FieldPicker add={(name) => set("match-field", [...lines(values["match-field"]), `exact:${name}=`])} />
    ),
  },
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
const STATE_COLUMNS: Column<{ disable?: number; comment?: string; warnings?: string[] }>[] = [
  {
    title: t`Status`,
    wrap: true,
    render: ({ warnings }) =>
      warnings && (
        <>
          <Badge tone="warning">{t`Check`}</Badge> {capitalize(warnings.join(". "))}.
        </>
      ),
  },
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

async function addTarget(type: string) {
  const { label, fields } = TYPES[type];
  const isFirst = !(await get<unknown[]>(`${ROOT}/matchers`)).length;
  const request = ({ route: _route, ...values }: Values) => post(`${ROOT}/endpoints/${type}`, toParams(values));
  return openForm({
    title: t`Add ${label} target`,
    submitLabel: t`Add`,
    fields: [NAME, ...fields, ...COMMON, { ...CHECK, default: 1 }, { ...ROUTE, default: Number(isFirst) }],
    request,
    submit: async (values) => {
      await send(request(values));
      if (!values.route) return;
      const name = `${String(values.name).slice(0, 55)}-problems`;
      const matcher = { name, target: values.name, "match-severity": "warning,error" };
      await send(post(`${ROOT}/matchers`, matcher)).catch((error) =>
        toast(t`The target was added, but not its matcher: ${errorText(error)}`, "error"),
      );
    },
  });
}

function targetActions({ name, type }: Target, disabled?: string): Action[] {
  const path = ROOT + url`/endpoints/${type}/${name}`;
  const edit = () =>
    openForm({
      title: t`Edit target ${name}`,
      fields: [
        ...TYPES[type].fields.map((field) => ({ ...field, suggest: () => ({ [CHECK.name]: 1 }) })),
        ...COMMON,
        CHECK,
      ],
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
          switchColumn(({ name, type, disable }) => ({
            name,
            on: !disable,
            disabled,
            request: (on) => put(ROOT + url`/endpoints/${type}/${name}`, { disable: Number(!on) }),
          })),
          { title: t`Type`, value: ({ type }) => TYPES[type]?.label },
          ...STATE_COLUMNS,
        ]}
      />
      <CrudTable<Row<"/cluster/notifications/matchers">>
        title={t`Matchers`}
        noun={c("item").t`matcher`}
        path={`${ROOT}/matchers`}
        idKey="name"
        switchKey="disable"
        disabled={disabled}
        fields={MATCHER_FIELDS}
        load={async ({ name }) => splitTypes(await get(ROOT + url`/matchers/${name}`))}
        toCreate={(values) => toParams(joinTypes(values))}
        toUpdate={(values, initial) => toUpdate(joinTypes(values), joinTypes(initial))}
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
