/** The dialog that starts a rolling update of the cluster or of one node. */

import { post, type Result, useApi } from "@/api";
import { shellCommand } from "@/lib/cli";
import { sentences } from "@/lib/format";
import { msgid, plural, t, verbatim } from "@/lib/i18n";
import { link, navigate, needs, nodes, noQuorum } from "@/state";
import { type Field, Loaded, labelled, Notice, openForm, type Values } from "@/ui";

export type Plan = Result<"/cluster/update/plan">;
export type NodePlan = Plan["nodes"][number];

const PRIVILEGES = ["Sys.Modify", "Sys.PowerMgmt", "Sys.Console", "VM.Migrate", "VM.PowerMgmt"];
const ACTIONS: Record<string, string> = {
  migrate: t`Migrated live and back`,
  restart: t`Restarted on another node and back`,
  stop: t`Shut down during the reboot`,
  wait: t`Locked by a task`,
};

export const PERMISSIONS: Field[] = [
  { name: "restart-containers", label: t`Restart containers to move them` },
  { name: "stop-guests", label: t`Shut down guests that cannot move`, hint: t`They start again after the reboot.` },
  { name: "allow-removals", label: t`Allow package removals` },
  {
    name: "allow-degraded",
    label: t`Allow a degraded cluster`,
    hint: t`Continue with a node offline, without failover capacity, or without quorum during a reboot.`,
  },
].map((field) => ({ ...field, type: "checkbox", wide: true }));

export const needsUpdateRights = () => PRIVILEGES.map((name) => needs("/", name)).find(Boolean);
export const cannotUpdate = () => needsUpdateRights() ?? noQuorum();
export const changedPackages = ({ packages }: NodePlan) => packages.filter(({ action }) => action !== "keep");
export const permissionFlags = (values: Values) =>
  PERMISSIONS.filter(({ name }) => values[name]).map(({ name }) => `--${name}`);

/** Replace the command-line options in a server message by the labels of their check boxes. */
export function withLabels(message: string): string {
  return PERMISSIONS.reduce((text, { name, label }) => text.replaceAll(`--${name}`, `“${label}”`), message).replace(
    verbatim(" with --node"),
    "",
  );
}

function NodePreview({ plan }: { plan: NodePlan }) {
  const vmids = (action: string) => plan.guests.filter((guest) => guest.action === action).map(({ vmid }) => vmid);
  const actions = plan.reboot ? Object.keys(ACTIONS).filter((action) => vmids(action).length) : [];
  return (
    <li>
      <strong>{plan.name}</strong>: {plural(changedPackages(plan).length, msgid`# package`, `# packages`)},{" "}
      {plan.reboot ? t`then a reboot` : t`no reboot expected`}.
      {actions.map((action) => ` ${ACTIONS[action]}: ${vmids(action).join(", ")}.`)}
    </li>
  );
}

function Preview({ values }: { values: Values }) {
  const { timeout: _, ...params } = values;
  const query = useApi<Plan>("/cluster/update/plan", params, { live: false });
  return (
    <Loaded query={query}>
      {({ nodes: plans }) => (
        <>
          <ol aria-label={t`Plan`}>
            {plans.map((plan) => (
              <NodePreview key={plan.name} plan={plan} />
            ))}
          </ol>
          {(["blockers", "warnings"] as const).map((kind) => {
            const lines = plans.flatMap((plan) => plan[kind].map((text) => `${plan.name}: ${withLabels(text)}.`));
            return (
              lines.length > 0 && (
                <Notice key={kind} tone={kind === "blockers" ? "error" : "warning"}>
                  {lines.map((line) => (
                    <p key={line}>{line}</p>
                  ))}
                </Notice>
              )
            );
          })}
        </>
      )}
    </Loaded>
  );
}

export function startUpdate(node?: string) {
  const withNode = (values: Values): Values => (node ? { ...values, nodes: node } : values);
  const selection: Field = {
    name: "nodes",
    label: t`Nodes`,
    type: "multiselect",
    options: nodes.value.map((one) => one.node),
    hint: t`Select none to update all.`,
  };
  return openForm({
    title: node ? t`Upgrade ${node}` : t`Update the cluster`,
    submitLabel: t`Start`,
    intro: sentences(
      node ? t`The node installs its updates.` : t`One at a time, each node installs its updates.`,
      t`If it must reboot, its guests move to other nodes and return afterwards.`,
    ),
    fields: [
      ...(node ? [] : [selection]),
      {
        name: "reboot",
        label: t`Reboot`,
        options: labelled({ auto: t`If needed`, always: t`Always`, never: t`Never` }),
        required: true,
      },
      ...PERMISSIONS,
      { name: "with-local-disks", label: t`Copy local disks`, type: "checkbox", default: 1, advanced: true },
      {
        name: "timeout",
        label: t`Seconds to wait for a node`,
        type: "number",
        min: 60,
        max: 86400,
        placeholder: "1800",
        advanced: true,
      },
    ],
    preview: (values) => <Preview values={withNode(values)} />,
    request: (values) => post("/cluster/update", withNode(values)),
    cli: (values) =>
      shellCommand(
        ...["kvorum", "cluster", "update"],
        ...String(withNode(values).nodes ?? "")
          .split(",")
          .flatMap((name) => (name ? ["--node", name] : [])),
        ...(values.reboot && values.reboot !== "auto" ? ["--reboot", String(values.reboot)] : []),
        ...permissionFlags(values),
        ...(values["with-local-disks"] ? [] : ["--without-local-disks"]),
        ...(values.timeout ? ["--node-timeout", String(values.timeout)] : []),
      ),
    onDone: () => navigate(link("datacenter", "update")),
  });
}
