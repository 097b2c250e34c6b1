import { X } from "lucide-preact";
import { msgid, plural, t } from "@/lib/i18n";
import { dismissFailedTasks, failedTasks } from "@/state/failedTasks";
import { Button, showDialog, TaskTable } from "@/ui";

/** The task bar's count of failures. It stays until the user dismisses it. */
export function FailedTasks() {
  const tasks = failedTasks.value;
  if (!tasks.length) return null;
  const show = () => showDialog(t`Failed tasks`, <TaskTable query={{ data: tasks }} />, true);
  return (
    <div class="failed-tasks">
      <button
        type="button"
        class="badge error"
        onClick={show}
      >{t`${plural(tasks.length, msgid`# task`, `# tasks`)} failed`}</button>
      <Button label={t`Dismiss`} icon={X} iconOnly run={dismissFailedTasks} />
    </div>
  );
}
