/** Actions on several guests at once. */
import { signal } from "@preact/signals";
import { type ApiRequest, errorText, type Guest, post, put, send } from "@/api";
import { cliCommand } from "@/lib/cli";
import { plural, splitList } from "@/lib/format";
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
const DONE = "Done";

function power(label: string, verb: string, from: string, warning?: string): Operation {
  return {
    label,
    warning,
    privilege: "VM.PowerMgmt",
    request: (guest) => !guest.template && guest.status === from && post(`${guestPath(guest)}/status/${verb}`),
  };
}

const OPERATIONS: Operation[] = [
  power("Start", "start", "stopped"),
  power("Shut down", "shutdown", "running"),
  power("Reboot", "reboot", "running"),
  {
    label: "Migrate",
    privilege: "VM.Migrate",
    fields: [
      {
        name: "target",
        label: "Target node",
        required: true,
        options: () => onlineNodes.value,
        hint: "Running containers are restarted.",
      },
    ],
    request: (guest, values) => guest.node !== values.target && migrationRequest(guest, values),
  },
  {
    label: "Tag",
    privilege: "VM.Config.Options",
    fields: [{ ...TAGS, label: "Tags to add", required: true }],
    request: (guest, { tags }) =>
      put(configPath(guest), { tags: [...new Set(splitList([guest.tags, tags]))].join(";") }),
  },
  power(
    "Stop",
    "stop",
    "running",
    "The guests are powered off immediately. Data that they have not written to disk is lost.",
  ),
];

function openBulk({ label, warning, fields, request }: Operation, selected: Guest[]) {
  const title = `${label} ${plural(selected.length, "guest")}`;
  const results = signal<Record<number, string>>({});
  const failures = new Set<number>();
  const report = (guest: Guest, text: string) => {
    results.value = { ...results.value, [guest.vmid]: text };
  };
  // Stopping is the only operation that a lock allows.
  const obstacle = (guest: Guest) =>
    nodeOffline(guest.node) ??
    (guest.lock && label !== "Stop" && !(label === "Start" && guest.lock === "suspended")
      ? `The guest is locked (${guest.lock})`
      : undefined);
  const outcome = (guest: Guest, values: Values) =>
    results.value[guest.vmid] ??
    (obstacle(guest) ? `Skipped: ${obstacle(guest)}` : request(guest, values) ? "Ready" : "Nothing to do");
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
        report(guest, "Running…");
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
    if (failed.length) throw new Error(`${plural(failed.length, "guest")} failed: ${failed.join(", ")}`);
    const skipped = selected.filter(obstacle).length;
    toast(skipped ? `${title}: ${skipped} skipped` : `${title}: done`, skipped ? "warning" : "ok");
  }

  return openForm({
    title,
    fields,
    submit,
    submitLabel: label,
    danger: Boolean(warning),
    intro: `${warning ?? ""} Keep this browser tab open until all guests are done.`,
    cli: (values) =>
      remaining(values)
        .map(({ pending }) => cliCommand(pending))
        .join("\n"),
    preview: (values) => (
      <Table
        query={{ data: selected }}
        columns={[
          { title: "Guest", value: guestLabel },
          {
            title: "Result",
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
        ? `Requires ${operation.privilege} on /vms/${denied.vmid}`
        : selected.every(({ node }) => nodeOffline(node)) && nodeOffline(selected[0].node),
      run: () => openBulk(operation, selected),
    };
  });
}
