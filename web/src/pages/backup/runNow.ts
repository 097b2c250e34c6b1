import { post, type Result } from "@/api";
import { t } from "@/lib/i18n";
import { openForm, reportTask, toast } from "@/ui";

/** Ask, and then run the job at `path` on the server, which records the result as the job's. */
export function runNow(path: string, id: string, consequence: string) {
  return openForm<Result<"/cluster/backup/{id}/run", "post">>({
    title: t`Run job ${id} now`,
    submitLabel: t`Run`,
    intro: consequence,
    request: () => post(`${path}/${encodeURIComponent(id)}/run`),
    onDone: ({ tasks, errors }) => {
      toast(tasks.length ? t`Job ${id} has started.` : t`Job ${id} has nothing to do.`);
      for (const error of errors) toast(error, "warning");
      for (const task of tasks) reportTask(task).catch(({ message }: Error) => toast(message, "error"));
    },
  });
}
