"""Which guests a self-test runs."""

import random

import pytest

from agent.selftest.plan import CONTENT, Case, Node, Spec, Storage, make_plan
from kvorum.errors import InvalidInput, NotFound, Refused

EVERYTHING = frozenset({"images", "rootdir", "backup", "iso", "vztmpl"})
LOCAL, SHARED = Storage("local", EVERYTHING), Storage("shared", frozenset({"images"}), is_shared=True)
NODES = [Node("n1"), Node("n2"), Node("n3")]


def plan(nodes=NODES, storages=(LOCAL, SHARED), **spec):
    return make_plan(Spec(**spec), nodes, storages, here="n1")


@pytest.mark.parametrize("seed", range(40))
def test_every_node_and_storage_is_checked_or_reported(seed):
    rng = random.Random(seed)
    nodes = [Node(f"n{n}", rng.random() < 0.8, rng.random() < 0.2) for n in range(1, rng.randint(2, 6))]
    storages = [
        Storage(
            f"s{n}",
            frozenset(rng.sample(sorted(EVERYTHING), rng.randint(1, 5))),
            nodes=frozenset(rng.sample([node.name for node in nodes], rng.randint(0, len(nodes)))),
            skip_reason=rng.choice(["", "", "", "disabled"]),
        )
        for n in range(rng.randint(1, 6))
    ]
    made, by_id = plan(nodes, storages), {one.id: one for one in storages}
    assert {one.node for one in (*made.cases, *made.omissions)} >= {node.name for node in nodes}
    mentioned = {one.storage for one in (*made.cases, *made.omissions)}.union(*(c.backup_storages for c in made.cases))
    assert mentioned >= {one.id for one in storages if one.content & {"images", "rootdir", "backup"}}
    for case in made.cases:
        assert by_id[case.storage].offers(CONTENT[case.guest_type], case.node)
        assert not case.target or (case.target != case.node and by_id[case.storage].offers("images", case.target))
        used = {one for other in made.cases if other.node == case.node for one in other.backup_storages}
        assert used == {one.id for one in storages if one.offers("backup", case.node)}
        assert bool(case.backup_storages) == bool(used)


def test_every_node_is_a_migration_source_and_target():
    cases = plan(storages=[LOCAL], guest_type="vm").cases
    assert [(case.node, case.target) for case in cases] == [("n1", "n2"), ("n2", "n3"), ("n3", "n1")]


def test_a_selection_keeps_the_test_off_other_nodes_and_storages():
    made = make_plan(Spec(nodes=("n2",), storages=("shared",), guest_type="vm"), NODES, [LOCAL, SHARED], here="n1")
    assert (made.cases, made.omissions) == ([Case("vm", "n2", "shared", ("local",))], [])


def test_an_offline_node_and_an_invalid_storage_are_errors_but_a_witness_is_not():
    nodes = [Node("n1"), Node("n2", is_online=False), Node("n3", is_witness=True)]
    made = plan(nodes, [LOCAL, Storage("typo", frozenset(), error="storage.cfg:7: invalid")])
    assert [(one.node or one.storage, one.is_error) for one in made.omissions] == [
        ("n2", True),
        ("n3", False),
        ("typo", True),
    ]


def test_the_drill_uses_shared_storage_and_must_be_asked_for():
    assert plan().drill is None
    assert plan(failover_node="n3").drill == Case("vm", "n3", "shared")


@pytest.mark.parametrize(
    ("spec", "nodes", "error", "text"),
    [
        (Spec(nodes=("n9",)), NODES, NotFound, "node 'n9'"),
        (Spec(storages=("nas",)), NODES, NotFound, "storage 'nas'"),
        (Spec(backup_storages=("shared",)), NODES, InvalidInput, "cannot hold backups"),
        (Spec(guest_type="lxc"), NODES, InvalidInput, "guest type"),
        (Spec(check_timeout_s=10**6), NODES, InvalidInput, "timeout"),
        (Spec(failover_node="n1"), NODES, Refused, "runs the test"),
        (Spec(failover_node="n2"), NODES[:2], Refused, "three members"),
        (Spec(failover_node="n2"), [*NODES[:2], Node("n3", is_online=False)], Refused, "online"),
        (Spec(failover_node="n3"), [*NODES[:2], Node("n3", is_witness=True)], Refused, "witness"),
        (Spec(failover_node="n3", storages=("local",)), NODES, Refused, "shares"),
    ],
)
def test_an_impossible_request_is_refused(spec, nodes, error, text):
    with pytest.raises(error, match=text):
        make_plan(spec, nodes, [LOCAL, SHARED], here="n1")
