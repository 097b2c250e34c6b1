"""A rename rewrites the references although the renamed node's store restarts meanwhile."""

from contextlib import nullcontext
from types import SimpleNamespace
from unittest.mock import AsyncMock, Mock

from agent.membership import rename
from kvorum.errors import Unreachable


async def test_a_rename_waits_for_the_restarting_store(monkeypatch):
    member = SimpleNamespace(uid="u1", name="n1")
    core = AsyncMock(require_identity=lambda: None)
    core.membership.refresh.return_value = SimpleNamespace(by_name=lambda name: None, is_online=lambda member: False)
    core.clusterfs.read.return_value = None
    core.guests_of.return_value = []
    settle = AsyncMock(side_effect=[None, Unreachable("the config store of this node is starting"), None])
    monkeypatch.setattr(rename, "require_member", lambda view, name: member)
    monkeypatch.setattr(rename, "require_quorum", lambda view: None)
    monkeypatch.setattr(rename, "cluster_lock", lambda socket, name: nullcontext())
    monkeypatch.setattr(rename.renaming, "begin", AsyncMock())
    monkeypatch.setattr(rename, "_settle", settle)
    await rename.rename_node(core, name="n1", new_name="rack1", author="root@pam")
    assert settle.await_count == 3


async def test_a_rename_succeeds_although_the_renamed_agent_is_down(monkeypatch, caplog):
    core = Mock()
    core.peers.agent.side_effect = Unreachable("node rack1 does not answer")
    monkeypatch.setattr(rename, "_RETURN_S", 0.01)
    await rename._wait_for_return(core, "rack1", Mock())
    assert "rack1: does not answer under its new name yet" in caplog.text
