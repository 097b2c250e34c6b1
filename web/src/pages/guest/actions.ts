/** What can be done with a guest, for its header, the menus and the search. Dialogs load when they are opened. */

import { Archive, ArrowRightLeft, Camera, Copy, FileBox, HeartPulse, SquareTerminal, Tag, Trash2 } from "lucide-preact";
import type { Guest } from "@/api";
import { t } from "@/lib/i18n";
import { link, navigate, needs, nodeOffline, nodes, noQuorum, onlineNodes } from "@/state";
import { type Action, storageOptions } from "@/ui";
import { canBeUnlocked, isHaManaged, powerActions, refusal, unlockAction, unreachable } from "./power";

export function backUpAction(guest: Guest): Action {
  const noStorage = !storageOptions(guest.node, "backup").length;
  return {
    label: t`Back up now`,
    icon: Archive,
    disabled: refusal(guest, "VM.Backup") ?? (noStorage && t`You can use no backup storage on ${guest.node}`),
    run: async () => (await import("../backup/backUp")).backUp(guest),
  };
}

function haAction(guest: Guest): Action {
  return {
    label: guest.hastate ? t`Manage HA` : t`Enable HA`,
    icon: HeartPulse,
    disabled: needs("/", "Sys.Console") ?? noQuorum() ?? (guest.hastate ? undefined : nodeOffline(guest.node)),
    run: async () =>
      guest.hastate ? (await import("../ha/manageHa")).manageHa(guest) : (await import("./lifecycle")).enableHa(guest),
  };
}

async function editTags(guest: Guest) {
  const [{ editConfig }, { TAGS }] = await Promise.all([import("./config"), import("./fields")]);
  return editConfig(guest, t`Tags`, [TAGS]);
}

/** Return all actions in the order of a menu. Those that never apply to this kind of guest are left out. */
export function guestActions(guest: Guest, paused = Boolean(guest.paused)): Action[] {
  const lifecycle = () => import("./lifecycle");
  const isReal = !guest.template;
  const hasOtherNode = onlineNodes.value.some((node) => node !== guest.node);
  const whileStopped = refusal(guest, "VM.Allocate") ?? (guest.status !== "stopped" && t`Stop the guest first`);
  const isOrphan = !nodes.value.some(({ node }) => node === guest.node);
  const entries: (Action | false)[] = [
    canBeUnlocked(guest) && unlockAction(guest),
    ...powerActions(guest, paused),
    isReal && {
      label: t`Console`,
      icon: SquareTerminal,
      startsGroup: true,
      disabled: unreachable(guest, "VM.Console"),
      run: () => navigate(link("guest", guest.vmid, "console")),
    },
    isReal && {
      label: t`Take snapshot`,
      icon: Camera,
      disabled: refusal(guest, "VM.Snapshot"),
      run: async () => (await import("./Snapshots")).takeSnapshot(guest),
    },
    backUpAction(guest),
    nodes.value.length > 1 && {
      label: t`Migrate`,
      icon: ArrowRightLeft,
      disabled: refusal(guest, "VM.Migrate") ?? (!hasOtherNode && t`No other node is online`),
      run: async () => (await import("./migrate")).migrate(guest),
    },
    {
      label: t`Clone`,
      icon: Copy,
      disabled: refusal(guest, "VM.Clone"),
      run: async () => (await lifecycle()).clone(guest),
    },
    {
      label: t`Edit tags`,
      icon: Tag,
      startsGroup: true,
      disabled: refusal(guest, "VM.Config.Options"),
      run: () => editTags(guest),
    },
    isReal && haAction(guest),
    isReal &&
      guest.type === "lxc" && {
        label: t`Update OCI image`,
        icon: FileBox,
        disabled: refusal(guest, "VM.Config.Disk"),
        run: async () => (await lifecycle()).updateImage(guest),
      },
    isReal && {
      label: t`Convert to template`,
      icon: FileBox,
      disabled: whileStopped || (isHaManaged(guest) && t`Remove the guest from HA first`),
      run: async () => (await lifecycle()).convertToTemplate(guest),
    },
    {
      label: t`Delete`,
      icon: Trash2,
      danger: true,
      // Any node can delete the guests of a node that was removed from the cluster.
      disabled: isOrphan ? needs(`/vms/${guest.vmid}`, "VM.Allocate") : whileStopped,
      run: async () => (await lifecycle()).destroy(guest),
    },
  ];
  return entries.filter((entry) => entry !== false);
}
