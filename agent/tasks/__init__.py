"""Background tasks on this node, with UPIDs, logs, progress, cancellation, rollback and recovery after a restart.

Other packages supply the task bodies. This package does not depend on guests, storage or networking.
"""

from kvorum.upid import Upid

from .filters import TaskFilter, TaskOutcome
from .handle import TaskHandle, current_task, fail, notice, report_problem, rolling_back, unused_parameters, warn
from .idempotency import IdempotencyKey
from .inline import undoing
from .record import RetentionLimits, TaskRecord, TaskState, UndoStep, Waiting
from .runner import Body, LogPage, LogUpdate, TaskRunner

__all__ = [
    "Body",
    "IdempotencyKey",
    "LogPage",
    "LogUpdate",
    "RetentionLimits",
    "TaskFilter",
    "TaskHandle",
    "TaskOutcome",
    "TaskRecord",
    "TaskRunner",
    "TaskState",
    "UndoStep",
    "Upid",
    "Waiting",
    "current_task",
    "fail",
    "notice",
    "report_problem",
    "rolling_back",
    "undoing",
    "unused_parameters",
    "warn",
]
