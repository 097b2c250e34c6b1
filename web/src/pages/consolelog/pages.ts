import { ScrollText } from "lucide-preact";
import { t } from "@/lib/i18n";
import type { Pages } from "@/pages/registry";
import { can } from "@/state";

export const pages: Pages = {
  guest: [
    {
      id: "console-log",
      title: t`Console log`,
      icon: ScrollText,
      order: 81,
      visible: ({ guest }) => !guest.template && can(`/vms/${guest.vmid}`, "VM.Console"),
      load: () => import("./ConsoleLog"),
    },
  ],
};
