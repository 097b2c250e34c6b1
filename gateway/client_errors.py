"""Rewrites errors into the wording by which Proxmox VE clients recognise them.

Phrases that apply to every route are in `gateway.errors`. Those here depend on the route, and clients match the start or
the end of the whole message.
"""

import re
from collections.abc import Mapping
from dataclasses import dataclass, replace

from gateway.call import Call
from gateway.errors import ApiError, from_error, invalid_parameters
from gateway.operation import Operation
from gateway.schema import Value
from kvorum.errors import KvorumError


@dataclass(frozen=True, slots=True)
class Wording:
    """`route` matches `METHOD PATH`, and `error` the whole text of a status 500 error.

    `text` may name the groups of `error` and the request's parameters. With `field`, the result is a parameter error.
    """

    route: str
    error: str
    text: str
    field: str = ""


_AGENT = r"\w+ /nodes/\{node\}/qemu/\{vmid\}/agent.*"
_POOL = r"DELETE /pools(/\{poolid\})?"
_IS_RUNNING = r"guest \d+ is (running|paused) and cannot be deleted.*"
_MISSING = r"[^\n]*does not exist.*"

WORDINGS = (
    # Telmate's library and go-proxmox keep waiting for a booting VM only after these.
    Wording(_AGENT, r"guest \d+: (?P<all>(No )?QEMU guest agent .*)", "{all}"),
    Wording(_AGENT, r"guest \d+: (not running on this node|[^\n]*domain is not running).*", "VM {vmid} is not running"),
    # Telmate's library then stops the guest and tries again. No remedy may follow.
    Wording(r"DELETE /nodes/\{node\}/qemu/\{vmid\}", _IS_RUNNING, "unable to destroy VM {vmid} - VM is running"),
    Wording(r"DELETE /nodes/\{node\}/lxc/\{vmid\}", _IS_RUNNING, "unable to destroy CT {vmid} - container is running"),
    # Telmate's library.
    Wording(_POOL, r"(?P<all>pool '[^']*' is not empty.*)", "delete pool failed: {all}"),
    Wording(r"GET /pools(/\{poolid\})?", r"no such pool (?P<name>'[^']*').*", "pool {name} does not exist"),
    Wording(_POOL, _MISSING, "delete pool failed: pool '{poolid}' does not exist"),
    Wording(r"DELETE /access/groups/\{groupid\}", _MISSING, "delete group failed: group '{groupid}' does not exist"),
    Wording(
        r"DELETE /cluster/ha/resources/\{sid\}", _MISSING, "cannot delete service '{sid}', not HA managed (does not exist)"
    ),
    # The bpg provider.
    Wording(
        r"POST .*/move_(disk|volume)",
        r"(?P<all>\S+ is already on storage .*)",
        "you can't move to the same storage with same format: {all}",
    ),
    Wording(
        r"POST .*/download-url", r"(?P<all>volume \S+ already exists.*)", "refusing to override existing file: {all}"
    ),
    # The Kubernetes CSI plugin.
    Wording(r"GET .*/storage/\{storage\}/status", r"storage '[^']*' does not exist", "No such storage.", field="storage"),
    Wording(r"DELETE /cluster/replication/\{id\}", _MISSING, "no such job '{id}' (does not exist)"),
)  # fmt: skip


def with_client_errors(operation: Operation) -> Operation:
    """Return the operation with the wordings for its route applied to its errors."""
    wordings = [one for one in WORDINGS if re.fullmatch(one.route, f"{operation.method} {operation.path}")]
    if not wordings:
        return operation

    async def handle(call: Call) -> Value:
        try:
            return await operation.handler(call)
        except (ApiError, KvorumError) as error:
            problem = error if isinstance(error, ApiError) else from_error(error)
            raise _reworded(problem, wordings, call.parameters) from error

    return replace(operation, handler=handle)


def _reworded(problem: ApiError, wordings: list[Wording], parameters: Mapping[str, Value]) -> ApiError:
    for one in wordings if problem.status == 500 else ():
        if match := re.fullmatch(one.error, problem.text, re.DOTALL):
            text = one.text.format_map({**parameters, **match.groupdict()})
            return invalid_parameters({one.field: text}) if one.field else ApiError(500, text)
    return problem
