import { type Guest, type Result, useApi } from "@/api";
import { t } from "@/lib/i18n";
import { guestPath } from "@/state";
import { Button, Menu } from "@/ui";
import { guestActions } from "./actions";
import { powerActions } from "./power";

export type GuestStatus = Result<"/nodes/{node}/qemu/{vmid}/status/current">;

/** The buttons in a guest's header. */
export function GuestActions({ guest }: { guest: Guest }) {
  const isRunningVm = guest.status === "running" && guest.type === "qemu";
  // The node's own answer is newer than the inventory.
  const { data } = useApi<GuestStatus>(isRunningVm ? `${guestPath(guest)}/status/current` : null);
  const paused = data ? /paused|io-error|suspended|prelaunch/.test(data.qmpstatus ?? "") : undefined;
  const actions = guestActions(guest, paused);
  const usual = powerActions(guest, paused).at(0)?.label ?? t`Clone`;
  const buttons = [usual, t`Console`, t`Migrate`].flatMap((name) => actions.filter(({ label }) => label === name));
  return (
    <>
      {buttons.map((action) => (
        <Button key={action.label} {...action} primary={action.label === usual && guest.status === "stopped"} />
      ))}
      <Menu label={t`More`} actions={actions.filter((action) => !buttons.includes(action))} />
    </>
  );
}
