import { ChartLine } from "lucide-preact";
import type { Pages } from "@/pages/registry";
import { can } from "@/state";

export const pages: Pages = {
  datacenter: [
    {
      id: "metric-servers",
      title: "Metric servers",
      icon: ChartLine,
      order: 66,
      visible: () => can("/", "Sys.Audit"),
      load: () => import("./MetricServers"),
    },
  ],
};
