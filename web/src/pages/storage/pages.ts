import { Database, Disc, FileBox, FileCode, Gauge, HardDrive, Import, type LucideIcon, Trash2 } from "lucide-preact";
import { h } from "preact";
import { splitList } from "@/lib/format";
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
      title: "Storage",
      icon: Database,
      order: 40,
      visible: () => canAnywhere("Datastore.Audit", "Datastore.Allocate"),
      load: () => import("./Storages"),
    },
    {
      id: "trash",
      title: "Trash",
      icon: Trash2,
      order: 41,
      visible: () => can("/storage", "Datastore.Allocate"),
      load: () => import("./Trash"),
    },
  ],
  storage: [
    { id: "summary", title: "Summary", icon: Gauge, order: 10, load: () => import("./Summary") },
    contentPage("Guest disks", HardDrive, "images", "rootdir"),
    contentPage("ISO images", Disc, "iso"),
    contentPage("CT templates", FileBox, "vztmpl"),
    contentPage("Disk images", Import, "import"),
    contentPage("Snippets", FileCode, "snippets"),
  ],
};
