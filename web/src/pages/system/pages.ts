import { Cog, Library, PackagePlus, ScrollText } from "lucide-preact";
import { t } from "@/lib/i18n";
import type { Pages } from "@/pages/registry";
import { can } from "@/state";

const requires =
  (privilege: string) =>
  ({ node }: { node: string }) =>
    can(`/nodes/${node}`, privilege);

export const pages: Pages = {
  node: [
    {
      id: "updates",
      title: t`Updates`,
      icon: PackagePlus,
      order: 27,
      visible: requires("Sys.Audit"),
      load: () => import("./Updates"),
    },
    {
      id: "repositories",
      title: t`Repositories`,
      icon: Library,
      order: 28,
      visible: requires("Sys.Audit"),
      load: () => import("./Repositories"),
    },
    {
      id: "services",
      title: t`Services`,
      icon: Cog,
      order: 62,
      visible: requires("Sys.Audit"),
      load: () => import("./Services"),
    },
    {
      id: "journal",
      title: t`Journal`,
      icon: ScrollText,
      order: 79,
      visible: requires("Sys.Syslog"),
      load: () => import("./Journal"),
    },
  ],
};
