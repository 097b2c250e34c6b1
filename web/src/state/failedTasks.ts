/** The failed tasks that the user has not dismissed. They are stored, because newer tasks push them off the list. */
import { computed, effect } from "@preact/signals";
import type { Task } from "@/api";
import { session } from "@/api/credentials";
import { recentTasks } from "./cluster";
import { preference } from "./preferences";
import { taskFailed } from "./tasks";

const KEPT = 50;

interface Failures {
  /** Tasks that ended before this Unix time are dismissed, and so are those in `dismissed`. */
  before: number;
  dismissed: string[];
  tasks: Task[];
}

const stored = preference<string>("failed-tasks", "{}");
const byUser = computed<Record<string, Failures | undefined>>(() => {
  try {
    return JSON.parse(stored.value) ?? {};
  } catch {
    return {};
  }
});
const own = computed(() => byUser.value[session.value?.user ?? ""] ?? { before: 0, dismissed: [], tasks: [] });

function save(failures: Failures) {
  stored.value = JSON.stringify({ ...byUser.peek(), [session.peek()?.user ?? ""]: failures });
}

/** Newest first. */
export const failedTasks = computed(() => own.value.tasks);

export function dismissFailedTasks() {
  const { tasks } = own.peek();
  const before = Math.max(...tasks.map(({ endtime = 0 }) => endtime));
  save({ before, dismissed: tasks.map(({ upid }) => upid), tasks: [] });
}

effect(() => {
  const { before, dismissed, tasks } = own.peek();
  const known = [...dismissed, ...tasks.map(({ upid }) => upid)];
  const added = (recentTasks.value ?? []).filter(
    ({ upid, status, endtime = 0 }) =>
      status && taskFailed(status) && status !== "cancelled by user" && endtime >= before && !known.includes(upid),
  );
  const newest = [...added, ...tasks].sort((a, b) => (b.endtime ?? 0) - (a.endtime ?? 0));
  if (added.length) save({ before, dismissed, tasks: newest.slice(0, KEPT) });
});
