/** The progress of a rolling update, and what the next one would install. */

import { Pause, Play, RefreshCw, X } from "lucide-preact";
import { useState } from "preact/hooks";
import { get, post, type Result, send, url, useApi, useQuery } from "@/api";
import { shellCommand } from "@/lib/cli";
import { dateTime } from "@/lib/format";
import { t } from "@/lib/i18n";
import { stateLabel } from "@/lib/states";
import { link, onlineNodes } from "@/state";
import { Badge, Button, Loaded, Notice, openForm, Preformatted, reportTask, showDialog, Table, type Tone } from "@/ui";
import {
  cannotUpdate,
  changedPackages,
  needsUpdateRights,
  PERMISSIONS,
  type Plan,
  permissionFlags,
  startUpdate,
  withLabels,
} from "./start";

type Update = NonNullable<Result<"/cluster/update">["update"]>;

const STEPS: Record<string, string> = {
  pending: t`Waiting`,
  refresh: t`Refreshing`,
  check: t`Checking`,
  upgrade: t`Upgrading`,
  drain: t`Moving guests away`,
  reboot: t`Rebooting`,
  verify: t`Checking health`,
  restore: t`Restoring guests`,
  done: t`Done`,
};
const STATES: Record<string, [Tone, string]> = {
  running: ["info", t`is running. It continues if you close this page or this node reboots`],
  pausing: ["info", t`pauses before the next upgrade or drain`],
  paused: ["warning", t`is paused`],
  cancelling: ["info", t`ends once the current node has its guests back`],
  cancelled: ["neutral", t`was cancelled`],
  failed: ["error", t`has failed`],
  finished: ["ok", t`has finished`],
};

const isOver = ({ state }: Update) => state === "finished" || state === "cancelled";

function Log({ node }: { node: string }) {
  const query = useApi<Result<"/nodes/{node}/update-log">>(url`/nodes/${node}/update-log`, undefined, { pollMs: 3000 });
  return <Loaded query={query}>{({ text }) => <Preformatted>{text || t`The log is empty.`}</Preformatted>}</Loaded>;
}

function resume({ options }: Update) {
  const isSet = (name: string) => options?.[name.replace("-", "_") as keyof typeof options];
  return openForm({
    title: t`Resume the update`,
    submitLabel: t`Resume`,
    intro: t`The update continues where it stopped.`,
    fields: PERMISSIONS.filter(({ name }) => !isSet(name)),
    request: (values) => post("/cluster/update/resume", values),
    cli: (values) => shellCommand("kvorum", "cluster", "update", "resume", ...permissionFlags(values)),
    done: false,
  });
}

function cancel() {
  return openForm({
    title: t`Cancel the update`,
    submitLabel: t`End the update`,
    intro: t`A running upgrade or reboot is completed, and that node gets its guests back. Installed packages stay.`,
    fields: [
      {
        name: "force",
        label: t`End it now`,
        type: "checkbox",
        wide: true,
        hint: t`For a node that does not return. Guests and HA maintenance stay as they are.`,
      },
    ],
    request: (values) => post("/cluster/update/cancel", values),
    cli: ({ force }) => shellCommand("kvorum", "cluster", "update", "cancel", ...(force ? ["--force"] : [])),
    done: false,
  });
}

function Progress({ update }: { update: Update }) {
  const { state, error, user, start_time } = update;
  const [tone, text] = STATES[state] ?? ["info", t`is ${state}`];
  const disabled = cannotUpdate();
  const toolbar = !isOver(update) && (
    <>
      {state === "running" && (
        <Button label={t`Pause`} icon={Pause} disabled={disabled} run={() => send(post("/cluster/update/pause"))} />
      )}
      {["pausing", "paused", "failed"].includes(state) && (
        <Button label={t`Resume`} icon={Play} primary disabled={disabled} run={() => resume(update)} />
      )}
      <Button label={t`Cancel update`} icon={X} disabled={disabled} run={cancel} />
    </>
  );
  const stepTone = (step: string) => (step === "done" ? "ok" : step === "pending" ? "neutral" : tone);
  return (
    <>
      <Notice tone={error && isOver(update) ? "warning" : tone}>
        <p>{t`The update that ${user} started on ${dateTime(start_time)} ${text}.`}</p>
        {error && <p>{withLabels(error)}</p>}
      </Notice>
      <Table
        title={isOver(update) ? t`Latest update` : t`Progress`}
        query={{ data: update.nodes }}
        rowKey={({ name }) => name}
        toolbar={toolbar}
        columns={[
          { title: t`Node`, value: "name" },
          {
            title: t`Step`,
            value: "step",
            render: ({ step }) => <Badge tone={stepTone(step)}>{STEPS[step] ?? stateLabel(step)}</Badge>,
          },
          { title: t`Packages`, value: "package_count", wideOnly: true },
          { title: t`Rebooted`, value: ({ rebooted }) => (rebooted ? t`Yes` : t`No`), wideOnly: true },
          {
            title: t`Details`,
            value: ({ detail, remarks }) => withLabels([detail, ...remarks].filter(Boolean).join("; ")),
            wrap: true,
          },
        ]}
        actions={({ name, step }) => [
          {
            label: t`Log`,
            disabled: step === "pending" && t`The update has not reached this node`,
            run: () => showDialog(t`Update log of ${name}`, <Log node={name} />, true),
          },
        ]}
      />
    </>
  );
}

function Available() {
  const [checks, setChecks] = useState(0);
  // Each node asks apt and checks its guests, so this is not repeated after every cluster event.
  const { data, error } = useQuery(`plan/${checks}`, () => get<Plan>("/cluster/update/plan"), { live: false });
  async function refresh() {
    const refreshNode = async (node: string) => reportTask(await send<string>(post(url`/nodes/${node}/apt/update`)));
    await Promise.all(onlineNodes.value.map(refreshNode)).finally(() => setChecks((count) => count + 1));
  }
  return (
    <Table
      title={t`Available updates`}
      query={{ data: data?.nodes, error }}
      rowKey={({ name }) => name}
      toolbar={
        <>
          <Button label={t`Refresh`} icon={RefreshCw} run={refresh} />
          <Button label={t`Update cluster`} icon={Play} primary disabled={cannotUpdate()} run={() => startUpdate()} />
        </>
      }
      columns={[
        { title: t`Node`, value: "name", render: ({ name }) => <a href={link("node", name, "updates")}>{name}</a> },
        { title: t`Packages`, value: (plan) => changedPackages(plan).length },
        { title: t`Reboot`, value: ({ reboot_reasons }) => reboot_reasons.join("; ") || t`Not expected`, wrap: true },
        {
          title: t`Details`,
          value: ({ blockers, old_qemu_vmids: old }) =>
            withLabels([...blockers, ...(old.length ? [t`VMs with an old QEMU: ${old.join(", ")}`] : [])].join("; ")),
          wrap: true,
        },
      ]}
    />
  );
}

export default function ClusterUpdate() {
  const query = useApi<Result<"/cluster/update">>("/cluster/update", undefined, { pollMs: 5000 });
  const missing = needsUpdateRights();
  return (
    <Loaded query={query}>
      {({ update }) => (
        <>
          {update && <Progress update={update} />}
          {(!update || isOver(update)) &&
            (missing ? <Notice tone="neutral">{t`You cannot start an update. ${missing}.`}</Notice> : <Available />)}
        </>
      )}
    </Loaded>
  );
}
