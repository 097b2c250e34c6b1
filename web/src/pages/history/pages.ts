import { History } from "lucide-preact";
import { t } from "@/lib/i18n";
import type { Pages } from "@/pages/registry";
import { can } from "@/state";

const page = { id: "history", title: t`Config history`, icon: History, order: 82 };

export const pages: Pages = {
  datacenter: [
    {
      ...page,
      visible: () => can("/", "Sys.Modify") && can("/", "Permissions.Modify"),
      load: () => import("./FileHistory"),
    },
  ],
  guest: [{ ...page, load: () => import("./GuestHistory") }],
};
