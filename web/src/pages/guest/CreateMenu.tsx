import { Box, Monitor, Plus } from "lucide-preact";
import { canAnywhere } from "@/state";
import { type Action, Menu } from "@/ui";

const ACTIONS: Action[] = [
  { label: "Virtual machine", icon: Monitor, run: async () => (await import("./wizards")).createVm() },
  { label: "Container", icon: Box, run: async () => (await import("./wizards")).createContainer() },
];

export function createActions(): Action[] {
  if (!canAnywhere("VM.Allocate")) return [];
  return ACTIONS.map((action) => ({ ...action, label: `Create ${action.label.toLowerCase()}` }));
}

export function CreateMenu() {
  return canAnywhere("VM.Allocate") ? <Menu label="Create" icon={Plus} primary actions={ACTIONS} /> : null;
}
