/** The current login. It is shared by all tabs and console windows. */

import { signal } from "@preact/signals";
import { verbatim } from "@/lib/i18n";
import type { Result } from "./types";

export type Login = Result<"/access/ticket", "post">;
interface Session {
  user: string;
  csrfToken: string;
  cluster: string;
  issuedAt: number;
}

const STORAGE_KEY = "kvorum.session";
const TICKET_LIFETIME_MS = 2 * 3600_000;

export function ticket(): string {
  return decodeURIComponent(document.cookie.match(/(?:^|; )PVEAuthCookie=([^;]*)/)?.[1] ?? "");
}

function storedSession(): Session | null {
  const stored: Session | null = JSON.parse(localStorage.getItem(STORAGE_KEY) ?? "null");
  return stored && ticket() && Date.now() - stored.issuedAt < TICKET_LIFETIME_MS ? stored : null;
}

export const session = signal(storedSession());
/** True after a 401. The page stays mounted behind the login dialog, so typed input is kept. */
export const expired = signal(false);

function setCookie(value: string) {
  // biome-ignore lint/suspicious/noDocumentCookie: the Cookie Store API is missing from supported browsers
  document.cookie = verbatim(`PVEAuthCookie=${value}; Path=/; Secure; SameSite=Strict`);
}

export function storeLogin(login: Login) {
  setCookie(encodeURIComponent(login.ticket));
  session.value = {
    user: login.username,
    csrfToken: login.CSRFPreventionToken,
    cluster: login.clustername ?? "",
    issuedAt: Date.now(),
  };
  localStorage.setItem(STORAGE_KEY, JSON.stringify(session.value));
  expired.value = false;
}

export function clearLogin() {
  setCookie("; Max-Age=0");
  localStorage.removeItem(STORAGE_KEY);
}

addEventListener("storage", (event) => {
  if (event.key !== STORAGE_KEY) return;
  const stored: Session | null = JSON.parse(event.newValue ?? "null");
  if (stored?.user !== session.value?.user) return location.reload();
  session.value = stored;
  expired.value = false;
});
