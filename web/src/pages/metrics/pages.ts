import { ChartLine } from "lucide-preact";
import { t } from "@/lib/i18n";
import type { Pages } from "@/pages/registry";
import { can } from "@/state";

export const pages: Pages = {
  datacenter: [
    {
      id: "metric-servers",
      title: t`Metric servers`,
      icon: ChartLine,
      order: 66,
      visible: () => can("/", "Sys.Audit"),
      load: () => import("./MetricServers"),
    },
  ],
};
