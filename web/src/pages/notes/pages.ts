import { StickyNote } from "lucide-preact";
import { t } from "@/lib/i18n";
import type { Pages } from "@/pages/registry";
import { can } from "@/state";

const page = {
  id: "notes",
  title: t`Notes`,
  icon: StickyNote,
  order: 18,
  visible: () => can("/", "Sys.Audit"),
  load: () => import("./Notes"),
};

export const pages: Pages = { datacenter: [page], node: [page] };
