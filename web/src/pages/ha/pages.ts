import { HeartPulse, Wrench } from "lucide-preact";
import { t } from "@/lib/i18n";
import type { Pages } from "@/pages/registry";
import { can } from "@/state";

const visible = () => can("/", "Sys.Audit");

export const pages: Pages = {
  datacenter: [
    {
      id: "ha",
      title: t`High availability`,
      icon: HeartPulse,
      order: 30,
      visible,
      load: () => import("./HighAvailability"),
    },
  ],
  node: [
    { id: "maintenance", title: t`Maintenance`, icon: Wrench, order: 30, visible, load: () => import("./Maintenance") },
  ],
};
