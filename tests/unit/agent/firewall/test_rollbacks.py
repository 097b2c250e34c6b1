"""Reverting unconfirmed changes, and the record of rollbacks."""

from types import SimpleNamespace

import pytest

from agent.access.authz.rules.networking.firewall import RULES
from agent.firewall import files, rollbacks
from kvorum.errors import Refused
from kvorum.firewall.scope import CLUSTER
from kvorum.v1 import firewall_pb2 as pb

from support.guest_fakes import FakeStore

OLD, NEW = "[RULES]\nIN ACCEPT\n", b"[RULES]\nIN DROP\n"


async def changed():
    store = FakeStore({CLUSTER.path: OLD})
    await files.replace_file(store, CLUSTER, NEW, 1, rollback_s=60)
    return store


async def test_revert_restores_the_file_once_and_leaves_no_notice():
    store = await changed()
    await files.revert(store, CLUSTER)
    assert {path: entry.content for path, entry in store.entries.items()} == {CLUSTER.path: OLD.encode()}
    with pytest.raises(Refused, match="no unconfirmed change"):
        await files.revert(store, CLUSTER)


async def test_a_rollback_is_listed_until_the_next_edit():
    store = await changed()
    version = await files.roll_back(store, CLUSTER, *(await files.read_all(store))[1][CLUSTER])
    await rollbacks.record(store, CLUSTER, version, 1000)
    # A slower node reports its own, older write.
    await rollbacks.record(store, CLUSTER, version - 1, 1001)
    assert await rollbacks.rolled_back(store) == {CLUSTER: 1000}
    await files.replace_file(store, CLUSTER, NEW, version)
    assert await rollbacks.rolled_back(store) == {}


@pytest.mark.parametrize("content", ["", "[]", "{", '{"other": {"version": 1, "time": 1}}'])
async def test_a_damaged_record_lists_nothing(content):
    assert await rollbacks.rolled_back(FakeStore({rollbacks.PATH: content})) == {}


def test_a_user_sees_only_the_rollbacks_of_readable_firewalls():
    names = ["cluster", "guests/100", "guests/101", "nodes/n1", "vnets/web"]
    response = pb.ListFirewallRollbacksResponse(rollbacks=[pb.FirewallRollback(name=name) for name in names])
    principal = SimpleNamespace(
        acl_index=SimpleNamespace(zones=None), may=lambda path, *held, **_: path == "/vms/101" and "VM.Audit" in held
    )
    RULES["/kvorum.v1.FirewallService/ListFirewallRollbacks"].prune(response, principal)
    assert [one.name for one in response.rollbacks] == ["guests/101"]
