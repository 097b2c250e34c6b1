"""Host shutdown through the init system, with a fake systemctl."""

import os
from pathlib import Path
from types import SimpleNamespace
from typing import Any

import pytest

from agent.access.caller import LOCAL_ROOT, calling_as
from agent.services.nodes.node import NodeService
from kvorum.errors import Unreachable, Unsupported
from kvorum.v1 import node_pb2

from unit.agent.guests.test_services import IDENTITY, SilentPeers

CONTEXT = SimpleNamespace(require_identity=lambda: IDENTITY, identity=lambda: None, peers=SilentPeers())

ROOM: Any = None  # no guest calls are made


@pytest.fixture
def told(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Path:
    """Return the systemctl call log."""
    program, log = tmp_path / "systemctl", tmp_path / "told"
    program.write_text(f'#!/bin/sh\necho "$@" >{log}\n')
    program.chmod(0o755)
    monkeypatch.setenv("PATH", f"{tmp_path}:{os.environ['PATH']}")
    return log


@pytest.mark.parametrize(("reboot", "expected"), [(True, "--no-block reboot\n"), (False, "--no-block poweroff\n")])
async def test_shutdown_calls_systemctl(told: Path, reboot: bool, expected: str) -> None:
    service = NodeService(CONTEXT, ROOM, systemd=told.parent)  # type: ignore[arg-type]
    with calling_as(LOCAL_ROOT):
        await service.ShutdownNode(node_pb2.ShutdownNodeRequest(name="nodes/n1", reboot=reboot), None)
    assert told.read_text() == expected


async def test_missing_systemd_and_unreachable_node_are_errors(told: Path) -> None:
    service = NodeService(CONTEXT, ROOM, systemd=told.parent / "none")  # type: ignore[arg-type]
    with calling_as(LOCAL_ROOT):
        with pytest.raises(Unsupported, match="does not run systemd"):
            await service.ShutdownNode(node_pb2.ShutdownNodeRequest(name="nodes/n1"), None)
        with pytest.raises(Unreachable):
            await service.ShutdownNode(node_pb2.ShutdownNodeRequest(name="nodes/n2"), None)
    assert not told.exists()
