/** Ticket renewal, logout and the OpenID redirect. */
import { t } from "@/lib/i18n";
import { del, get, post, send, url } from "./client";
import { clearLogin, expired, type Login, session, storeLogin, ticket } from "./credentials";
import type { Result } from "./types";

const RENEW_AFTER_MS = 15 * 60_000;
const RETURN_KEY = "kvorum.return";

export async function renewTicket() {
  const current = session.value;
  if (!current || expired.value || Date.now() - current.issuedAt < RENEW_AFTER_MS) return;
  // A failed renewal is retried; an invalid ticket is reported by the next ordinary request.
  await send<Login>(post("/access/ticket", { username: current.user, password: ticket() })).then(storeLogin, () => {});
}

/** Revoke the session if the cluster can be reached, and always remove the ticket from this browser. */
export async function logOut() {
  try {
    const sessions = expired.value ? [] : await get<Result<"/access/sessions">>("/access/sessions");
    const own = sessions.find((entry) => entry.current);
    if (own) await send(del(url`/access/sessions/${own.userid}/${own.session}`));
  } finally {
    expired.value = true;
    clearLogin();
    location.reload();
  }
}

export async function startOpenId(realm: string) {
  const target = await send<string>(post("/access/openid/auth-url", { realm, "redirect-url": location.origin }));
  sessionStorage.setItem(RETURN_KEY, location.hash);
  // After an expiry, use a new tab so that this one keeps its open forms.
  if (expired.value) open(target, "_blank", "noopener");
  else location.assign(target);
}

export function isOpenIdCallback(): boolean {
  return new URLSearchParams(location.search).has("state");
}

export async function finishOpenId(): Promise<Login> {
  const query = new URLSearchParams(location.search);
  history.replaceState(null, "", "/");
  location.hash = sessionStorage.getItem(RETURN_KEY) ?? "";
  if (query.has("error")) throw new Error(t`The identity provider refused the login: ${query.get("error")}`);
  return send(
    post("/access/openid/login", {
      state: query.get("state"),
      code: query.get("code"),
      "redirect-url": location.origin,
    }),
  );
}
