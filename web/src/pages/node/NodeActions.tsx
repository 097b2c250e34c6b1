import { Play, Power, RotateCw, Square, SquareTerminal, Wrench } from "lucide-preact";
import { type Params, post, url } from "@/api";
import { sentences } from "@/lib/format";
import { msgid, plural, t } from "@/lib/i18n";
import { guests, link, navigate, needs, nodeOffline, noQuorum } from "@/state";
import { type Action, confirmAction, Menu, openForm } from "@/ui";

export function nodeActions(node: string): Action[] {
  const offline = nodeOffline(node);
  const running = guests.value.filter((guest) => guest.node === node && guest.status === "running").length;
  const hasRunning = plural(running, msgid`The node has # running guest.`, `The node has # running guests.`);
  const request = (route: string, params?: Params) => post(url`/nodes/${node}/${route}`, params);
  const guestPower = needs("/vms", "VM.PowerMgmt") ?? offline;
  const power = (label: string, command: string) => ({
    label: command === "reboot" ? t`Reboot node` : t`Shut down node`,
    danger: true,
    disabled: needs(`/nodes/${node}`, "Sys.PowerMgmt") ?? offline,
    run: () =>
      confirmAction(
        `${label} ${node}`,
        sentences(hasRunning, t`Guests are shut down, unless the HA shutdown policy migrates them.`),
        request("status", { command }),
        label,
      ),
  });
  const startAll = () =>
    openForm({
      title: t`Start guests on ${node}`,
      submitLabel: t`Start`,
      intro: t`The guests that start at boot are started in their start order.`,
      fields: [{ name: "force", label: t`Also start all other guests`, type: "checkbox" }],
      request: (values) => request("startall", values),
    });
  return [
    {
      label: t`Open shell`,
      icon: SquareTerminal,
      disabled: needs(`/nodes/${node}`, "Sys.Console") ?? offline,
      run: () => navigate(link("node", node, "shell")),
    },
    { label: t`Start all guests`, icon: Play, startsGroup: true, disabled: guestPower ?? noQuorum(), run: startAll },
    {
      label: t`Shut down all guests`,
      icon: Square,
      disabled: guestPower,
      run: () =>
        confirmAction(
          t`Shut down all guests on ${node}`,
          sentences(hasRunning, t`Guests that do not shut down in time are powered off.`),
          request("stopall"),
          t`Shut down`,
        ),
    },
    {
      label: t`Maintenance: migrate all guests`,
      icon: Wrench,
      disabled: needs("/", "Sys.Audit"),
      run: () => navigate(link("node", node, "maintenance")),
    },
    { ...power(t`Reboot`, "reboot"), icon: RotateCw, startsGroup: true },
    { ...power(t`Shut down`, "shutdown"), icon: Power },
  ];
}

export function NodeActions({ node }: { node: string }) {
  return <Menu label={t`Actions`} actions={() => nodeActions(node)} />;
}
