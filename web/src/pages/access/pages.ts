import {
  BookUser,
  Folder,
  Gauge,
  KeyRound,
  LockKeyhole,
  MonitorSmartphone,
  ShieldCheck,
  UserCog,
  UserRound,
  Users,
} from "lucide-preact";
import { t } from "@/lib/i18n";
import type { Pages } from "@/pages/registry";
import { canAnywhere } from "@/state";

const forUsersWith = (...privileges: string[]) => ({
  visible: () => canAnywhere("Sys.Audit", ...privileges),
});
const permissions = {
  id: "permissions",
  title: t`Permissions`,
  icon: LockKeyhole,
  order: 90,
  load: () => import("./Permissions"),
};
const tokens = { id: "tokens", title: t`API tokens`, icon: KeyRound, order: 73, load: () => import("./Tokens") };

export const pages: Pages = {
  datacenter: [
    { ...permissions, order: 70, ...forUsersWith("Permissions.Modify") },
    {
      id: "users",
      title: t`Users`,
      icon: UserRound,
      order: 71,
      ...forUsersWith("User.Modify"),
      load: () => import("./Users"),
    },
    {
      id: "groups",
      title: t`Groups`,
      icon: Users,
      order: 72,
      ...forUsersWith("Group.Allocate"),
      load: () => import("./Groups"),
    },
    { ...tokens, ...forUsersWith("User.Modify") },
    {
      id: "roles",
      title: t`Roles`,
      icon: UserCog,
      order: 74,
      ...forUsersWith("Permissions.Modify"),
      load: () => import("./Roles"),
    },
    {
      id: "pools",
      title: t`Pools`,
      icon: Folder,
      order: 75,
      ...forUsersWith("Pool.Audit"),
      load: () => import("./Pools"),
    },
    {
      id: "realms",
      title: t`Realms`,
      icon: BookUser,
      order: 76,
      ...forUsersWith("Realm.Allocate"),
      load: () => import("./Realms"),
    },
  ],
  account: [
    { id: "security", title: t`Login security`, icon: ShieldCheck, order: 10, load: () => import("./Security") },
    tokens,
    { id: "sessions", title: t`Sessions`, icon: MonitorSmartphone, order: 80, load: () => import("./Sessions") },
  ],
  guest: [permissions],
  storage: [permissions],
  pool: [
    { id: "members", title: t`Members`, icon: Folder, order: 20, load: () => import("./PoolMembers") },
    { id: "quota", title: t`Quota`, icon: Gauge, order: 25, load: () => import("./PoolQuota") },
    permissions,
  ],
};
