/** The REST client. */

import { signal } from "@preact/signals";
import { t } from "@/lib/i18n";
import { plainText } from "@/lib/problems";
import { expired, session } from "./credentials";

export const API_ROOT = "/api2/json";
const READ_TIMEOUT_MS = 60_000;
const LOGIN_PATH = /^\/access\/(ticket|openid)/;

export type Params = Record<string, unknown>;
export interface ApiRequest {
  method: "GET" | "POST" | "PUT" | "DELETE";
  path: string;
  params?: Params;
}

/** A failed request. `status` is 0 for a network error; `fields` maps parameter names to messages. */
export class ApiError extends Error {
  constructor(
    message: string,
    readonly status = 0,
    readonly fields: Record<string, string> = {},
  ) {
    super(message.trim());
  }
}

/** Increases whenever cluster state may have changed. Every mounted query then reloads. */
export const revision = signal(0);

export function invalidate() {
  revision.value = revision.peek() + 1;
}

/** The loaders of the mounted queries whose data has a digest. */
export const digestLoaders = new Set<() => Promise<void>>();
const DIGEST_WAIT_MS = 2000;

/** Reload the displayed digests after a change. The next change would otherwise be refused as a concurrent edit. */
export async function reloadDigests() {
  const loaded = Promise.all([...digestLoaders].map((load) => load()));
  await Promise.race([loaded, new Promise((resolve) => setTimeout(resolve, DIGEST_WAIT_MS))]);
}

/** Build a path from a template literal, escaping each interpolated value. */
export function url(parts: TemplateStringsArray, ...values: unknown[]): string {
  return String.raw(parts, ...values.map((value) => encodeURIComponent(String(value))));
}

export const post = (path: string, params?: Params): ApiRequest => ({ method: "POST", path, params });
export const put = (path: string, params?: Params): ApiRequest => ({ method: "PUT", path, params });
export const del = (path: string, params?: Params): ApiRequest => ({ method: "DELETE", path, params });

/** Encode parameters: undefined is omitted, booleans become 1 or 0, and arrays repeat the name. */
export function encode(params: Params = {}): URLSearchParams {
  const encoded = new URLSearchParams();
  for (const [name, value] of Object.entries(params)) {
    for (const item of [value ?? []].flat()) {
      encoded.append(name, String(typeof item === "boolean" ? Number(item) : item));
    }
  }
  return encoded;
}

export function errorText(error: unknown): string {
  const fields = error instanceof ApiError ? Object.entries(error.fields) : [];
  if (fields.length) return fields.map(([name, text]) => `${name}: ${text}`).join("\n");
  return error instanceof Error ? error.message : String(error);
}

/** Send a request and return its `data`. Throws ApiError. */
export async function send<T = unknown>({ method, path, params }: ApiRequest): Promise<T> {
  const sentAs = session.peek();
  const hasBody = method === "POST" || method === "PUT";
  const query = hasBody ? "" : String(encode(params));
  // The extjs format reports errors in the body, so the browser does not log a rejected form as a failed load.
  const response = await fetch(`/api2/extjs${path}${query && `?${query}`}`, {
    method,
    headers: { CSRFPreventionToken: sentAs?.csrfToken ?? "" },
    body: hasBody ? encode(params) : undefined,
    signal: method === "GET" ? AbortSignal.timeout(READ_TIMEOUT_MS) : undefined,
  }).catch(() => {
    throw new ApiError(t`Cannot reach ${location.host}. Check the connection and try again.`);
  });
  const body = await response.json().catch(() => ({ message: t`Invalid response (HTTP ${response.status})` }));
  // The gateway delays a 401, so it may arrive after the user has logged in again.
  if (response.status === 401 && !LOGIN_PATH.test(path) && sentAs === session.peek()) expired.value = true;
  if (!body.success) {
    const fields = Object.entries<string>(body.errors ?? {}).map(([name, text]) => [name, plainText(text)]);
    throw new ApiError(body.message, body.status ?? response.status, Object.fromEntries(fields));
  }
  if (method === "GET" || (method === "DELETE" && params?.["dry-run"])) return body.data;
  invalidate();
  await reloadDigests();
  return body.data;
}

export function get<T>(path: string, params?: Params): Promise<T> {
  return send<T>({ method: "GET", path, params });
}

/** Return why the server would refuse a removal. Nothing changes: a route without dry runs rejects the parameter. */
export async function refusalOf({ path, params }: ApiRequest): Promise<string | undefined> {
  try {
    await send(del(path, { ...params, "dry-run": 1 }));
  } catch (error) {
    if (!(error instanceof ApiError) || !error.status || "dry-run" in error.fields) return;
    return Object.values(error.fields).join("\n") || error.message;
  }
}
