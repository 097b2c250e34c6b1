"""A rolling upgrade from the released commit, with guests running."""

import json

import pytest
from upgrade import release

from kvorum.errors import PASSING, KvorumError
from kvorum.node import AGENT_SOCKET

from cluster.guest_lab import beat_after, beats, client_of, state, until

pytestmark = [pytest.mark.cluster, pytest.mark.soak, pytest.mark.timeout(900)]

LISTS = ["acl", "audit", "ct", "guest", "node", "realm", "role", "storage", "store", "task", "token", "user", "vm"]
STATUSES = ["cluster", "ha", "storage", "store"]
READS = [
    *(f"{noun} list" for noun in LISTS),
    *(f"{noun} status" for noun in STATUSES),
    *("vm status 100", "ct status 101", "node show n1", "role show PVEVMUser", "store show notes.txt"),
    *("user show alice@pve", "realm show pve", "certificate show"),
]


def fields(value, path):
    """Yield the path and type of everything in a JSON value."""
    yield f"{path}: {'number' if type(value) in (int, float) else type(value).__name__}"
    if isinstance(value, dict):
        for key, item in value.items():
            yield from fields(item, f"{path}.{key}")
    elif isinstance(value, list):
        for item in value:
            yield from fields(item, f"{path}[]")


def cli_fields(node):
    outputs = {read: node.run(["kvorum", *read.split(), "-o", "json"]).stdout for read in READS}
    return {field for read, output in outputs.items() for field in fields(json.loads(output), read)}


def is_serving(node):
    try:
        with client_of(node) as client:
            client.store.write(f"{node.name}.txt", b"up")
            return not client.cluster.status().missing_nodes and not client.guests.list().unreachable_nodes
    except PASSING:
        return False


def assert_still_running(client, boots):
    for vmid, boot in boots.items():
        count = until(lambda vmid=vmid: beats(client, vmid), f"output of guest {vmid}")[-1][1]
        assert beat_after(client, vmid, count)[0] == boot
        assert beats(client, vmid)[-1][0] == boot


def test_guests_and_data_survive_a_rolling_upgrade():
    with release.released_lab(3) as lab:
        n1, n2, n3 = lab.nodes
        boots = release.populate(n1)
        with client_of(n1) as client:
            history = list(client.history.changes("notes.txt", with_content=True))
            tasks = {task.upid for task in client.tasks.each()}
            audit = list(client.access.audit(node="n1"))
        assert len(history) == 2 and tasks and audit
        released_fields = cli_fields(n1)

        # The migrations go from old to new, from new to old, and from new to new.
        for node, target in ((n2, "n2"), (n1, "n3"), (n3, "n2")):
            with client_of(node) as client, pytest.raises(KvorumError):
                client.config.check()  # the release lacks this call
            release.upgrade(node)
            until(lambda: all(map(is_serving, lab.nodes)), "all nodes to serve")
            with client_of(node) as client:
                assert list(client.config.check().problems) == []
                client.tasks.wait(client.guests.migrate(100, target))
                assert client.guests.get(100).node == f"nodes/{target}"
                assert_still_running(client, boots)
                assert client.access.login("alice@pve", release.PASSWORD).ticket
                assert list(client.history.changes("notes.txt", with_content=True)) == history

        assert sorted(released_fields - cli_fields(n1)) == []
        old_client = "import kvorum, sys; print(*(g.vmid for g in kvorum.connect(sys.argv[1]).guests.list().guests))"
        assert release.run_released(old_client, f"unix:{n2.path(AGENT_SOCKET)}") == "100 101 102\n"
        with client_of(n2) as client:
            assert tasks <= {task.upid for task in client.tasks.each()}
            assert list(client.access.audit(node="n1"))[: len(audit)] == audit
            client.tasks.wait(client.guests.stop(101))
            client.tasks.wait(client.guests.start(101))
            assert state(client, 101) == "running"
            n1.kill()
            until(lambda: any(boot != boots[102] for boot, _ in beats(client, 102)), "the failover", patience_s=180)
