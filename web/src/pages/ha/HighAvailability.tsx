import { get, post, type Result, type Row, url, useApi } from "@/api";
import { capitalize, duration, sentences } from "@/lib/format";
import { c, t } from "@/lib/i18n";
import { stateLabel } from "@/lib/states";
import { guestLabel, guests, haId, needs, onlineNodes } from "@/state";
import { CrudTable, Facts, type Field, labelled, Notice, openForm, Status, showDialog, Table } from "@/ui";
import { Controls, confirmOff, Incidents } from "./Controls";
import { type HaStatus, nodeName, Outcomes, renderGuest } from "./Outcomes";
import { Rules } from "./Rules";

const unmanagedGuests = () =>
  guests.value
    .filter((guest) => !guest.hastate && !guest.template)
    .map((guest) => ({ value: haId(guest), label: guestLabel(guest) }));
const lines = (texts: string[] = []) => texts.map(capitalize).join("\n");

/** The manager has no state for a resource that is new, or that it must ignore. */
const shownState = (resource?: HaStatus["resources"][number]) =>
  resource?.state || (resource?.request_state === "HA_REQUEST_STATE_IGNORED" ? "ignored" : "queued");

const FIELDS: Field[] = [
  { name: "sid", label: t`Guest`, required: true, options: unmanagedGuests },
  {
    name: "state",
    label: t`Requested state`,
    required: true,
    options: labelled({ started: t`Started`, stopped: t`Stopped`, disabled: t`Disabled`, ignored: t`Ignored` }),
  },
  { name: "max_restart", label: t`Restart attempts`, type: "number", min: 0 },
  { name: "max_relocate", label: t`Other nodes to try`, type: "number", min: 0 },
  {
    name: "priority",
    label: t`Recovery priority`,
    type: "number",
    min: -1000,
    max: 1000,
    hint: t`If not all guests fit, higher numbers start first.`,
  },
  { name: "comment", label: t`Comment`, wide: true },
  { name: "failback", label: t`Move back to a preferred node`, type: "checkbox", default: 1 },
];

function WhatIf({ node }: { node: string }) {
  const query = useApi<Result<"/cluster/ha/what-if">>("/cluster/ha/what-if", { nodes: node }, { pollMs: 5000 });
  const { data } = query;
  const recovers = data && data.starts_after_seconds >= 0 && data.outcomes.some((outcome) => outcome.target_node);
  return (
    <>
      {data?.keeps_quorum ? (
        <Notice tone="ok">
          {sentences(
            t`The cluster keeps its quorum.`,
            recovers && t`Guests start on other nodes within ${duration(data.starts_after_seconds)}.`,
          )}
        </Notice>
      ) : (
        data && (
          <Notice tone="error">{t`The cluster loses its quorum. All HA guests stop and none is recovered.`}</Notice>
        )
      )}
      {data?.storage_notes.map((text) => (
        <Notice key={text}>{text}</Notice>
      ))}
      <Outcomes query={query} stays={t`Stays down`} />
    </>
  );
}

const whatIf = (node: string) => showDialog(t`If ${node} fails`, <WhatIf node={node} />, true);

async function explain(sid: string) {
  const { resource, placement, if_lost } = await get<Result<"/cluster/ha/resources/{sid}/explain">>(
    url`/cluster/ha/resources/${sid}/explain`,
  );
  showDialog(
    t`HA resource ${sid}`,
    <Facts
      items={{
        [t`State`]: <Status value={shownState(resource)} />,
        [t`Cause`]: resource?.cause,
        [t`What you can do`]: lines(resource?.remedies),
        [t`Placement`]: lines(placement),
        [t`If its node fails`]: lines(if_lost),
      }}
    />,
  );
}

function relocate(sid: string, current = "") {
  const options = onlineNodes.value.filter((node) => node !== nodeName(current));
  return openForm({
    title: t`Relocate ${sid}`,
    submitLabel: t`Relocate`,
    intro: t`The guest is shut down and started on the other node.`,
    fields: [{ name: "node", label: t`Target node`, required: true, options }],
    request: (values) => post(url`/cluster/ha/resources/${sid}/relocate`, values),
  });
}

function Resources({ status }: { status?: HaStatus }) {
  const live = new Map(status?.resources.map((resource) => [resource.sid, resource]));
  const state = ({ sid }: { sid: string }) => shownState(live.get(sid));
  return (
    <CrudTable<Row<"/cluster/ha/resources">>
      title={t`Resources`}
      noun={c("item").t`resource`}
      path="/cluster/ha/resources"
      idKey="sid"
      fields={FIELDS}
      disabled={needs("/", "Sys.Console")}
      empty={t`Add a guest to restart it on another node when its node fails.`}
      removal={() => t`The guest keeps its current state, but is no longer recovered after a failure.`}
      actions={({ sid }) => [
        { label: t`Explain`, run: () => explain(sid) },
        { label: t`Relocate`, disabled: needs("/", "Sys.Console"), run: () => relocate(sid, live.get(sid)?.node) },
      ]}
      columns={[
        { title: t`Guest`, value: "sid", render: renderGuest },
        { title: t`State`, value: (row) => stateLabel(state(row)), render: (row) => <Status value={state(row)} /> },
        { title: t`Node`, value: ({ sid }) => nodeName(live.get(sid)?.node ?? "") },
        { title: t`Requested`, value: (row) => stateLabel(row.state), secondary: true },
        {
          title: t`Details`,
          value: ({ sid, comment }) => live.get(sid)?.cause || comment,
          wrap: true,
          secondary: true,
        },
      ]}
    />
  );
}

function nodeDetails(node: HaStatus["nodes"][number], manager?: string): string {
  if (node.fence_in_seconds > 0) return t`Not responding. Recovery starts in ${duration(node.fence_in_seconds)}.`;
  return node.name === manager ? t`Runs the HA manager` : "";
}

export default function HighAvailability() {
  const { data, error } = useApi<HaStatus>("/cluster/ha/status/details", {}, { pollMs: 3000 });
  return (
    <>
      {data?.disarm && (
        <Notice tone="warning">{t`HA is ${data.disarm.state}. No guest is recovered for the next ${duration(data.disarm.arms_in_seconds)}.`}</Notice>
      )}
      {data?.problems.map((problem) => (
        <Notice key={problem} tone="warning">
          {problem}
        </Notice>
      ))}
      {data && <Controls status={data} />}
      <Table
        title={t`Nodes`}
        rowKey={({ name }) => name}
        query={{ data: data?.nodes, error }}
        actions={({ name, slot }) => [
          { label: t`What if it fails?`, run: () => whatIf(nodeName(name)) },
          ...(slot && !onlineNodes.value.includes(nodeName(name)) ? [confirmOff(nodeName(name))] : []),
        ]}
        columns={[
          { title: t`Node`, value: ({ name }) => nodeName(name) },
          {
            title: t`State`,
            value: "state",
            render: ({ state }) => <Status value={state === "unknown" && !data?.resources.length ? "idle" : state} />,
          },
          { title: t`Details`, value: (node) => nodeDetails(node, data?.manager_node), secondary: true },
          { title: t`Watchdog`, value: "watchdog", wrap: true, secondary: true },
        ]}
      />
      <Resources status={data} />
      <Rules />
      <Incidents />
    </>
  );
}
