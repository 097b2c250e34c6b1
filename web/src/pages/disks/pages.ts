import { HardDrive, Layers, PackageOpen, SearchX } from "lucide-preact";
import { t } from "@/lib/i18n";
import type { Pages } from "@/pages/registry";
import { can } from "@/state";

export const pages: Pages = {
  node: [
    {
      id: "disks",
      title: t`Disks`,
      icon: HardDrive,
      order: 41,
      visible: ({ node }) => can(`/nodes/${node}`, "Sys.Audit"),
      load: () => import("./Disks"),
    },
    {
      id: "pools",
      title: t`Disk pools`,
      icon: Layers,
      order: 42,
      visible: () => can("/", "Sys.Audit"),
      load: () => import("./Pools"),
    },
  ],
  storage: [
    {
      id: "appliances",
      title: t`Appliances`,
      icon: PackageOpen,
      order: 41,
      visible: ({ storage }) => /import/.test(storage.content ?? ""),
      load: () => import("./Appliances"),
    },
    {
      id: "orphans",
      title: t`Orphaned disks`,
      icon: SearchX,
      order: 42,
      visible: ({ storage }) =>
        /images|rootdir/.test(storage.content ?? "") && can(`/storage/${storage.storage}`, "Datastore.Allocate"),
      load: () => import("./Orphans"),
    },
  ],
};
