"""Edits of HA groups that would contradict a rule."""

import pytest

from agent.ha import groups
from agent.store import ha_resources
from kvorum.errors import Refused

from support.guest_fakes import FakeStore

NODES = ("n1", "n2")
FILES = {
    "ha/groups.cfg": "group: one\n\tnodes n1\n\trestricted 1\n\ngroup: both\n\tnodes n1,n2\n\trestricted 1\n",
    "ha/resources.cfg": "vm: 100\n\tgroup one\n\nvm: 101\n\tgroup both\n",
    "ha/rules.cfg": "resource-affinity: apart\n\tresources vm:100,vm:101\n\taffinity negative\n",
}


async def test_neither_a_group_nor_a_member_may_contradict_a_rule():
    store = FakeStore(FILES)
    with pytest.raises(Refused, match="apart"):
        await groups.change(store, groups.updated("both", {"nodes": "n1"}, NODES), NODES, reason="test")
    edit = await groups.checking_member(store, ha_resources.updated("vm:101", more={"group": "one"}), "one", NODES)
    with pytest.raises(Refused, match="apart"):
        await ha_resources.change(store, edit, reason="test")
    assert {path: store.text(path) for path in FILES} == FILES
    await groups.change(store, groups.updated("both", {"nodes": "n2"}, NODES), NODES, reason="test")
    assert "nodes n2" in store.text("ha/groups.cfg")
