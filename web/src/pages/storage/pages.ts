import { Database, Disc, FileBox, FileCode, Gauge, HardDrive, Import, type LucideIcon, Trash2 } from "lucide-preact";
import { h } from "preact";
import { splitList } from "@/lib/format";
import { t } from "@/lib/i18n";
import type { PageOf, Pages, ScopeProps } from "@/pages/registry";
import { can, canAnywhere } from "@/state";

function contentPage(title: string, icon: LucideIcon, ...types: string[]): PageOf<ScopeProps["storage"]> {
  return {
    id: types[0],
    title,
    icon,
    order: 20,
    visible: ({ storage }) => splitList(storage.content).some((type) => types.includes(type)),
    async load() {
      const { Volumes } = await import("./Volumes");
      return { default: ({ storage }) => h(Volumes, { storage, title, types }) };
    },
  };
}

export const pages: Pages = {
  datacenter: [
    {
      id: "storage",
      title: t`Storage`,
      icon: Database,
      order: 40,
      visible: () => canAnywhere("Datastore.Audit", "Datastore.Allocate"),
      load: () => import("./Storages"),
    },
    {
      id: "trash",
      title: t`Trash`,
      icon: Trash2,
      order: 41,
      visible: () => can("/storage", "Datastore.Allocate"),
      load: () => import("./Trash"),
    },
  ],
  storage: [
    { id: "summary", title: t`Summary`, icon: Gauge, order: 10, load: () => import("./Summary") },
    contentPage(t`Guest disks`, HardDrive, "images", "rootdir"),
    contentPage(t`ISO images`, Disc, "iso"),
    contentPage(t`CT templates`, FileBox, "vztmpl"),
    contentPage(t`Disk images`, Import, "import"),
    contentPage(t`Snippets`, FileCode, "snippets"),
  ],
};
