import { Network, Waypoints } from "lucide-preact";
import { t } from "@/lib/i18n";
import type { Pages } from "@/pages/registry";
import { can } from "@/state";

export const pages: Pages = {
  datacenter: [
    {
      id: "sdn",
      title: "SDN",
      icon: Waypoints,
      order: 50,
      load: () => import("./Sdn"),
      visible: () => can("/sdn", "SDN.Audit"),
    },
  ],
  node: [
    {
      id: "network",
      title: t`Network`,
      icon: Network,
      order: 50,
      load: () => import("./Network"),
      visible: ({ node }) => can(`/nodes/${node}`, "Sys.Audit"),
    },
  ],
};
