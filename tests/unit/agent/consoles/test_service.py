"""The console service: session revocation and message chunking."""

from pathlib import Path
from types import SimpleNamespace
from typing import Any

from agent.access.caller import Caller, CallerKind, calling_as, forwarded, with_claims
from agent.background import Background
from agent.context import AgentContext
from agent.services.guests.console import CHUNK_BYTES, ConsoleService, _write
from agent.tasks import TaskRunner
from kvorum.errors import Unauthenticated
from kvorum.v1 import console_pb2 as pb

from support.guest_fakes import FakeStore, fake_host
from unit.agent.guests.test_services import IDENTITY, SilentPeers

ROOT_BY_TICKET = Caller(CallerKind.user, "root@pam", ticket_issued_at=1000, session="ab12")


async def test_revoking_login_closes_console_even_for_root(tmp_path: Path) -> None:
    revoked: list[tuple[int, str]] = []

    async def principal(caller: Caller) -> Any:
        if (caller.ticket_issued_at, caller.session) in revoked:
            raise Unauthenticated("invalid ticket")

    tasks, host = TaskRunner("n1", tmp_path), fake_host(FakeStore({}))
    context = AgentContext(
        store=host.store,  # type: ignore[arg-type]
        peers=SilentPeers(),  # type: ignore[arg-type]
        identity=lambda: IDENTITY,
        tasks=tasks,
        background=Background(),
    )
    service = ConsoleService(context, SimpleNamespace(host=host), SimpleNamespace(principal=principal))  # type: ignore[arg-type]
    # As forwarded by the node where root logged in.
    there = with_claims(Caller(CallerKind.node, "n2"), dict(forwarded(ROOT_BY_TICKET)))
    with calling_as(there):
        answer = await service.OpenNodeConsole(pb.OpenNodeConsoleRequest(name="nodes/n1"), None)
    console = service._consoles.enter(answer.console.ticket)
    assert await console.is_allowed()
    revoked.append((1000, "ab12"))
    assert not await console.is_allowed()
    console.is_over.set()
    await tasks.close(timeout_s=5)


async def test_large_output_is_chunked() -> None:
    sent: list[bytes] = []

    async def write(answer: pb.AttachConsoleResponse) -> None:
        sent.append(answer.data)

    snapshot = bytes(range(250)) * (CHUNK_BYTES // 100)
    await _write(SimpleNamespace(write=write), snapshot)
    assert b"".join(sent) == snapshot and max(map(len, sent)) <= CHUNK_BYTES
