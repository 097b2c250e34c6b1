/** Reloads the inventory when `/events` reports a change. */

import { batch } from "@preact/signals";
import { coalesce, errorText, get, invalidate, type Resource, type Result, revision, type Task } from "@/api";
import { expired } from "@/api/credentials";
import { renewTicket } from "@/api/login";
import { t } from "@/lib/i18n";
import { connectionError, nodes, onlineNodes, quorate, recentTasks, resources } from "./cluster";
import { health, healthError, loadHealth } from "./health";
import { can, type Permissions, permissions } from "./permissions";
import { loadTagStyle, tagStyleFailed } from "./tagStyle";

const EVENTS = ["guest", "node", "storage", "task", "ha", "config"];
// CPU and memory usage change without events.
const USAGE_POLL_MS = 10_000;
const NO_RESPONSE_MS = 10_000;

async function hasQuorum(): Promise<boolean> {
  if (!can("/", "Sys.Audit")) return onlineNodes.value.length * 2 > nodes.value.length;
  const [cluster] = await get<Result<"/cluster/status">>("/cluster/status");
  return Boolean(cluster.quorate);
}

const loadInventory = coalesce(async () => {
  if (expired.peek()) return;
  const timer = setTimeout(() => {
    connectionError.value = t`${location.host} is not responding.`;
  }, NO_RESPONSE_MS);
  try {
    const [inventory, held] = await Promise.all([
      get<Resource[]>("/cluster/resources"),
      get<Permissions>("/access/permissions"),
    ]);
    batch(() => {
      resources.value = inventory;
      permissions.value = held;
    });
    quorate.value = await hasQuorum();
    connectionError.value = "";
  } catch (error) {
    connectionError.value = expired.peek() ? "" : errorText(error);
  } finally {
    clearTimeout(timer);
  }
});

// Separate from the inventory, because an unreachable node delays the task list.
const loadTasks = coalesce(async () => {
  if (!expired.peek()) recentTasks.value = await get<Task[]>("/cluster/tasks").catch(() => recentTasks.value);
});

/** Start synchronizing and return a function that stops it. */
export function startSync(): () => void {
  let stream: EventSource | undefined;

  // Browsers allow six connections to a host, so hidden tabs release theirs.
  function updateStream() {
    if (document.hidden) return stream?.close();
    if (stream && stream.readyState !== EventSource.CLOSED) return;
    stream = new EventSource(`/events?types=${EVENTS},health`);
    for (const name of ["open", "missed", ...EVENTS]) stream.addEventListener(name, invalidate);
    // A config event may be a change of permissions.
    for (const name of ["open", "missed", "config", "health"]) stream.addEventListener(name, loadHealth);
    for (const name of ["open", "missed"]) stream.addEventListener(name, loadTagStyle);
    stream.addEventListener("config", ({ data }) => data.includes('"datacenter.cfg"') && loadTagStyle());
    stream.addEventListener("error", loadInventory);
  }

  const unsubscribe = revision.subscribe(() => {
    loadInventory();
    loadTasks();
  });
  const timer = setInterval(() => {
    renewTicket();
    updateStream();
    if (document.hidden) return;
    loadInventory();
    if (healthError.peek() || stream?.readyState !== EventSource.OPEN) loadHealth();
    if (tagStyleFailed.peek()) loadTagStyle();
  }, USAGE_POLL_MS);
  updateStream();
  loadHealth();
  loadTagStyle();
  document.addEventListener("visibilitychange", updateStream);
  addEventListener("offline", loadInventory);
  addEventListener("online", invalidate);
  return () => {
    unsubscribe();
    clearInterval(timer);
    stream?.close();
    health.value = undefined;
    document.removeEventListener("visibilitychange", updateStream);
    removeEventListener("offline", loadInventory);
    removeEventListener("online", invalidate);
  };
}
