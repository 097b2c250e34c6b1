/** What can be done with a guest, for its header, the menus and the search. Dialogs load when they are opened. */
import {
  Archive,
  ArrowRightLeft,
  Camera,
  Copy,
  FileBox,
  HeartPulse,
  LockOpen,
  Moon,
  Pause,
  Play,
  Power,
  RotateCw,
  Square,
  SquareTerminal,
  Tag,
  Trash2,
  Zap,
} from "lucide-preact";
import { type Guest, type Params, post, put, type Task } from "@/api";
import {
  guestLabel,
  guestPath,
  link,
  navigate,
  needs,
  nodeOffline,
  nodes,
  noQuorum,
  onlineNodes,
  recentTasks,
} from "@/state";
import { type Action, confirmAction, openForm, runRequest, storageOptions } from "@/ui";

const CONSOLE_TASK = /proxy$|console$/;

export const isHibernated = (guest: Guest) => guest.lock === "suspended";

/** HA leaves an ignored resource alone, although the resource exists. */
export const isHaManaged = ({ hastate }: Guest) => Boolean(hastate) && hastate !== "ignored";

function lockReason(guest: Guest): string | undefined {
  if (isHibernated(guest)) return "The VM is hibernated";
  if (guest.lock === "broken") return "The guest's configuration is invalid";
  return guest.lock && `The guest is locked (${guest.lock})`;
}

const unreachable = (guest: Guest, privilege: string) =>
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

export function backUpAction(guest: Guest): Action {
  const noStorage = !storageOptions(guest.node, "backup").length;
  return {
    label: "Back up now",
    icon: Archive,
    disabled: refusal(guest, "VM.Backup") ?? (noStorage && `You can use no backup storage on ${guest.node}`),
    run: async () => (await import("../backup/backUp")).backUp(guest),
  };
}

function haAction(guest: Guest): Action {
  return {
    label: guest.hastate ? "Manage HA" : "Enable HA",
    icon: HeartPulse,
    disabled: needs("/", "Sys.Console") ?? noQuorum() ?? (guest.hastate ? undefined : nodeOffline(guest.node)),
    run: async () =>
      guest.hastate ? (await import("../ha/manageHa")).manageHa(guest) : (await import("./lifecycle")).enableHa(guest),
  };
}

async function editTags(guest: Guest) {
  const [{ editConfig }, { TAGS }] = await Promise.all([import("./config"), import("./fields")]);
  return editConfig(guest, "Tags", [TAGS]);
}

/** Return all actions in the order of a menu. Those that never apply to this kind of guest are left out. */
export function guestActions(guest: Guest, paused = Boolean(guest.paused)): Action[] {
  const lifecycle = () => import("./lifecycle");
  const isReal = !guest.template;
  const hasOtherNode = onlineNodes.value.some((node) => node !== guest.node);
  const whileStopped = refusal(guest, "VM.Allocate") ?? (guest.status !== "stopped" && "Stop the guest first");
  const isOrphan = !nodes.value.some(({ node }) => node === guest.node);
  const entries: (Action | false)[] = [
    canBeUnlocked(guest) && unlockAction(guest),
    ...powerActions(guest, paused),
    isReal && {
      label: "Console",
      icon: SquareTerminal,
      startsGroup: true,
      disabled: unreachable(guest, "VM.Console"),
      run: () => navigate(link("guest", guest.vmid, "console")),
    },
    isReal && {
      label: "Take snapshot",
      icon: Camera,
      disabled: refusal(guest, "VM.Snapshot"),
      run: async () => (await import("./Snapshots")).takeSnapshot(guest),
    },
    backUpAction(guest),
    nodes.value.length > 1 && {
      label: "Migrate",
      icon: ArrowRightLeft,
      disabled: refusal(guest, "VM.Migrate") ?? (!hasOtherNode && "No other node is online"),
      run: async () => (await import("./migrate")).migrate(guest),
    },
    {
      label: "Clone",
      icon: Copy,
      disabled: refusal(guest, "VM.Clone"),
      run: async () => (await lifecycle()).clone(guest),
    },
    {
      label: "Edit tags",
      icon: Tag,
      startsGroup: true,
      disabled: refusal(guest, "VM.Config.Options"),
      run: () => editTags(guest),
    },
    isReal && haAction(guest),
    isReal && {
      label: "Convert to template",
      icon: FileBox,
      disabled: whileStopped || (isHaManaged(guest) && "Remove the guest from HA first"),
      run: async () => (await lifecycle()).convertToTemplate(guest),
    },
    {
      label: "Delete",
      icon: Trash2,
      danger: true,
      // Any node can delete the guests of a node that was removed from the cluster.
      disabled: isOrphan ? needs(`/vms/${guest.vmid}`, "VM.Allocate") : whileStopped,
      run: async () => (await lifecycle()).destroy(guest),
    },
  ];
  return entries.filter((entry) => entry !== false);
}
