import { BrickWall } from "lucide-preact";
import { t } from "@/lib/i18n";
import type { Pages } from "@/pages/registry";
import { can } from "@/state";

const page = { id: "firewall", title: t`Firewall`, icon: BrickWall, order: 55, load: () => import("./Firewall") };

export const pages: Pages = {
  datacenter: [{ ...page, visible: () => can("/", "Sys.Audit") }],
  node: [{ ...page, visible: ({ node }) => can(`/nodes/${node}`, "Sys.Audit") }],
  guest: [page],
};
