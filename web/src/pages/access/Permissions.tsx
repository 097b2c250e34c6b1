import { Plus } from "lucide-preact";
import { useState } from "preact/hooks";
import { type Guest, put, type Result, type Storage, useApi } from "@/api";
import { sentences, yesNo } from "@/lib/format";
import { msgid, plural, t } from "@/lib/i18n";
import { canAnywhere, guests, nodes, permissions, session, storages } from "@/state";
import {
  Badge,
  Button,
  Card,
  confirmAction,
  type Field,
  Loaded,
  labelled,
  listOptions,
  Notice,
  openForm,
  Table,
  type Values,
} from "@/ui";
import { FormField } from "@/ui/FormField";
import { type Grant, loadOwnRights } from "./ownRights";
import { loadTokens } from "./Tokens";

const MAX_SUGGESTED_GUESTS = 100;
const SUBJECTS: Record<string, () => Promise<string[]>> = {
  users: listOptions("/access/users", "userid"),
  groups: listOptions("/access/groups", "groupid"),
  tokens: async () => (await loadTokens()).map(({ id }) => id),
};

function suggestedPaths(): string[] {
  const paths = [
    ...Object.keys(permissions.value).filter((path) => !path.startsWith("/vms/")),
    ...nodes.value.map(({ node }) => `/nodes/${node}`),
    ...storages.value.map(({ storage }) => `/storage/${storage}`),
    ...guests.value.slice(0, MAX_SUGGESTED_GUESTS).map(({ vmid }) => `/vms/${vmid}`),
  ];
  return [...new Set(paths)].sort();
}

const PATH: Field = { name: "path", label: t`Path`, type: "text", required: true, options: suggestedPaths };
const USER: Field = {
  name: "userid",
  label: t`User or API token`,
  required: true,
  options: async () => [...(await SUBJECTS.users()), ...(await SUBJECTS.tokens())],
};

function LossWarning({ lost, path }: { lost: string[]; path: unknown }) {
  const named = lost.length > 6 ? t`${lost.slice(0, 5).join(", ")} and ${lost.length - 5} more` : lost.join(", ");
  return (
    <Notice tone="warning">
      <strong>{t`This reduces your own rights.`}</strong>{" "}
      {plural(
        lost.length,
        msgid`The role replaces those that you inherit, so you lose # privilege on ${String(path)}: ${named}.`,
        `The role replaces those that you inherit, so you lose # privileges on ${String(path)}: ${named}.`,
      )}{" "}
      {lost.includes("Permissions.Modify") && t`You may be unable to remove this permission again.`}
    </Notice>
  );
}

async function add(path?: string) {
  const { lostBy } = await loadOwnRights();
  return openForm({
    title: t`Add permission`,
    submitLabel: t`Add`,
    initial: { path },
    fields: [
      PATH,
      {
        name: "roles",
        label: t`Role`,
        required: true,
        default: "PVEAuditor",
        options: listOptions("/access/roles", "roleid"),
      },
      {
        name: "kind",
        label: t`Grant to`,
        required: true,
        default: "users",
        options: labelled({ users: t`User`, groups: t`Group`, tokens: t`API token` }),
        onChange: () => ({ subject: undefined }),
      },
      {
        name: "subject",
        label: t`Name`,
        required: true,
        placeholder: t`Select…`,
        dependsOn: ["kind"],
        options: ({ kind }) => SUBJECTS[String(kind)](),
      },
      { name: "propagate", label: t`Also apply to everything below this path`, type: "checkbox", default: 1 },
      {
        name: "consent",
        label: t`Reduce my own rights`,
        type: "checkbox",
        wide: true,
        resetOn: ["path", "roles", "subject"],
        when: (values) => lostBy(values).length,
        note: (values) => <LossWarning lost={lostBy(values)} path={values.path} />,
      },
    ],
    blocked: (values) => lostBy(values).length > 0 && !values.consent && t`Confirm that you reduce your own rights.`,
    request: ({ kind, subject, consent: _consent, ...values }) =>
      put("/access/acl", { ...values, [String(kind)]: subject }),
  });
}

async function remove({ path, ugid, roleid, type }: Grant) {
  const isOwn = (await loadOwnRights()).isOwn({ type, ugid }) && roleid !== "NoAccess";
  const warning = t`This permission applies to you. You may lose the right to add it again.`;
  return confirmAction(
    t`Remove permission`,
    sentences(t`${ugid} loses the role ${roleid} on ${path}.`, isOwn && warning),
    put("/access/acl", { path, roles: roleid, [`${type}s`]: ugid, delete: 1 }),
  );
}

function Explanation({ path = "/" }: { path?: string }) {
  const [values, setValues] = useState<Values>({ path, userid: session.value?.user });
  const query = useApi<Result<"/access/explain">>("/access/explain", { ...values, path: values.path || "/" });
  return (
    <Card title={t`What may a user do, and why?`}>
      <div class="fields">
        {[USER, PATH].map((field) => (
          <FormField
            key={field.name}
            field={field}
            values={values}
            onChange={(value) => setValues({ ...values, [field.name]: value })}
          />
        ))}
      </div>
      <Loaded query={query}>
        {({ steps, privileges, inactive }) => (
          <>
            {inactive && <Notice tone="warning">{inactive}</Notice>}
            <ol>
              {steps.map((step) => (
                <li key={step}>{step}</li>
              ))}
            </ol>
            <h3>{t`Resulting privileges`}</h3>
            <div class="toolbar">
              {privileges.length ? privileges.map((name) => <Badge key={name}>{name}</Badge>) : t`None`}
            </div>
          </>
        )}
      </Loaded>
    </Card>
  );
}

export default function Permissions({ guest, storage, pool }: { guest?: Guest; storage?: Storage; pool?: string }) {
  const path =
    (guest && `/vms/${guest.vmid}`) ?? (storage && `/storage/${storage.storage}`) ?? (pool && `/pool/${pool}`);
  const { data, error } = useApi<Grant[]>("/access/acl");
  const disabled =
    !canAnywhere("Permissions.Modify", "VM.Allocate", "Datastore.Allocate", "Pool.Allocate") &&
    t`Requires Permissions.Modify`;
  return (
    <>
      <Table
        title={t`Permissions`}
        rowKey={({ path, type, ugid, roleid }) => `${path} ${type} ${ugid} ${roleid}`}
        query={{ data: data?.filter((grant) => !path || grant.path === path), error }}
        empty={path ? t`No role is granted directly on ${path}.` : t`No role is granted directly on any path.`}
        toolbar={<Button label={t`Add permission`} icon={Plus} primary disabled={disabled} run={() => add(path)} />}
        actions={(grant) => [{ label: t`Remove`, disabled, run: () => remove(grant) }]}
        columns={[
          { title: t`Path`, value: "path" },
          { title: t`Granted to`, value: "ugid" },
          {
            title: t`Type`,
            value: ({ type }) => ({ user: t`User`, group: t`Group`, token: t`Token` })[type],
            secondary: true,
          },
          { title: t`Role`, value: "roleid" },
          { title: t`Propagates`, value: ({ propagate }) => yesNo(propagate), secondary: true },
        ]}
      />
      <Explanation path={path} />
    </>
  );
}
