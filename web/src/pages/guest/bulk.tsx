/** Actions on several guests at once. */

import { signal } from "@preact/signals";
import { type ApiRequest, errorText, type Guest, post, put, send } from "@/api";
import { cliCommand } from "@/lib/cli";
import { sentences, splitList } from "@/lib/format";
import { msgid, plural, t } from "@/lib/i18n";
import { can, guestLabel, guestPath, nodeOffline, onlineNodes } from "@/state";
import { isUpid, waitForTask } from "@/state/tasks";
import { type Action, type Field, openForm, Problem, Table, toast, type Values } from "@/ui";
import { configPath } from "./config";
import { TAGS } from "./fields";
import { migrationRequest } from "./migrate";

interface Operation {
  label: string;
  privilege: string;
  warning?: string;
  fields?: Field[];
  /** Return false if there is nothing to do for the guest. */
  request: (guest: Guest, values: Values) => ApiRequest | false;
}

const PARALLEL = 4;
const DONE = t`Done`;

function power(label: string, verb: string, from: string, warning?: string): Operation {
  return {
    label,
    warning,
    privilege: "VM.PowerMgmt",
    request: (guest) => !guest.template && guest.status === from && post(`${guestPath(guest)}/status/${verb}`),
  };
}

const OPERATIONS: Operation[] = [
  power(t`Start`, "start", "stopped"),
  power(t`Shut down`, "shutdown", "running"),
  power(t`Reboot`, "reboot", "running"),
  {
    label: t`Migrate`,
    privilege: "VM.Migrate",
    fields: [
      {
        name: "target",
        label: t`Target node`,
        required: true,
        options: () => onlineNodes.value,
        hint: t`Running containers are restarted.`,
      },
    ],
    request: (guest, values) => guest.node !== values.target && migrationRequest(guest, values),
  },
  {
    label: t`Tag`,
    privilege: "VM.Config.Options",
    fields: [{ ...TAGS, label: t`Tags to add`, required: true }],
    request: (guest, { tags }) =>
      put(configPath(guest), { tags: [...new Set(splitList([guest.tags, tags]))].join(";") }),
  },
  power(
    t`Stop`,
    "stop",
    "running",
    t`The guests are powered off immediately. Data that they have not written to disk is lost.`,
  ),
];

function openBulk({ label, warning, fields, request }: Operation, selected: Guest[]) {
  const title = `${label} ${plural(selected.length, msgid`# guest`, `# guests`)}`;
  const results = signal<Record<number, string>>({});
  const failures = new Set<number>();
  const report = (guest: Guest, text: string) => {
    results.value = { ...results.value, [guest.vmid]: text };
  };
  // Stopping is the only operation that a lock allows.
  const obstacle = (guest: Guest) =>
    nodeOffline(guest.node) ??
    (guest.lock && label !== t`Stop` && !(label === t`Start` && guest.lock === "suspended")
      ? t`The guest is locked (${guest.lock})`
      : undefined);
  const outcome = (guest: Guest, values: Values) =>
    results.value[guest.vmid] ??
    (obstacle(guest) ? t`Skipped: ${obstacle(guest)}` : request(guest, values) ? t`Ready` : t`Nothing to do`);
  const remaining = (values: Values) =>
    selected.flatMap((guest) => {
      const pending = results.value[guest.vmid] !== DONE && !obstacle(guest) && request(guest, values);
      return pending ? [{ guest, pending }] : [];
    });

  async function submit(values: Values) {
    // The workers share one iterator.
    const queue = remaining(values).values();
    async function work() {
      for (const { guest, pending } of queue) {
        failures.delete(guest.vmid);
        report(guest, t`Running…`);
        try {
          const response = await send(pending);
          if (isUpid(response)) await waitForTask(response);
          report(guest, DONE);
        } catch (error) {
          failures.add(guest.vmid);
          report(guest, errorText(error));
        }
      }
    }
    await Promise.all(Array.from({ length: PARALLEL }, work));
    const failed = remaining(values).map(({ guest }) => guest.vmid);
    if (failed.length)
      throw new Error(t`${plural(failed.length, msgid`# guest`, `# guests`)} failed: ${failed.join(", ")}`);
    const skipped = selected.filter(obstacle).length;
    toast(skipped ? t`${title}: ${skipped} skipped` : t`${title}: done`, skipped ? "warning" : "ok");
  }

  return openForm({
    title,
    fields,
    submit,
    submitLabel: label,
    danger: Boolean(warning),
    intro: sentences(warning, t`Keep this browser tab open until all guests are done.`),
    cli: (values) =>
      remaining(values)
        .map(({ pending }) => cliCommand(pending))
        .join("\n"),
    preview: (values) => (
      <Table
        query={{ data: selected }}
        columns={[
          { title: t`Guest`, value: guestLabel },
          {
            title: t`Result`,
            wrap: true,
            value: (guest) => outcome(guest, values),
            render: (guest) =>
              failures.has(guest.vmid) ? <Problem text={outcome(guest, values)} /> : outcome(guest, values),
          },
        ]}
      />
    ),
  });
}

export function bulkActions(selected: Guest[]): Action[] {
  return OPERATIONS.map((operation) => {
    const denied = selected.find((guest) => !can(`/vms/${guest.vmid}`, operation.privilege));
    return {
      label: operation.label,
      danger: Boolean(operation.warning),
      disabled: denied
        ? t`Requires ${operation.privilege} on /vms/${denied.vmid}`
        : selected.every(({ node }) => nodeOffline(node)) && nodeOffline(selected[0].node),
      run: () => openBulk(operation, selected),
    };
  });
}
