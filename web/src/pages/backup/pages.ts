import { Archive } from "lucide-preact";
import { splitList } from "@/lib/format";
import { t } from "@/lib/i18n";
import type { Pages } from "@/pages/registry";
import { can } from "@/state";

const page = { id: "backups", title: t`Backups`, icon: Archive, order: 45 };

export const pages: Pages = {
  datacenter: [{ ...page, visible: () => can("/", "Sys.Audit"), load: () => import("./Jobs") }],
  guest: [
    { ...page, visible: ({ guest }) => can(`/vms/${guest.vmid}`, "VM.Backup"), load: () => import("./GuestBackups") },
  ],
  storage: [
    {
      ...page,
      visible: ({ storage }) => splitList(storage.content).includes("backup"),
      load: () => import("./Backups"),
    },
  ],
};
