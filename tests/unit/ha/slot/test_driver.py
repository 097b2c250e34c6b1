"""kvorum-ha's slot monitor with the real reader and file: visibility between nodes, and no activity while disabled."""

import asyncio
from collections.abc import Callable, Mapping
from pathlib import Path

import msgspec
import pytest

from ha.leases import FAST, Lease, SlotObservation
from ha.runtime.inputs import fence_candidates
from ha.slot import disk, monitor
from ha.slot.eligibility import SlotConfig, SlotReport
from ha.slot.gossip import STATUS_KEY
from ha.slot.location import FILE
from ha.slot.monitor import SlotMonitor
from ha.status import LrmStatus, ManagerStatus, Service, State
from ha.view import Node, View
from kvorum.errors import NotFound
from kvorum.ids import NodeName, NodeUid
from kvorum.node import Identity
from kvorum.v1 import replica_pb2, status_pb2

NAMES = ("n1", "n2")
REPLICA = replica_pb2.GetReplicaStatusResponse(
    members=[
        replica_pb2.Member(uid="u1", name="n1", number=1),
        replica_pb2.Member(uid="u2", name="n2", number=2),
        replica_pb2.Member(uid="u3", name="w", number=3, witness=True),
    ]
)
NO_LEASES = replica_pb2.ListLeasesResponse()


class Store:
    """One node's store; storage.cfg and volatile status are shared."""

    def __init__(self, node: str, config: bytes, told: dict[str, dict[str, bytes]]) -> None:
        self._node, self.config, self.told = node, config, told
        self.asked = 0
        self.ages_s: dict[str, float] = {}

    async def read(self, _path: str) -> bytes:
        self.asked += 1
        if not self.config:
            raise NotFound("no such file")
        return self.config

    async def set_status(self, values: Mapping[str, bytes]) -> None:
        self.asked += 1
        status_table = self.told.setdefault(self._node, {})
        status_table.update(values)
        for key in [key for key, value in status_table.items() if not value]:
            del status_table[key]

    async def list_status(self, *, prefix: str, with_values: bool) -> status_pb2.ListStatusResponse:
        assert (prefix, with_values) == (STATUS_KEY, True)
        return status_pb2.ListStatusResponse(
            nodes=[
                status_pb2.NodeStatus(
                    node=node,
                    age_seconds=self.ages_s.get(node, 0.0),
                    values=[status_pb2.StatusValue(key=key, value=value) for key, value in status_table.items()],
                )
                for node, status_table in self.told.items()
            ]
        )


def identity(number: int) -> Identity:
    return Identity(uid=f"u{number}", name=f"n{number}", address="10.0.0.1", cluster_name="c")


async def until(is_so: Callable[[], bool]) -> None:
    async with asyncio.timeout(60.0):
        while not is_so():
            await asyncio.sleep(0.02)


async def end(running: "asyncio.Task[None]", *nodes: SlotMonitor) -> None:
    """Also await its readers."""
    processes = [reader._process for node in nodes for reader in node._readers.values() if reader._process is not None]
    running.cancel()
    await asyncio.wait([running])
    for process in processes:
        await process.wait()


async def test_two_nodes_use_their_slots_once_each_has_seen_the_other_write(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(monitor, "READ_S", 0.02)
    config, reported = f"dir: san\n\tpath {tmp_path}\n\tshared 1\n".encode(), dict[str, dict[str, bytes]]()
    stores = [Store(name, config, reported) for name in NAMES]
    nodes = [SlotMonitor(store, identity(number)) for number, store in enumerate(stores, start=1)]  # type: ignore[arg-type]
    uses: list[SlotConfig | None] = [None, None]
    count = 0

    def go_on(storage: str = "san") -> list[SlotConfig | None]:
        nonlocal count
        count += 1
        for number, node in enumerate(nodes):
            node.want(storage, REPLICA, NO_LEASES)
            use = uses[number] = node.use(uses[number])
            if use is not None:
                disk.write(Path(use.path), use.name, use.number, f"{number} {count}".encode())
        return uses

    async with asyncio.TaskGroup() as group:
        running = [group.create_task(node.run()) for node in nodes]
        await until(lambda: all(use is not None and use.may_report for use in go_on()))
        assert uses[0] is not None
        assert (uses[0].path, uses[0].number, uses[0].seen_by) == (str(tmp_path / FILE), 1, ("u2",))
        # A restarted store has lost the published status.
        reported.clear()
        await until(lambda: len(go_on()) == len([name for name in NAMES if reported.get(name)]))
        await until(lambda: go_on("") == [None, None] and not any(reported.values()))
        asked = [store.asked for store in stores]
        await asyncio.sleep(0.2)
        assert [store.asked for store in stores] == asked, "no store calls while disabled"
        assert not any(node._readers for node in nodes)
        for task in running:
            await end(task)


async def test_node_missing_writes_is_named(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(monitor, "READ_S", 0.02)
    store = Store("n1", f"dir: san\n\tpath {tmp_path}\n\tshared 1\n".encode(), {})
    node = SlotMonitor(store, identity(1))  # type: ignore[arg-type]
    held = replica_pb2.ListLeasesResponse(leases=[replica_pb2.Lease(uid="u1", incarnation=1)])
    running = asyncio.create_task(node.run())

    def is_told() -> bool:
        node.want("san", REPLICA, held)
        node.use(None)
        return b"slot writes are not visible to n2" in store.told.get("n1", {}).get(STATUS_KEY, b"")

    await until(is_told)
    await end(running, node)


async def test_unshared_storage_is_reported() -> None:
    store = Store("n1", b"dir: local\n\tpath /srv/local\n", {})
    node = SlotMonitor(store, identity(1))  # type: ignore[arg-type]
    node.want(None, REPLICA, NO_LEASES)
    before = SlotConfig(path="/f", name="s", number=1, member="u1", seen_by=("u2",), may_report=True)
    assert node.use(before) == before, "the settings cannot be read"
    assert node.use(msgspec.structs.replace(before, member="u0")) is None, "from before the node was removed"
    node.want("san", REPLICA, NO_LEASES)
    assert node.use(before) == before, "the storage has not answered yet"
    more = replica_pb2.GetReplicaStatusResponse(
        members=[*REPLICA.members, replica_pb2.Member(uid="u4", name="n4", number=4)]
    )
    node.want("san", more, NO_LEASES)
    assert node.use(before) == msgspec.structs.replace(before, may_report=False), "a new member has not seen it"
    node.want("local", REPLICA, NO_LEASES)
    running = asyncio.create_task(node.run())
    await until(lambda: b"is not a shared directory" in store.told.get("n1", {}).get(STATUS_KEY, b""))
    assert node.use(before) is None
    await end(running, node)


async def test_later_mount_point_setting_is_checked(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(monitor, "READ_S", 0.02)
    store = Store("n1", f"dir: san\n\tpath {tmp_path}\n\tshared 1\n".encode(), {})
    node = SlotMonitor(store, identity(1))  # type: ignore[arg-type]
    running = asyncio.create_task(node.run())

    def use() -> SlotConfig | None:
        node.want("san", REPLICA, NO_LEASES)
        return node.use(None)

    await until(lambda: use() is not None)
    store.config += b"\tis_mountpoint 1\n"
    await until(lambda: use() is None and b"nothing is mounted" in store.told.get("n1", {}).get(STATUS_KEY, b""))
    await end(running, node)


async def test_missing_storage_cfg_is_reported() -> None:
    store = Store("n1", b"", {})
    node = SlotMonitor(store, identity(1))  # type: ignore[arg-type]
    node.want("san", REPLICA, NO_LEASES)
    running = asyncio.create_task(node.run())
    await until(lambda: b"storage 'san' does not exist" in store.told.get("n1", {}).get(STATUS_KEY, b""))
    await end(running, node)


async def test_node_seen_writing_by_peer_is_not_fenced() -> None:
    """The manager's own storage path may be the broken one."""
    output = msgspec.json.encode(SlotReport(name="s", living=("u4",)))
    store = Store("n1", b"", {"n2": {STATUS_KEY: output}, "w": {STATUS_KEY: output.replace(b"u4", b"u5")}})
    store.ages_s = {"w": 100.0}
    node = SlotMonitor(store, identity(1))  # type: ignore[arg-type]
    silent = [replica_pb2.Lease(uid=uid, slot="s", number=9, age_seconds=60.0) for uid in ("u4", "u5")]
    node.want("san", REPLICA, replica_pb2.ListLeasesResponse(leases=silent))
    running = asyncio.create_task(node.run())
    await until(lambda: bool(node.living))
    assert node.living == {"u4"}, "stale reports must be ignored"
    await end(running, node)
    living = node.living
    node.want("", REPLICA, NO_LEASES)
    assert not node.living, "must be empty without slots"
    lease = Lease(1, 1, is_fenced=False, age_s=60.0, terms=FAST.terms, slot=SlotObservation(unchanged_s=60.0))
    name = NodeName("n4")
    view = View(
        is_leader=True,
        is_quorate=True,
        self_node=NodeName("n1"),
        nodes={name: Node(name, NodeUid("u4"), lease, LrmStatus(tracked=("vm:1",)))},
        resources={},
        configs={},
        status=ManagerStatus(service_status={"vm:1": Service(state=State.started, node="n4", uid="o", incarnation=1)}),
        status_version=1,
    )
    assert list(fence_candidates(view)) == ["n4"]
    assert not fence_candidates(view, living)
