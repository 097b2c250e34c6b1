/** Task tables, live logs and result messages. */

import { useState } from "preact/hooks";
import { type ApiRequest, del, get, type Result, send, type Task, useQuery } from "@/api";
import { capitalize, dateTime, duration } from "@/lib/format";
import { t } from "@/lib/i18n";
import { plainText } from "@/lib/problems";
import { needs, session } from "@/state";
import {
  isUpid,
  requestedTask,
  type TaskStatus,
  taskFailed,
  taskPath,
  taskTitle,
  waitForTask,
  withLog,
} from "@/state/tasks";
import { Button } from "./Button";
import { showDialog } from "./Dialog";
import { Badge, Loaded } from "./display";
import { LogText } from "./Log";
import { Table, type TableProps } from "./Table";
import { toast } from "./toasts";

const LOG_PAGE = 5000;

/** Wait for a task and announce its success. Throws if it failed. */
export async function reportTask(upid: string) {
  const status = await waitForTask(upid);
  if (status === "OK") toast(t`${taskTitle(upid)}: done`);
  else toast(withLog(t`${taskTitle(upid)} finished with warnings`, upid), "warning");
}

/** Send a request without a dialog, and wait for the task if it starts one. */
export async function runRequest(request: ApiRequest) {
  const response = await send(request);
  if (isUpid(response)) await reportTask(response);
}

export function showTask(upid: string) {
  showDialog(taskTitle(upid), <TaskView upid={upid} />, true);
}

requestedTask.subscribe((request) => request && showTask(request.upid));

function Outcome({ status }: { status?: string }) {
  if (!status)
    return (
      <Badge tone="info">
        <span class="spinner" />
        {t`Running`}
      </Badge>
    );
  if (taskFailed(status)) return <Badge tone="error">{t`Failed`}</Badge>;
  return status === "OK" ? <Badge tone="ok">OK</Badge> : <Badge tone="warning">{t`Warnings`}</Badge>;
}

/** Append the log lines that `lines` does not have yet. */
async function readLog(upid: string, lines: string[]) {
  for (;;) {
    const page = await get<Result<"/nodes/{node}/tasks/{upid}/log">>(`${taskPath(upid)}/log`, {
      start: lines.length,
      limit: LOG_PAGE,
    });
    // The API returns a placeholder line instead of an empty page.
    for (const { n, t } of page) if (n > 1 || t !== "no content") lines[n - 1] = t;
    if (page.length < LOG_PAGE) return;
  }
}

/** A task's status, progress and live log. */
export function TaskView({ upid }: { upid: string }) {
  const [lines] = useState<string[]>([]);
  const [stopped, setStopped] = useState(false);

  async function load() {
    const task = await get<TaskStatus>(`${taskPath(upid)}/status`);
    await readLog(upid, lines);
    setStopped(task.status === "stopped");
    return task;
  }

  const query = useQuery(upid, load, { live: false, pollMs: stopped ? undefined : 1000 });

  return (
    <Loaded query={query}>
      {(task) => (
        <>
          <div class="toolbar">
            <Outcome status={task.exitstatus} />
            <span class="muted grow">
              {task.phase ? capitalize(task.phase) : t`${task.user} on ${task.node}, ${dateTime(task.starttime)}`}
            </span>
            {!stopped && (
              <Button
                label={t`Cancel task`}
                danger
                disabled={task.user !== session.value?.user && needs(`/nodes/${task.node}`, "Sys.Modify")}
                run={() => send(del(taskPath(upid)))}
              />
            )}
          </div>
          {task.progress !== undefined && <progress aria-label={t`Progress`} value={task.progress} />}
          <LogText text={lines.join("\n") || t`No output yet.`} />
        </>
      )}
    </Loaded>
  );
}

export function TaskTable(props: Pick<TableProps<Task>, "title" | "query" | "toolbar" | "compact">) {
  return (
    <Table
      {...props}
      rowKey={(task) => task.upid}
      empty={t`No tasks.`}
      columns={[
        {
          title: t`Task`,
          value: (task) => taskTitle(task.upid),
          render: ({ upid }) => (
            <button type="button" class="link" onClick={() => showTask(upid)}>
              {taskTitle(upid)}
            </button>
          ),
        },
        {
          title: t`Status`,
          value: "status",
          render: (task) => (
            <>
              <Outcome status={task.status} /> {task.status && taskFailed(task.status) && plainText(task.status)}
              {task.progress !== undefined && <progress aria-label={t`Progress`} value={task.progress} />}
            </>
          ),
        },
        { title: t`Node`, value: "node", secondary: true },
        { title: t`User`, value: "user", wideOnly: true },
        { title: t`Started`, value: (task) => task.starttime, time: true },
        {
          title: t`Duration`,
          render: (task) => duration(task.endtime && task.endtime - task.starttime),
          wideOnly: true,
        },
      ]}
    />
  );
}
