import { Clock } from "lucide-preact";
import { t } from "@/lib/i18n";
import type { Pages } from "@/pages/registry";
import { can } from "@/state";

export const pages: Pages = {
  node: [
    {
      id: "time",
      title: t`Time`,
      icon: Clock,
      order: 61,
      visible: ({ node }) => can(`/nodes/${node}`, "Sys.Audit"),
      load: () => import("./Time"),
    },
  ],
};
