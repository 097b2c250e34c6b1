/** The jobs that sync LDAP and Active Directory realms on a schedule. */

import { get, post, type Row, url } from "@/api";
import { splitList } from "@/lib/format";
import { c, t } from "@/lib/i18n";
import { needs } from "@/state";
import { CrudTable, type Field, labelled, runRequest, updateParams, type Values } from "@/ui";
import { LastResult, NEXT_RUN } from "../backup/results";

type Job = Row<"/cluster/jobs/realm-sync">;

const PATH = "/cluster/jobs/realm-sync";
const VANISHED = "remove-vanished";
const DEFAULT = t`The realm's default`;
export const SCOPES = { both: t`Users and groups`, users: t`Users`, groups: t`Groups` };
export const REMOVALS = { entry: t`Users and groups`, acl: t`Their permissions`, properties: t`User properties` };

export const needsToSync = (realm?: string) =>
  needs("/access/groups", "User.Modify") ?? (realm && needs(`/access/realm/${realm}`, "Realm.AllocateUser"));

async function directories() {
  const realms = await get<Row<"/access/domains">[]>("/access/domains");
  return realms.filter(({ type }) => ["ldap", "ad"].includes(type)).map(({ realm }) => realm);
}

/** "Nothing" excludes the other choices. The one that was ticked last stays. */
function withoutConflict(values: Values) {
  const items = splitList(values[VANISHED]);
  return { [VANISHED]: items.at(-1) === "none" ? "none" : items.filter((one) => one !== "none").join(";") };
}

const fields = (job?: Job): Field[] => [
  { name: "id", label: t`Name`, required: true },
  { name: "realm", label: t`Realm`, required: true, createOnly: true, options: job ? undefined : directories },
  { name: "schedule", label: t`Schedule`, type: "schedule", required: true, default: "03:00" },
  { name: "scope", label: t`Scope`, options: labelled(SCOPES), placeholder: DEFAULT },
  {
    name: "enable-new",
    label: t`Enable new users`,
    options: labelled({ 1: t`Yes`, 0: t`No` }),
    placeholder: DEFAULT,
  },
  {
    name: VANISHED,
    label: t`Delete what is no longer in the directory`,
    type: "multiselect",
    separator: ";",
    options: labelled({ none: t`Nothing`, ...REMOVALS }),
    default: job ? undefined : "none",
    hint: t`If no box is ticked, the realm's default applies.`,
    onChange: withoutConflict,
  },
  { name: "comment", label: t`Comment` },
  { name: "enabled", label: t`Enabled`, type: "checkbox", implied: 1 },
];

// The server refuses an update without any option.
const toUpdate = (values: Values, initial: Values) => ({
  ...updateParams(values, initial),
  schedule: String(values.schedule),
});

export function RealmSyncJobs() {
  return (
    <CrudTable<Job>
      title={t`Sync jobs`}
      noun={c("item").t`sync job`}
      path={PATH}
      idKey="id"
      switchKey="enabled"
      createAtItem
      disabled={needsToSync()}
      locked={({ realm }) => needsToSync(realm)}
      cannotRemove={() => needs("/", "Sys.Modify")}
      fields={fields}
      toUpdate={toUpdate}
      removal={({ id }) => t`${id} no longer runs. Users and groups are kept.`}
      actions={({ id, realm, problem }) => [
        {
          label: t`Run now`,
          disabled: needsToSync(realm) || problem,
          run: () => runRequest(post(PATH + url`/${id}/run`)),
        },
      ]}
      columns={[
        { title: t`Name`, value: "id" },
        { title: t`Realm`, value: "realm" },
        { title: t`Schedule`, value: "schedule", secondary: true },
        { title: t`Last result`, value: "last-status", wrap: true, render: (row) => <LastResult row={row} /> },
        { ...NEXT_RUN, secondary: true },
      ]}
    />
  );
}
