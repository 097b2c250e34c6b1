"""Client for GuestAgentService: queries and commands for the guest agent in a running VM."""

import json
import time
from collections.abc import Sequence
from typing import TYPE_CHECKING, Any

from kvorum.errors import Timeout
from kvorum.ids import guest_resource
from kvorum.v1 import guest_agent_pb2 as pb
from kvorum.v1.guest_agent_pb2_grpc import GuestAgentServiceStub

if TYPE_CHECKING:
    from kvorum.client.connection import Connection

_POLL_S = 0.2
# Longer than the node's limit for file transfers, freezes and trims.
_SLOW_S = 115.0


class GuestAgentApi:
    def __init__(self, connection: "Connection") -> None:
        self._call = connection.call
        self._pause = connection.pause
        self._stub = GuestAgentServiceStub(connection.channel)

    def facts(self, vmid: int, facts: pb.GuestAgentFacts.ValueType = pb.GUEST_AGENT_FACTS_UNSPECIFIED) -> Any:
        """Query the guest agent and return its decoded JSON reply. Without `facts`, only ping it."""
        request = pb.GetGuestAgentFactsRequest(name=guest_resource(vmid), facts=facts)
        response = self._call(self._stub.GetGuestAgentFacts, request)
        return json.loads(response.json)

    def start(self, vmid: int, command: Sequence[str], *, content: bytes = b"") -> int:
        """Start a command in the guest with `content` as standard input, and return its PID."""
        request = pb.ExecuteInGuestRequest(name=guest_resource(vmid), command=command, input=content)
        return self._call(self._stub.ExecuteInGuest, request).pid

    def execution(self, vmid: int, pid: int) -> pb.GetGuestExecutionResponse:
        """Return the status of a guest command. Its exit is reported only once."""
        request = pb.GetGuestExecutionRequest(name=guest_resource(vmid), pid=pid)
        return self._call(self._stub.GetGuestExecution, request)

    def run(
        self, vmid: int, command: Sequence[str], *, content: bytes = b"", timeout_s: float = 60.0
    ) -> pb.GetGuestExecutionResponse:
        """Run a command in the guest and wait for it. On Timeout, the command keeps running."""
        pid = self.start(vmid, command, content=content)
        deadline = time.monotonic() + timeout_s
        while not (found := self.execution(vmid, pid)).exited:
            if time.monotonic() >= deadline:
                raise Timeout(f"{command[0]} (pid {pid}) is still running in guest {vmid} after {timeout_s:g} s")
            self._pause(_POLL_S)
        return found

    def read_file(self, vmid: int, path: str, *, offset: int = 0, count: int = 0) -> pb.GetGuestFileResponse:
        """Read `count` bytes of a file in the guest. The default and the maximum are 16 MiB."""
        request = pb.GetGuestFileRequest(name=guest_resource(vmid), path=path, offset=offset, count=count)
        return self._call(self._stub.GetGuestFile, request, timeout_s=_SLOW_S)

    def write_file(self, vmid: int, path: str, content: bytes) -> None:
        """Create or replace a file of up to 1 MiB in the guest."""
        request = pb.WriteGuestFileRequest(name=guest_resource(vmid), path=path, content=content)
        self._call(self._stub.WriteGuestFile, request, timeout_s=_SLOW_S)

    def set_password(self, vmid: int, user: str, password: str, *, crypted: bool = False) -> None:
        """Set the password of a user in the guest. With `crypted`, `password` is a crypt(3) hash."""
        request = pb.SetGuestPasswordRequest(
            name=guest_resource(vmid), username=user, password=password, crypted=crypted
        )
        self._call(self._stub.SetGuestPassword, request)

    def is_frozen(self, vmid: int) -> bool:
        request = pb.GetGuestFreezeStatusRequest(name=guest_resource(vmid))
        return bool(self._call(self._stub.GetGuestFreezeStatus, request).frozen)

    def manage_file_systems(self, vmid: int, action: pb.GuestFileSystemAction.ValueType) -> Any:
        """Freeze, thaw or trim the guest's file systems, and return the guest agent's decoded JSON reply."""
        request = pb.ManageGuestFileSystemsRequest(name=guest_resource(vmid), action=action)
        return json.loads(self._call(self._stub.ManageGuestFileSystems, request, timeout_s=_SLOW_S).json)

    def request_power_change(self, vmid: int, change: pb.GuestPowerChange.ValueType) -> None:
        """Ask the guest to shut down or suspend itself, without waiting for that."""
        request = pb.RequestGuestPowerChangeRequest(name=guest_resource(vmid), change=change)
        self._call(self._stub.RequestGuestPowerChange, request)
