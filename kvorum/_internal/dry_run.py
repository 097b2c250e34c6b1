"""Dry runs of removals: the real handler runs until it refuses the request or is about to change something.

A dry run is a call with the metadata `KEY`, and `PREFIX` before the request. That is not valid protobuf, so an agent of
an older release, which ignores the metadata, rejects the call instead of making the change.
"""

from collections.abc import Iterable
from contextvars import ContextVar
from typing import Any

import grpc

from kvorum._internal.calls import rpc_of
from kvorum.rpc import is_reading

KEY = "kvorum-dry-run"
PREFIX = b"\x0f"
# Only methods whose first effect is a store write, a task or a forwarded call may be listed: those call `stop_before`.
METHODS = frozenset(
    {
        "DeleteAcmePlugin",
        "DeleteBackupJob",
        "DeleteFirewallEntry",
        "DeleteGroup",
        "DeleteGuest",
        "DeleteHaGroup",
        "DeleteMapping",
        "DeleteMetricServer",
        "DeleteNotificationEntry",
        "DeletePool",
        "DeleteRealm",
        "DeleteRealmSyncJob",
        "DeleteReplicationJob",
        "DeleteRole",
        "DeleteSdnObject",
        "DeleteSnapshot",
        "DeleteStorage",
        "DeleteToken",
        "DeleteTrashEntry",
        "DeleteUser",
        "DeleteVolume",
        "RemoveHaResource",
        "RemoveHaRule",
    }
)

is_active: ContextVar[bool] = ContextVar("is_dry_run", default=False)


class Accepted(BaseException):
    """Ends a dry run that was not refused. It is no Exception, so that no handler can catch it and go on."""


def is_stopped_by(request: object) -> bool:
    """Return whether this is a dry run, and the request would change something."""
    return is_active.get() and not is_reading(type(request).__name__)


def stop_before(request: object = None) -> None:
    """Raise Accepted in a dry run, unless the next step is a request that only reads."""
    if is_stopped_by(request):
        raise Accepted


async def pass_on(channel: Any, request: Any, metadata: Iterable[tuple[str, str]], timeout_s: float) -> None:
    """Continue a dry run in an agent. Raises Accepted, or the agent's refusal as an AioRpcError."""
    if (name := rpc_of(request.__class__)[1]) not in METHODS:
        raise Accepted
    (service,) = (one for one in request.DESCRIPTOR.file.services_by_name.values() if name in one.methods_by_name)
    method = channel.unary_unary(f"/{service.full_name}/{name}")
    try:
        await method(PREFIX + request.SerializeToString(), timeout=timeout_s, metadata=(*metadata, (KEY, "1")))
    except grpc.aio.AioRpcError as error:
        # An agent that cannot parse the request has no objection.
        if error.code() is not grpc.StatusCode.UNKNOWN:
            raise
    raise Accepted
