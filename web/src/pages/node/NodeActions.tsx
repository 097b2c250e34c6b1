import { Play, Power, RotateCw, Square, SquareTerminal, Wrench } from "lucide-preact";
import { type Params, post, url } from "@/api";
import { plural } from "@/lib/format";
import { guests, link, navigate, needs, nodeOffline, noQuorum } from "@/state";
import { type Action, confirmAction, Menu, openForm } from "@/ui";

export function nodeActions(node: string): Action[] {
  const offline = nodeOffline(node);
  const running = plural(
    guests.value.filter((guest) => guest.node === node && guest.status === "running").length,
    "running guest",
  );
  const request = (route: string, params?: Params) => post(url`/nodes/${node}/${route}`, params);
  const guestPower = needs("/vms", "VM.PowerMgmt") ?? offline;
  const power = (label: string, command: string) => ({
    label: `${label} node`,
    danger: true,
    disabled: needs(`/nodes/${node}`, "Sys.PowerMgmt") ?? offline,
    run: () =>
      confirmAction(
        `${label} ${node}`,
        `The node has ${running}. Guests are shut down, unless the HA shutdown policy migrates them.`,
        request("status", { command }),
        label,
      ),
  });
  const startAll = () =>
    openForm({
      title: `Start guests on ${node}`,
      submitLabel: "Start",
      intro: "The guests that start at boot are started in their start order.",
      fields: [{ name: "force", label: "Also start all other guests", type: "checkbox" }],
      request: (values) => request("startall", values),
    });
  return [
    {
      label: "Open shell",
      icon: SquareTerminal,
      disabled: needs(`/nodes/${node}`, "Sys.Console") ?? offline,
      run: () => navigate(link("node", node, "shell")),
    },
    { label: "Start all guests", icon: Play, startsGroup: true, disabled: guestPower ?? noQuorum(), run: startAll },
    {
      label: "Shut down all guests",
      icon: Square,
      disabled: guestPower,
      run: () =>
        confirmAction(
          `Shut down all guests on ${node}`,
          `The node has ${running}. Guests that do not shut down in time are powered off.`,
          request("stopall"),
          "Shut down",
        ),
    },
    {
      label: "Maintenance: migrate all guests",
      icon: Wrench,
      disabled: needs("/", "Sys.Audit"),
      run: () => navigate(link("node", node, "maintenance")),
    },
    { ...power("Reboot", "reboot"), icon: RotateCw, startsGroup: true },
    { ...power("Shut down", "shutdown"), icon: Power },
  ];
}

export function NodeActions({ node }: { node: string }) {
  return <Menu label="Actions" actions={() => nodeActions(node)} />;
}
