"""Access rules of TaskService."""

from agent.access.authz import acl_paths as ask
from agent.access.authz import filters
from agent.access.authz.requirements import OwnTask, any_of, perm
from agent.access.authz.rule import AUTHENTICATED, service, users

SEES_TASK = any_of(OwnTask(ask.task_user), perm(ask.task_node, "Sys.Audit"))
CANCELS_TASK = any_of(OwnTask(ask.task_user), perm(ask.task_node, "Sys.Modify"))

RULES = service(
    "TaskService",
    GetTask=users(SEES_TASK),
    ListTasks=users(AUTHENTICATED, prune=filters.tasks),
    GetTaskLog=users(SEES_TASK),
    StreamTaskLog=users(SEES_TASK),
    WaitTask=users(SEES_TASK),
    CancelTask=users(CANCELS_TASK),
)
