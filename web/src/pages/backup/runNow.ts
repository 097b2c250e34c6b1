import { post, type Result } from "@/api";
import { openForm, reportTask, toast } from "@/ui";

/** Ask, and then run the job at `path` on the server, which records the result as the job's. */
export function runNow(path: string, id: string, consequence: string) {
  return openForm<Result<"/cluster/backup/{id}/run", "post">>({
    title: `Run job ${id} now`,
    submitLabel: "Run",
    intro: consequence,
    request: () => post(`${path}/${encodeURIComponent(id)}/run`),
    onDone: ({ tasks, errors }) => {
      toast(tasks.length ? `Job ${id} has started.` : `Job ${id} has nothing to do.`);
      for (const error of errors) toast(error, "warning");
      for (const task of tasks) reportTask(task).catch(({ message }: Error) => toast(message, "error"));
    },
  });
}
