import { ScrollText } from "lucide-preact";
import type { Pages } from "@/pages/registry";
import { can } from "@/state";

export const pages: Pages = {
  guest: [
    {
      id: "console-log",
      title: "Console log",
      icon: ScrollText,
      order: 81,
      visible: ({ guest }) => !guest.template && can(`/vms/${guest.vmid}`, "VM.Console"),
      load: () => import("./ConsoleLog"),
    },
  ],
};
