import {
  Camera,
  Cloud,
  Cpu,
  Eye,
  Gauge,
  LayoutList,
  ListChecks,
  SlidersHorizontal,
  SquareTerminal,
} from "lucide-preact";
import { t } from "@/lib/i18n";
import type { Pages } from "@/pages/registry";
import { can } from "@/state";

const guestList = { id: "guests", title: t`Guests`, icon: LayoutList, order: 15, load: () => import("./GuestList") };

export const pages: Pages = {
  datacenter: [guestList],
  node: [guestList],
  pool: [guestList],
  guest: [
    { id: "summary", title: t`Summary`, icon: Gauge, order: 10, load: () => import("./Summary") },
    {
      id: "console",
      title: t`Console`,
      icon: SquareTerminal,
      order: 15,
      visible: ({ guest }) => !guest.template && can(`/vms/${guest.vmid}`, "VM.Console"),
      load: () => import("./Console"),
    },
    { id: "hardware", title: t`Hardware`, icon: Cpu, order: 20, load: () => import("./Hardware") },
    {
      id: "cloud-init",
      title: "Cloud-init",
      icon: Cloud,
      order: 25,
      visible: ({ guest }) => guest.type === "qemu",
      load: () => import("./CloudInit"),
    },
    { id: "options", title: t`Options`, icon: SlidersHorizontal, order: 30, load: () => import("./Options") },
    {
      id: "snapshots",
      title: t`Snapshots`,
      icon: Camera,
      order: 35,
      visible: ({ guest }) => !guest.template,
      load: () => import("./Snapshots"),
    },
    {
      id: "monitor",
      title: t`Monitor`,
      icon: Eye,
      order: 78,
      visible: ({ guest }) =>
        guest.type === "qemu" && !guest.template && can(`/vms/${guest.vmid}`, "Sys.Audit", "Sys.Modify"),
      load: () => import("./Monitor"),
    },
    { id: "tasks", title: t`Tasks`, icon: ListChecks, order: 80, load: () => import("./Tasks") },
  ],
};
