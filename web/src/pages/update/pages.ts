import { PackageCheck } from "lucide-preact";
import { t } from "@/lib/i18n";
import type { Pages } from "@/pages/registry";
import { can } from "@/state";

export const pages: Pages = {
  datacenter: [
    {
      id: "update",
      title: t`Cluster update`,
      icon: PackageCheck,
      order: 21,
      visible: () => can("/", "Sys.Audit"),
      load: () => import("./ClusterUpdate"),
    },
  ],
};
