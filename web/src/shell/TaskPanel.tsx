import { ChevronDown, ChevronUp } from "lucide-preact";
import { t } from "@/lib/i18n";
import { recentTasks } from "@/state";
import { preference } from "@/state/preferences";
import { taskTitle } from "@/state/tasks";
import { Badge, TaskTable } from "@/ui";
import { FailedTasks } from "./FailedTasks";
import { Splitter } from "./Splitter";

const panel = preference<"open" | "closed">("tasks", "closed");
const height = preference<string>("tasks.height", "140");

export function TaskPanel() {
  const tasks = recentTasks.value;
  const running = tasks?.filter((task) => !task.status).length ?? 0;
  const latest = tasks?.at(0);
  const open = panel.value === "open";
  return (
    <aside class="task-panel" aria-label={t`Recent tasks`} style={{ "--size": `${height.value}px` }}>
      {open && (
        <Splitter
          label={t`Height of the task list`}
          size={height}
          edge="top"
          min={60}
          max={Math.round(innerHeight * 0.6)}
        />
      )}
      <button
        type="button"
        aria-expanded={open}
        onClick={() => {
          panel.value = open ? "closed" : "open";
        }}
      >
        {open ? <ChevronDown /> : <ChevronUp />}
        <strong>{t`Tasks`}</strong>
        {running > 0 && <Badge tone="info">{t`${running} running`}</Badge>}
        {latest && <span class="muted ellipsis">{t`Latest: ${taskTitle(latest.upid)}`}</span>}
      </button>
      <FailedTasks />
      {open && <TaskTable compact query={{ data: tasks }} />}
    </aside>
  );
}
