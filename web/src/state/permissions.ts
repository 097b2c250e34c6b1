/** The user's privileges. They only decide what the UI offers; the agent authorizes every request. */

import { signal } from "@preact/signals";
import { session } from "@/api/credentials";
import { anyOf } from "@/lib/format";
import { t } from "@/lib/i18n";

/** Maps each ACL path to its privileges, with 1 for those that propagate. */
export type Permissions = Record<string, Record<string, number>>;
export const permissions = signal<Permissions>({});

/** Return true if the user has at least one of the privileges on the path. */
export function can(path: string, ...privileges: string[]): boolean {
  for (let at = path; ; at = at.slice(0, at.lastIndexOf("/")) || "/") {
    const held = permissions.value[at];
    if (held) return privileges.some((name) => (at === path ? name in held : held[name]));
    if (at === "/") return false;
  }
}

export function canAnywhere(...privileges: string[]): boolean {
  return Object.values(permissions.value).some((held) => privileges.some((name) => name in held));
}

/** Return the reason to disable an action, or undefined if the user has one of the privileges. */
export function needs(path: string, ...privileges: string[]): string | undefined {
  return can(path, ...privileges) ? undefined : t`Requires ${anyOf(privileges)} on ${path}`;
}

/** Like `needs`, for actions that no role allows. */
export const needsRoot = () => (session.value?.user === "root@pam" ? undefined : t`Requires a login as root@pam`);
