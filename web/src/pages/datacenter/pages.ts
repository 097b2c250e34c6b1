import { Bell, Gauge, ListChecks, Logs, ScrollText, Settings, Usb, Waypoints } from "lucide-preact";
import { t } from "@/lib/i18n";
import type { Pages } from "@/pages/registry";
import { can } from "@/state";

const visible = () => can("/", "Sys.Audit");

export const pages: Pages = {
  datacenter: [
    { id: "summary", title: t`Overview`, icon: Gauge, order: 10, load: () => import("./Overview") },
    { id: "cluster", title: t`Cluster`, icon: Waypoints, order: 20, visible, load: () => import("./Cluster") },
    { id: "options", title: t`Options`, icon: Settings, order: 22, visible, load: () => import("./Options") },
    {
      id: "mappings",
      title: t`Device mappings`,
      icon: Usb,
      order: 35,
      visible: () => can("/mapping", "Mapping.Audit", "Mapping.Modify"),
      load: () => import("./Mappings"),
    },
    {
      id: "notifications",
      title: t`Notifications`,
      icon: Bell,
      order: 65,
      visible: () => can("/mapping/notifications", "Mapping.Audit", "Mapping.Modify"),
      load: () => import("./Notifications"),
    },
    { id: "tasks", title: t`Tasks`, icon: ListChecks, order: 80, load: () => import("./Tasks") },
    {
      id: "log",
      title: t`Cluster log`,
      icon: Logs,
      order: 83,
      visible,
      load: () => import("./ClusterLog"),
    },
    {
      id: "audit",
      title: t`Audit log`,
      icon: ScrollText,
      order: 84,
      visible,
      load: () => import("./Audit"),
    },
  ],
  node: [{ id: "tasks", title: t`Tasks`, icon: ListChecks, order: 80, load: () => import("./Tasks") }],
};
