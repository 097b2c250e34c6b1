import { useState } from "preact/hooks";
import { get, type Task, url, useQuery } from "@/api";
import { t } from "@/lib/i18n";
import { Notice, Segmented, TaskTable } from "@/ui";

const LIMIT = 500;

/** The latest tasks of these nodes, optionally for one guest. */
export function TaskHistory({ nodes, vmid }: { nodes: string[]; vmid?: number }) {
  const [shown, setShown] = useState("all");
  const { data } = useQuery(`${nodes} ${shown}`, async () => {
    const params = { vmid, "include-jobs": vmid && true, source: "all", limit: LIMIT, errors: shown === "failed" };
    const lists = await Promise.all(
      nodes.map((node) => get<Task[]>(url`/nodes/${node}/tasks`, params).catch(() => undefined)),
    );
    return {
      tasks: lists.flatMap((list) => list ?? []).sort((a, b) => b.starttime - a.starttime),
      missing: nodes.filter((_, index) => !lists[index]),
    };
  });
  return (
    <>
      {data && data.missing.length > 0 && (
        <Notice tone="warning">{t`Cannot load the tasks of ${data.missing.join(", ")}.`}</Notice>
      )}
      <TaskTable
        title={t`Task history`}
        query={{ data: data?.tasks }}
        toolbar={
          <Segmented label={t`Show`} options={{ all: t`All`, failed: t`Failed` }} value={shown} onChange={setShown} />
        }
      />
    </>
  );
}
