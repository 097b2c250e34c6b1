import { FileBadge, FlaskConical, Gauge, Settings, SquareTerminal, Stethoscope } from "lucide-preact";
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
      id: "summary",
      title: t`Summary`,
      icon: Gauge,
      order: 10,
      visible: requires("Sys.Audit"),
      load: () => import("./Summary"),
    },
    {
      id: "shell",
      title: t`Shell`,
      icon: SquareTerminal,
      order: 20,
      visible: requires("Sys.Console"),
      load: () => import("./Shell"),
    },
    {
      id: "doctor",
      title: t`Health checks`,
      icon: Stethoscope,
      order: 25,
      visible: requires("Sys.Audit"),
      load: () => import("./Doctor"),
    },
    {
      id: "selftest",
      title: t`Self-test`,
      icon: FlaskConical,
      order: 26,
      visible: () => can("/", "Sys.Audit"),
      load: () => import("./Selftest"),
    },
    {
      id: "options",
      title: t`Options`,
      icon: Settings,
      order: 60,
      visible: () => can("/", "Sys.Audit"),
      load: () => import("./Options"),
    },
    {
      id: "certificates",
      title: t`Certificates`,
      icon: FileBadge,
      order: 65,
      visible: requires("Sys.Audit"),
      load: () => import("./Certificates"),
    },
  ],
};
