import { Repeat } from "lucide-preact";
import { t } from "@/lib/i18n";
import type { Pages } from "@/pages/registry";
import { storages } from "@/state";

const page = {
  id: "replication",
  title: t`Replication`,
  icon: Repeat,
  order: 46,
  load: () => import("./Replication"),
};
const hasZfs = () => storages.value.some(({ plugintype }) => plugintype === "zfspool");

export const pages: Pages = { datacenter: [{ ...page, visible: hasZfs }], guest: [{ ...page, visible: hasZfs }] };
