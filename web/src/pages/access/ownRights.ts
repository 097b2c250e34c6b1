/** Predicts which privileges a new permission takes from the current user, because it replaces inherited roles. */
import { get, type Result, type Row } from "@/api";
import { splitList } from "@/lib/format";
import { can, guests, session } from "@/state";
import type { Values } from "@/ui";

export type Grant = Row<"/access/acl">;

export async function loadOwnRights() {
  const me = session.value?.user;
  const [users, roles, grants] = await Promise.all([
    get<Result<"/access/users">>("/access/users", { full: 1 }),
    get<Result<"/access/roles">>("/access/roles"),
    get<Grant[]>("/access/acl"),
  ]);
  const groups = splitList(users.find(({ userid }) => userid === me)?.groups);
  const privileges = new Map(roles.map(({ roleid, privs }) => [roleid, splitList(privs)]));
  // No permission restricts root@pam.
  const isOwn = ({ type, ugid }: Pick<Grant, "type" | "ugid">) =>
    me !== "root@pam" && (type === "user" ? ugid === me : type === "group" && groups.includes(ugid));

  function lostBy({ path: typed, roles: roleid, kind, subject }: Values): string[] {
    const path = `/${String(typed ?? "")
      .split("/")
      .filter(Boolean)
      .join("/")}`;
    const added = { type: String(kind).slice(0, -1) as Grant["type"], ugid: String(subject), roleid: String(roleid) };
    if (!typed || !roleid || !isOwn(added)) return [];
    const own = [...grants.filter((grant) => grant.path === path && isOwn(grant)), added];
    const direct = own.filter(({ type }) => type === "user");
    const held = (direct.length ? direct : own).map((grant) => grant.roleid);
    const pool = guests.value.find(({ vmid }) => path === `/vms/${vmid}`)?.pool;
    const isKept = (name: string) =>
      !held.includes("NoAccess") &&
      (held.some((role) => privileges.get(role)?.includes(name)) || (pool && can(`/pool/${pool}`, name)));
    return [...new Set([...privileges.values()].flat())].filter((name) => can(path, name) && !isKept(name)).sort();
  }

  return { isOwn, lostBy };
}
