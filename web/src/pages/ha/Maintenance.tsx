/** Emptying a node: HA's maintenance mode and the migration of the other guests, as one flow. */

import { RefreshCw } from "lucide-preact";
import { useState } from "preact/hooks";
import { errorText, type Guest, get, post, put, type Row, send, url, useApi, useQuery } from "@/api";
import { shellCommand } from "@/lib/cli";
import { sentences } from "@/lib/format";
import { t, verbatim } from "@/lib/i18n";
import GuestList from "@/pages/guest/GuestList";
import { Obstacles } from "@/pages/guest/Obstacles";
import { guests, needs, nodeOffline, noQuorum, onlineNodes, recentTasks, resourceName } from "@/state";
import { Badge, Button, Card, Loaded, Notice, openForm, ResourceLink, reportTask, Table, TaskView, toast } from "@/ui";
import { type HaStatus, nodeName } from "./Outcomes";

type Step = Row<"/nodes/{node}/drain-plan"> & { guest: Guest };
interface DrainOptions {
  target?: string;
  "with-local-disks": boolean;
}

const STATUS = "/cluster/ha/status/details";
const MODE_WAIT_MS = 60_000;
const MODES: Record<string, string> = {
  live: t`Keeps running`,
  restart: t`Is restarted`,
  offline: t`Stays stopped`,
  ha: t`HA moves it`,
};

const maintenancePath = (node: string) => url`/nodes/${node}/maintenance`;
const isInMaintenance = (status: HaStatus, node: string) =>
  status.nodes.some(({ name, maintenance }) => maintenance && nodeName(name) === node);

/** Turn maintenance mode on, and wait for HA to confirm it, so that HA moves its guests and returns them later. */
async function enterMaintenance(node: string) {
  // The preview fails with the reason for which HA would reject the request.
  await get(maintenancePath(node));
  await send(put(maintenancePath(node), { enabled: true }));
  const deadline = Date.now() + MODE_WAIT_MS;
  while (!isInMaintenance(await get<HaStatus>(STATUS), node)) {
    if (Date.now() > deadline)
      throw new Error(t`HA has not confirmed the maintenance mode` + verbatim("\nsee 'kvorum ha status'"));
    await new Promise((resolve) => setTimeout(resolve, 500));
  }
}

function confirmStart(label: string, node: string, steps: Step[], options: DrainOptions, withMode: boolean) {
  const moving = steps.filter(({ target }) => target);
  const restarted = moving.filter(({ guest }) => guest.type === "lxc" && guest.status === "running").length;
  const staying = steps.filter(({ target }) => !target).map(({ guest }) => resourceName(guest));
  return openForm({
    title: `${label}: ${node}`,
    submitLabel: label,
    intro: (
      <ul>
        <li>{t`Guests that move: ${moving.length}`}</li>
        {restarted > 0 && <li>{t`Containers that are restarted: ${restarted}`}</li>}
        {staying.length > 0 && <li>{t`Guests that stay: ${staying.join(", ")}`}</li>}
        <li>
          {withMode
            ? t`HA guests return when maintenance ends. The others do not.`
            : t`The guests do not return by themselves.`}
        </li>
      </ul>
    ),
    fields: withMode
      ? [{ name: "all", label: t`Also move the guests that HA does not manage`, type: "checkbox", default: 1 }]
      : [],
    cli: ({ all }) =>
      withMode && !all
        ? shellCommand("kvorum", "ha", "maintenance", "enable", node)
        : shellCommand(
            ...["kvorum", "node", "drain", node],
            ...(options.target ? ["--target", options.target] : []),
            ...(options["with-local-disks"] ? [] : ["--without-local-disks"]),
          ),
    submit: async ({ all }) => {
      if (withMode) await enterMaintenance(node);
      const isHere = (vmid: number) => guests.value.some((guest) => guest.vmid === vmid && guest.node === node);
      // HA may already have moved its own guests, and the server refuses a list that names one of those.
      const vms = moving
        .filter(({ vmid, mode }) => isHere(vmid) && !(withMode && mode === "ha"))
        .map(({ vmid }) => vmid);
      if ((withMode && !all) || !vms.length) return;
      const upid = await send<string>(post(url`/nodes/${node}/migrateall`, { ...options, vms: vms.join() }));
      reportTask(upid).catch((error) => toast(errorText(error), "error"));
    },
  });
}

function Plan({ node, active, usesHa }: { node: string; active: boolean; usesHa: boolean }) {
  const [options, setOptions] = useState<DrainOptions>({ "with-local-disks": true });
  const [checks, setChecks] = useState(0);
  const checkAgain = () => setChecks((count) => count + 1);
  const here = new Map(guests.value.filter((guest) => guest.node === node).map((guest) => [guest.vmid, guest]));
  const others = onlineNodes.value.filter((name) => name !== node);
  const withMode = usesHa && !active;
  const params = { ...options, maintenance: withMode };
  // The check asks the other nodes about each guest, so it is repeated only if something relevant has changed.
  const key = [checks, others, params, [...here.values()].map(({ vmid, status, hastate }) => [vmid, status, hastate])];
  const load = () => get<Row<"/nodes/{node}/drain-plan">[]>(url`/nodes/${node}/drain-plan`, params);
  const { data, error } = useQuery(JSON.stringify(key), load, { live: false });
  const steps = data?.flatMap((step): Step[] => {
    const guest = here.get(step.vmid);
    if (!guest) return [];
    const locked = guest.lock && step.target && { target: "", cause: t`the guest is locked (${guest.lock})` };
    return [{ ...step, guest, ...locked }];
  });
  const label = withMode ? t`Start maintenance` : t`Migrate all guests`;
  const disabled =
    (withMode && needs("/", "Sys.Console")) ||
    noQuorum() ||
    (!steps && t`The check has not finished`) ||
    (!withMode && !steps?.some(({ target }) => target) && t`No guest can move`);
  const toolbar = (
    <>
      <select
        aria-label={t`Target node`}
        value={options.target ?? ""}
        onChange={(event) => setOptions({ ...options, target: event.currentTarget.value || undefined })}
      >
        <option value="">{t`Spread over all nodes`}</option>
        {others.map((name) => (
          <option key={name}>{name}</option>
        ))}
      </select>
      <label class="inline">
        <input
          type="checkbox"
          checked={options["with-local-disks"]}
          onChange={(event) => setOptions({ ...options, "with-local-disks": event.currentTarget.checked })}
        />
        {t`Copy local disks`}
      </label>
      <Button label={t`Check again`} icon={RefreshCw} iconOnly run={checkAgain} />
      <Button
        label={label}
        primary
        disabled={disabled}
        run={() => confirmStart(label, node, steps ?? [], options, withMode)}
      />
    </>
  );
  return (
    <Table
      title={t`Plan`}
      query={{ data: steps?.toSorted((a, b) => Number(Boolean(a.target)) - Number(Boolean(b.target))), error }}
      rowKey={({ vmid }) => vmid}
      toolbar={toolbar}
      empty={t`No guests are on ${node}.`}
      columns={[
        {
          title: t`Guest`,
          value: ({ guest }) => resourceName(guest),
          render: ({ guest }) => <ResourceLink resource={guest} />,
        },
        {
          title: t`Result`,
          value: "target",
          render: ({ target }) => (
            <Badge tone={target ? "ok" : "warning"}>{target ? t`Moves to ${target}` : t`Stays here`}</Badge>
          ),
        },
        {
          title: t`Details`,
          value: "cause",
          wrap: true,
          render: ({ guest, target, mode, cause }) =>
            target ? MODES[mode] : <Obstacles guest={guest} cause={cause} onFixed={checkAgain} />,
        },
      ]}
    />
  );
}

function Flow({ node, status }: { node: string; status: HaStatus }) {
  const [active, usesHa] = [isInMaintenance(status, node), status.resources.length > 0];
  const drain = recentTasks.value?.find((task) => task.type === "migrateall" && task.node === node && !task.status);
  const blocked = nodeOffline(node) ?? needs("/", "VM.Migrate");
  const toggle = (label: string, intro: string) => (
    <Button
      label={label}
      disabled={needs("/", "Sys.Console") ?? noQuorum()}
      run={() =>
        openForm({
          title: `${label}: ${node}`,
          submitLabel: label,
          intro,
          request: () => put(maintenancePath(node), { enabled: !active }),
        })
      }
    />
  );
  return (
    <>
      {active ? (
        <Notice tone="warning">
          <p>{t`${node} is in maintenance mode. HA places no guests on it.`}</p>
          {toggle(t`End maintenance`, t`The HA guests that left for maintenance return to this node.`)}
        </Notice>
      ) : (
        <Notice>
          <p>
            {sentences(
              t`Empty the node before you reboot or repair it.`,
              usesHa
                ? t`HA keeps its guests away until you end maintenance.`
                : t`No guest uses HA, so no maintenance mode is needed.`,
            )}
          </p>
          {blocked && usesHa && !nodeOffline(node) && toggle(t`Start maintenance`, t`Only the HA guests move.`)}
        </Notice>
      )}
      {blocked && <Notice tone="neutral">{t`Guests cannot be migrated. ${blocked}.`}</Notice>}
      {drain && (
        <Card title={t`Migrating guests`}>
          <TaskView key={drain.upid} upid={drain.upid} />
        </Card>
      )}
      {drain || blocked ? <GuestList node={node} /> : <Plan node={node} active={active} usesHa={usesHa} />}
    </>
  );
}

export default function Maintenance({ node }: { node: string }) {
  const status = useApi<HaStatus>(STATUS, {}, { pollMs: 5000 });
  return <Loaded query={status}>{(data) => <Flow node={node} status={data} />}</Loaded>;
}
