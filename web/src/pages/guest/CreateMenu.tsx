import { Box, Monitor, Plus } from "lucide-preact";
import { t } from "@/lib/i18n";
import { canAnywhere } from "@/state";
import { type Action, Menu } from "@/ui";

const ACTIONS: Action[] = [
  { label: t`Virtual machine`, icon: Monitor, run: async () => (await import("./wizards")).createVm() },
  { label: t`Container`, icon: Box, run: async () => (await import("./wizards")).createContainer() },
];

export function createActions(): Action[] {
  if (!canAnywhere("VM.Allocate")) return [];
  const [vm, container] = ACTIONS;
  return [
    { ...vm, label: t`Create virtual machine` },
    { ...container, label: t`Create container` },
  ];
}

export function CreateMenu() {
  return canAnywhere("VM.Allocate") ? <Menu label={t`Create`} icon={Plus} primary actions={ACTIONS} /> : null;
}
