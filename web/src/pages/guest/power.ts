/** A guest's power and unlock actions, and the reasons why the server would refuse an operation on it. */
import { LockOpen, Moon, Pause, Play, Power, RotateCw, Square, Zap } from "lucide-preact";
import { type Guest, type Params, post, put, type Task } from "@/api";
import { guestLabel, guestPath, needs, nodeOffline, noQuorum, recentTasks } from "@/state";
import { type Action, confirmAction, openForm, runRequest } from "@/ui";

const CONSOLE_TASK = /proxy$|console$/;

export const isHibernated = (guest: Guest) => guest.lock === "suspended";

/** HA leaves an ignored resource alone, although the resource exists. */
export const isHaManaged = ({ hastate }: Guest) => Boolean(hastate) && hastate !== "ignored";

function lockReason(guest: Guest): string | undefined {
  if (isHibernated(guest)) return "The VM is hibernated";
  if (guest.lock === "broken") return "The guest's configuration is invalid";
  return guest.lock && `The guest is locked (${guest.lock})`;
}

export const unreachable = (guest: Guest, privilege: string) =>
  needs(`/vms/${guest.vmid}`, privilege) ?? nodeOffline(guest.node);

/** Return the reason why the server would refuse an operation that needs this privilege. */
export const refusal = (guest: Guest, privilege: string) =>
  unreachable(guest, privilege) ?? noQuorum() ?? lockReason(guest);

/** Return the running task that probably holds the guest's lock. Users may not see the tasks of others. */
export function lockingTask(guest: Guest): Task | undefined {
  return recentTasks.value?.find(({ upid, status }) => {
    const [, node, , , , type, id] = upid.split(":");
    if (status || CONSOLE_TASK.test(type)) return false;
    return id === String(guest.vmid) || (guest.lock === "backup" && type === "vzdump" && node === guest.node && !id);
  });
}

/** Return the power actions that apply to the guest's state, the usual one first. */
export function powerActions(guest: Guest, paused = Boolean(guest.paused)): Action[] {
  const [isVm, offline] = [guest.type === "qemu", unreachable(guest, "VM.PowerMgmt")];
  const disabled = refusal(guest, "VM.PowerMgmt");
  const request = (verb: string, params?: Params) => post(`${guestPath(guest)}/status/${verb}`, params);
  const confirmed = (action: Omit<Action, "run">, verb: string, intro: string, params?: Params): Action => ({
    disabled,
    ...action,
    run: () =>
      openForm({
        title: `${action.label} ${guestLabel(guest)}`,
        intro,
        danger: action.danger,
        submitLabel: action.label,
        request: () => request(verb, params),
      }),
  });
  const start = { label: "Start", icon: Play, disabled, run: () => runRequest(request("start")) };
  if (guest.template) return [];
  if (isHibernated(guest)) return [{ ...start, label: "Resume", disabled: offline ?? noQuorum() }];
  if (guest.status === "stopped") return [start];
  const stop = confirmed(
    { label: "Stop", icon: Square, danger: true, disabled: offline },
    "stop",
    "The guest is powered off immediately. Data that it has not written to disk is lost.",
    { "overrule-shutdown": 1 },
  );
  if (paused) return [{ ...start, label: "Resume", run: () => runRequest(request("resume")) }, stop];
  const vmOnly = [
    confirmed(
      {
        label: "Hibernate",
        icon: Moon,
        disabled:
          disabled ??
          refusal(guest, "VM.Config.Disk") ??
          (isHaManaged(guest) && "A VM that HA manages cannot be hibernated"),
      },
      "suspend",
      "The memory is saved to disk and the VM stops. The next start resumes it.",
      { todisk: 1 },
    ),
    confirmed(
      { label: "Reset", icon: Zap, danger: true },
      "reset",
      "The VM restarts immediately. Data that it has not written to disk is lost.",
    ),
  ];
  const haContainer = !isVm && isHaManaged(guest) && "A container that HA manages cannot be paused";
  return [
    confirmed(
      { label: "Shut down", icon: Power, disabled: offline ?? lockReason(guest) },
      "shutdown",
      "The operating system is asked to shut down.",
    ),
    confirmed(
      { label: "Reboot", icon: RotateCw },
      "reboot",
      "The guest shuts down and starts again. Pending changes are applied.",
    ),
    confirmed(
      { label: "Pause", icon: Pause, disabled: disabled ?? haContainer },
      "suspend",
      "The guest stays in memory but does not run until you resume it.",
    ),
    ...(isVm ? vmOnly : []),
    stop,
  ];
}

export function unlockAction(guest: Guest): Action {
  const risk =
    guest.lock === "rollback"
      ? "A rollback was interrupted, so the disks may be from different times. Rolling back again is safer."
      : `Unlock the guest only if the ${guest.lock} operation has stopped. It may have left its work unfinished.`;
  return {
    label: "Unlock",
    icon: LockOpen,
    disabled:
      needs("/", "Sys.Modify") ??
      unreachable(guest, "VM.Config.Options") ??
      noQuorum() ??
      (lockingTask(guest) && "A task is still working on the guest"),
    run: () =>
      confirmAction(
        `Unlock ${guestLabel(guest)}`,
        risk,
        put(`${guestPath(guest)}/config`, { delete: "lock", skiplock: 1 }),
        "Unlock",
      ),
  };
}

export const canBeUnlocked = (guest: Guest) => Boolean(guest.lock) && !isHibernated(guest) && guest.lock !== "broken";
