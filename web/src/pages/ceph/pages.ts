import { Boxes } from "lucide-preact";
import { verbatim } from "@/lib/i18n";
import type { Pages } from "@/pages/registry";
import { can } from "@/state";

export const pages: Pages = {
  datacenter: [
    {
      id: "ceph",
      title: verbatim("Ceph"),
      icon: Boxes,
      order: 42,
      visible: () => can("/", "Sys.Audit"),
      load: () => import("./Ceph"),
    },
  ],
};
