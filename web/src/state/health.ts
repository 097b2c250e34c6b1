/** The cluster's problems and the true state of its objects, kept current by `sync.ts`. */
import { computed, signal } from "@preact/signals";
import { coalesce, errorText, get, type Resource, type Result } from "@/api";
import { expired } from "@/api/credentials";
import { nodes } from "./cluster";

export type Health = Result<"/cluster/health">;
export type HealthProblem = Health["problems"][number];

/** Undefined until the first load. */
export const health = signal<Health | undefined>(undefined);
export const healthError = signal("");

export const loadHealth = coalesce(async () => {
  if (expired.peek()) return;
  try {
    health.value = await get<Health>("/cluster/health");
    healthError.value = "";
  } catch (error) {
    healthError.value = errorText(error);
  }
});

const byObject = computed(() => {
  const found = new Map<string, HealthProblem[]>();
  for (const problem of health.value?.problems ?? [])
    found.set(problem.object, [...(found.get(problem.object) ?? []), problem]);
  return found;
});
// A string, so that the usage figures of the nodes do not cause every badge to be drawn again.
const offlineNodes = computed(
  () => ` ${nodes.value.flatMap(({ node, status }) => (status === "online" ? [] : node)).join(" ")} `,
);

/** Return the problems of a guest, node or storage, most severe first, including acknowledged ones. */
export function problemsOf({ vmid, storage, node, shared }: Resource): HealthProblem[] {
  const found = byObject.value.get(vmid ? `guests/${vmid}` : storage ? `storages/${storage}` : `nodes/${node}`) ?? [];
  if (!storage) return found;
  return found.filter((problem) => problem.node === node || (shared && problem.kind !== "storage-unavailable"));
}

/** Return the state to show. Unlike `status`, it tells paused from running and maintenance from online. */
export function stateOf(resource: Resource): string {
  const { type, status, template, node } = resource;
  if (type === "node") return status === "online" && resource.hastate === "maintenance" ? "maintenance" : status;
  if (template) return "template";
  if (status === "unknown" && offlineNodes.value.includes(` ${node} `)) return "node_offline";
  const has = (kind: string) => problemsOf(resource).some((problem) => problem.kind === kind);
  if (type === "storage") return status !== "available" && has("storage-unavailable") ? "unavailable" : status;
  if (resource.paused) return "paused";
  return status === "stopped" && has("guest-crashed") ? "crashed" : status;
}
