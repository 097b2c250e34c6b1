import { X } from "lucide-preact";
import { plural } from "@/lib/format";
import { dismissFailedTasks, failedTasks } from "@/state/failedTasks";
import { Button, showDialog, TaskTable } from "@/ui";

/** The task bar's count of failures. It stays until the user dismisses it. */
export function FailedTasks() {
  const tasks = failedTasks.value;
  if (!tasks.length) return null;
  const show = () => showDialog("Failed tasks", <TaskTable query={{ data: tasks }} />, true);
  return (
    <div class="failed-tasks">
      <button type="button" class="badge error" onClick={show}>
        {plural(tasks.length, "task")} failed
      </button>
      <Button label="Dismiss" icon={X} iconOnly run={dismissFailedTasks} />
    </div>
  );
}
