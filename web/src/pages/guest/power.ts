/** A guest's power and unlock actions, and the reasons why the server would refuse an operation on it. */

import { LockOpen, Moon, Pause, Play, Power, RotateCw, Square, Zap } from "lucide-preact";
import { type Guest, type Params, post, put, type Task } from "@/api";
import { c, t } from "@/lib/i18n";
import { guestLabel, guestPath, needs, nodeOffline, noQuorum, recentTasks } from "@/state";
import { type Action, confirmAction, openForm, runRequest } from "@/ui";

const CONSOLE_TASK = /proxy$|console$/;

export const isHibernated = (guest: Guest) => guest.lock === "suspended";

/** HA leaves an ignored resource alone, although the resource exists. */
export const isHaManaged = ({ hastate }: Guest) => Boolean(hastate) && hastate !== "ignored";

function lockReason(guest: Guest): string | undefined {
  if (isHibernated(guest)) return t`The VM is hibernated`;
  if (guest.lock === "broken") return t`The guest's configuration is invalid`;
  return guest.lock && t`The guest is locked (${guest.lock})`;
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
  const start = { label: t`Start`, icon: Play, disabled, run: () => runRequest(request("start")) };
  if (guest.template) return [];
  if (isHibernated(guest)) return [{ ...start, label: t`Resume`, disabled: offline ?? noQuorum() }];
  if (guest.status === "stopped") return [start];
  const stop = confirmed(
    { label: t`Stop`, icon: Square, danger: true, disabled: offline },
    "stop",
    t`The guest is powered off immediately. Data that it has not written to disk is lost.`,
    { "overrule-shutdown": 1 },
  );
  if (paused) return [{ ...start, label: t`Resume`, run: () => runRequest(request("resume")) }, stop];
  const vmOnly = [
    confirmed(
      {
        label: t`Hibernate`,
        icon: Moon,
        disabled:
          disabled ??
          refusal(guest, "VM.Config.Disk") ??
          (isHaManaged(guest) && t`A VM that HA manages cannot be hibernated`),
      },
      "suspend",
      t`The memory is saved to disk and the VM stops. The next start resumes it.`,
      { todisk: 1 },
    ),
    confirmed(
      { label: c("a VM").t`Reset`, icon: Zap, danger: true },
      "reset",
      t`The VM restarts immediately. Data that it has not written to disk is lost.`,
    ),
  ];
  const haContainer = !isVm && isHaManaged(guest) && t`A container that HA manages cannot be paused`;
  return [
    confirmed(
      { label: t`Shut down`, icon: Power, disabled: offline ?? lockReason(guest) },
      "shutdown",
      t`The operating system is asked to shut down.`,
    ),
    confirmed(
      { label: t`Reboot`, icon: RotateCw },
      "reboot",
      t`The guest shuts down and starts again. Pending changes are applied.`,
    ),
    confirmed(
      { label: t`Pause`, icon: Pause, disabled: disabled ?? haContainer },
      "suspend",
      t`The guest stays in memory but does not run until you resume it.`,
    ),
    ...(isVm ? vmOnly : []),
    stop,
  ];
}

export function unlockAction(guest: Guest): Action {
  const risk =
    guest.lock === "rollback"
      ? t`A rollback was interrupted, so the disks may be from different times. Rolling back again is safer.`
      : t`Unlock the guest only if the ${guest.lock} operation has stopped. It may have left its work unfinished.`;
  return {
    label: t`Unlock`,
    icon: LockOpen,
    disabled:
      needs("/", "Sys.Modify") ??
      unreachable(guest, "VM.Config.Options") ??
      noQuorum() ??
      (lockingTask(guest) && t`A task is still working on the guest`),
    run: () =>
      confirmAction(
        t`Unlock ${guestLabel(guest)}`,
        risk,
        put(`${guestPath(guest)}/config`, { delete: "lock", skiplock: 1 }),
        t`Unlock`,
      ),
  };
}

export const canBeUnlocked = (guest: Guest) => Boolean(guest.lock) && !isHibernated(guest) && guest.lock !== "broken";
