"""A round's inputs: cached store files, parsed once per version."""

import json
import math
import random
from collections.abc import Iterable
from dataclasses import replace
from functools import partial
from types import SimpleNamespace
from typing import Any

import pytest

from ha.config.options import DATACENTER_CFG
from ha.config.resources import RESOURCES_CFG
from ha.keeper.processes import GuestProcess
from ha.lease_state import LeaseState
from ha.leases import FAST, LONGEST_TAKEOVER_S, PATIENT, Lease
from ha.lrm import Shutdown
from ha.placement.balance import BalanceHistory
from ha.placement.scoring import Demand, Usage
from ha.rules import GROUPS_CFG, RULES_CFG
from ha.runtime import inputs
from ha.runtime.inputs import ParseCache, RemovedNodes, StoreSnapshot, local_view, manager_view
from ha.runtime.load_reports import GuestLoad, LoadReports
from ha.status import MANAGER_STATUS, LrmStatus, ManagerStatus, Service, State, parse_manager_status, render
from ha.view import Command, Node
from kvorum.config.startup import Startup
from kvorum.errors import ConfigError
from kvorum.ids import NodeName, NodeUid
from kvorum.node import Identity
from kvorum.v1 import replica_pb2, store_pb2

from support.counting import count_calls

ME = Identity(name="n1", uid="u1", address="10.0.0.1", cluster_name="c")
MEMBERS = [replica_pb2.Member(name="n1", uid="u1"), replica_pb2.Member(name="w", uid="u9", witness=True)]


def _reading(files: dict[str, bytes], *, version: int = 7, revision: int = 1) -> StoreSnapshot:
    entries = {path: store_pb2.Entry(path=path, content=text, version=version) for path, text in files.items()}
    replica = replica_pb2.GetReplicaStatusResponse(active=True, ready=True, members=MEMBERS)
    lease = replica_pb2.Lease(uid="u1", incarnation=3, renewal=9, age_seconds=0.5)
    leases = replica_pb2.ListLeasesResponse(leader=True, quorate=True, leases=[lease])
    return StoreSnapshot(entries, revision, replica, leases)


def test_view_includes_guest_locks_and_demands() -> None:
    files = {
        "nodes/n1/qemu-server/100.conf": b"cores: 2\nsockets: 2\nmemory: 1024\nlock: backup\nstartup: order=2,up=30\n",
        "nodes/n1/lxc/101.conf": b"no config at all\n",
        RESOURCES_CFG: b"vm: 100\n\tstate started\n",
        "ha/commands/b": b"arm-ha\n",
        "ha/commands/a": b"stop vm:100 10\n",
        "ha/commands/deeper/c": b"arm-ha\n",
        DATACENTER_CFG: b"ha: shutdown_policy=migrate\n",
    }
    view = manager_view(_reading(files), ME, ParseCache(), RemovedNodes(), now=1.0)
    guest = view.configs["vm:100"]  # type: ignore[index]
    assert guest.startup == Startup(2, 30)
    assert (guest.lock, guest.demand) == ("backup", Demand(Usage(4.0, float(1 << 30))))
    assert view.configs["ct:101"].demand == Demand()  # type: ignore[index]
    assert view.commands == (Command("a", 7, "stop vm:100 10\n"), Command("b", 7, "arm-ha\n"))
    assert view.options.shutdown_policy == "migrate"
    assert list(view.nodes) == ["n1"], "a witness runs no guests"
    assert view.nodes["n1"].lease.incarnation == 3  # type: ignore[index, union-attr]


async def test_stray_has_remote_config_and_no_migration_lock(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    def running(_sids: Iterable[str]) -> tuple[GuestProcess, ...]:
        return tuple(GuestProcess(pid, f"vm:{pid}", 1, "S") for pid in (100, 101, 102, 103))

    monkeypatch.setattr(inputs, "guest_processes", running)
    files = {
        "nodes/n1/qemu-server/100.conf": b"memory: 64\nstartup: order=1,down=90\n",
        "nodes/n2/qemu-server/101.conf": b"memory: 64\n",
        "nodes/n2/qemu-server/102.conf": b"lock: migrate\nmemory: what is no number\n",
        "nodes/n2/qemu-server/104.conf": b"memory: 64\n",
    }
    keeper: Any = SimpleNamespace(
        registered=lambda: ("vm:100",), lease=lambda _uid: LeaseState(), is_lease_wanted=lambda: True
    )
    view, processes = await local_view(_reading(files), ME, keeper, ParseCache())
    assert (view.strays, view.configs, len(processes)) == ({"vm:101"}, {"vm:100"}, 4)
    assert view.startups == {}, "only needed during shutdown"
    view, _ = await local_view(_reading(files), ME, keeper, ParseCache(), Shutdown(is_reboot=True, since=1.0))
    assert view.startups == {"vm:100": Startup(1, down_s=90)}


async def test_guest_is_in_transfer_while_its_config_has_a_migration_mark() -> None:
    order = {"state": "migrate", "node": "n1", "uid": "o1", "incarnation": 3}
    files = {
        "ha/manager_status": json.dumps({"service_status": {f"vm:{one}": order for one in range(100, 104)}}).encode(),
        "nodes/n1/qemu-server/100.conf": b"lock: migrate\nmigration: pending-a\n",
        "nodes/n1/qemu-server/101.conf": b"lock: migrate\n",
        "nodes/n1/qemu-server/102.conf": b"\xff[",
        "nodes/n2/qemu-server/103.conf": b"lock: migrate\nmigration: b\n",
    }
    keeper: Any = SimpleNamespace(registered=tuple, lease=lambda _uid: LeaseState(), is_lease_wanted=lambda: True)
    view, _ = await local_view(_reading(files), ME, keeper, ParseCache())
    assert view.in_transfer == {"vm:100"}


@pytest.mark.parametrize("key", ["memory: ", "cores: ", "startup: order="])
def test_huge_number_in_guest_config_does_not_break_manager(key: str) -> None:
    files = {"nodes/n1/lxc/101.conf": f"lock: backup\n{key}{'9' * 400}\n".encode()}
    config = manager_view(_reading(files), ME, ParseCache(), RemovedNodes(), now=1.0).configs["ct:101"]  # type: ignore[index]
    assert (config.lock, config.startup.place) == ("backup", math.inf)


def test_negative_demand_is_clamped_to_zero() -> None:
    files = {"nodes/n1/lxc/101.conf": b"memory: -4096\ncores: -2\n"}
    config = manager_view(_reading(files), ME, ParseCache(), RemovedNodes(), now=1.0).configs["ct:101"]  # type: ignore[index]
    assert (config.demand.most.cores, config.demand.most.memory_bytes) == (0, 0)


def test_invalid_resources_file_is_not_treated_as_empty() -> None:
    status = b'{"service_status": {"vm:100": {"state": "started", "node": "n1", "uid": "u", "incarnation": 3}}}'
    reading = _reading({RESOURCES_CFG: b"vm 100\n", "ha/manager_status": status})
    assert manager_view(reading, ME, ParseCache(), RemovedNodes(), now=1.0).resources["vm:100"].wants_running
    assert manager_view(_reading({}), ME, ParseCache(), RemovedNodes(), now=1.0).resources == {}


def test_parse_results_and_errors_are_cached_per_version() -> None:
    parsed, calls = ParseCache(), []

    def parse(content: bytes) -> str:
        calls.append(content)
        if content == b"bad":
            raise ConfigError("no", path="x")
        return content.decode()

    assert parsed.get(_reading({"x": b"1"}), "x", parse) == "1"
    assert parsed.get(_reading({"x": b"1"}), "x", parse) == "1"
    assert parsed.get(_reading({"x": b"2"}, version=8), "x", parse) == "2"
    for _ in range(2):
        with pytest.raises(ConfigError):
            parsed.get(_reading({"x": b"bad"}, version=9), "x", parse)
    assert calls == [b"1", b"2", b"bad"]


def test_unchanged_configs_give_the_same_mapping() -> None:
    parsed = ParseCache()
    files = {"nodes/n1/lxc/101.conf": b"memory: 512\n"}
    first = parsed.configs(reading := _reading(files))
    assert parsed.configs(replace(reading, files={**reading.files, **_reading({"ha/other": b""}).files})) is first
    assert parsed.configs(_reading({}, revision=2)) == {}


def test_a_status_that_cannot_be_read_stops_the_round() -> None:
    with pytest.raises(ConfigError):
        ParseCache().get(_reading({MANAGER_STATUS: b"{"}), MANAGER_STATUS, parse_manager_status)


def test_absence_counts_from_detection_and_resets_on_return() -> None:
    absences = RemovedNodes()
    look = partial(absences.look, longest_s=9.0)
    assert look(["n1", "n2", ""], _members("n1", "n2"), now=90.0) == {}
    assert look(["n1", "n2", ""], _members("n1", "n3"), now=100.0) == {"n2": FAST.takeover_after_s}
    assert look(["n1", "n2"], _members("n1", "n3"), now=109.0) == {"n2": FAST.takeover_after_s - 9.0}
    assert look(["n1", "n2"], _members("n1", "n2"), now=110.0) == {}
    assert look(["n1", "n2"], _members("n1"), now=111.0) == {"n2": FAST.takeover_after_s}


def test_never_seen_node_gets_longest_timeout() -> None:
    assert RemovedNodes().look(["n2"], _members("n1"), 9.0, 100.0) == {"n2": LONGEST_TAKEOVER_S}


def test_node_removed_after_profile_change_gets_longer_timeout() -> None:
    absences = RemovedNodes()
    absences.look(["n2"], _members("n1", "n2"), FAST.takeover_after_s, 100.0)
    assert absences.look(["n2"], _members("n1"), PATIENT.takeover_after_s, 100.5) == {"n2": PATIENT.takeover_after_s}


def _members(*names: str) -> dict[NodeName, Node]:
    lease = Lease(1, 1, False, 0.0, FAST.terms)
    return {NodeName(name): Node(NodeName(name), NodeUid(f"u-{name}"), lease) for name in names}


def test_removed_nodes_status_is_ignored_for_same_name_node() -> None:
    """Both its tracked guests and its results are ignored."""
    written = {"nodes/n1/lrm_status": b'{"incarnation": 3, "tracked": ["vm:100"], "session": "s", "uid": "u-before"}'}
    view = manager_view(_reading(written), ME, ParseCache(), RemovedNodes(), now=1.0)
    assert view.nodes["n1"].lrm == LrmStatus()  # type: ignore[index]
    own = {"nodes/n1/lrm_status": written["nodes/n1/lrm_status"].replace(b"u-before", b"u1")}
    assert manager_view(_reading(own), ME, ParseCache(), RemovedNodes(), now=1.0).nodes["n1"].lrm.tracked == ("vm:100",)  # type: ignore[index]


def test_removed_node_has_same_timeout_by_uuid_and_name() -> None:
    absences = RemovedNodes()
    absences.look(["n2"], _members("n1", "n2"), 9.0, 100.0)
    assert absences.look(["u-n2"], _members("n1"), 9.0, 101.0) == {"u-n2": FAST.takeover_after_s}


def test_written_storages_include_migrating_guests() -> None:
    services = {
        "vm:100": Service(state=State.started, node="n1", uid="a", incarnation=1),
        "vm:101": Service(state=State.migrate, node="n2", target="n1", uid="b", incarnation=1),
        "vm:102": Service(state=State.started, node="n3", uid="c", incarnation=1),
    }
    files = {
        MANAGER_STATUS: render(ManagerStatus(service_status=services)),
        "nodes/n1/qemu-server/100.conf": b"scsi0: san:100/vm-100-disk-0.raw\n",
        "nodes/n2/qemu-server/101.conf": b"scsi0: nas:101/vm-101-disk-0.raw\n",
        "nodes/n3/qemu-server/102.conf": b"scsi0: /dev/sdb\n",
    }
    view = manager_view(_reading(files), ME, ParseCache(), RemovedNodes(), now=0.0)
    written = partial(inputs.written_by_guests, view)
    assert written("n1") == {"san", "nas"}
    assert written("n2") == {"nas"}
    assert written("n3") is None
    assert written("n4") == frozenset()


def test_a_group_applies_unless_a_rule_overrides_it(
    caplog: pytest.LogCaptureFixture,
) -> None:
    files = {
        RESOURCES_CFG: b"vm: 100\n\tgroup san\n\nct: 101\n\tgroup san\n\nvm: 102\n\tgroup lost\n\nvm: 103\n",
        GROUPS_CFG: b"group: san\n\tnodes n1:2,n2\n\trestricted 1\n\tnofailback 1\n",
    }
    parsed = ParseCache()
    parsed.configuration(_reading(files))
    loaded = parsed.configuration(_reading(files))
    (lost,) = caplog.messages
    assert lost.startswith("ha/resources.cfg:8: group 'lost' is missing")
    (rule,) = loaded.rules
    assert (rule.resources, rule.nodes, rule.is_strict) == ({"vm:100", "ct:101"}, {"n1": 2, "n2": 0}, True)
    assert [one.failback for one in loaded.resources.resources.values()] == [False, False, True, True]
    files[RULES_CFG] = b"node-affinity: san\n\tresources vm:100\n\tnodes n3\n\tstrict 1\n"
    rules = ParseCache().rules(_reading(files), loaded.resources.resources, ("n1", "n2", "n3"))
    assert (rules.terms("vm:100").allowed, rules.terms("ct:101").allowed) == ({"n3"}, {"n1", "n2"})


def _loaded_view(reading, parsed, loads):
    return loads.added_to(manager_view(reading, ME, parsed, RemovedNodes(), now=1.0), BalanceHistory())


def test_a_round_rebuilds_only_the_changed_guest(monkeypatch):
    reading = _reading({f"nodes/n1/lxc/{vmid}.conf": b"cores: 1\n" for vmid in range(100, 200)})
    parsed, loads = ParseCache(), LoadReports(None)
    loads.guests = {str(vmid): GuestLoad("n1", False, None) for vmid in range(100, 200)}
    before = _loaded_view(reading, parsed, loads).configs
    built = count_calls(monkeypatch, inputs, "Config")
    edited = _reading({"nodes/n1/lxc/150.conf": b"lock: backup\n"}, version=8).files
    loads.guests = {**loads.guests, "160": GuestLoad("n1", True, None)}
    after = _loaded_view(replace(reading, files={**reading.files, **edited}, revision=2), parsed, loads).configs
    assert [sid for sid in sorted(after) if after[sid] is not before[sid]] == ["ct:150", "ct:160"]
    assert (after["ct:150"].lock, after["ct:160"].is_running, len(built)) == ("backup", True, 1)


def test_an_updated_view_equals_a_new_one():
    rng, readings, parsed, loads = random.Random(1), [_reading({})], ParseCache(), LoadReports(None)
    for version in range(1, 300):
        vmid, node = rng.randrange(100, 104), rng.choice(["n1", "n2"])
        path = rng.choice(
            [f"nodes/{node}/lxc/{vmid}.conf", f"nodes/{node}/qemu-server/{vmid}.conf", f"ha/commands/{vmid}"]
        )
        files = {name: entry for name, entry in readings[-1].files.items() if str(vmid) not in name}
        if rng.random() < 0.8:
            files |= _reading({path: b"cores: %d\n" % version}, version=version).files
        readings.append(replace(readings[-1], files=files, revision=version))
        if rng.random() < 0.3:
            loads.guests = {
                str(one): GuestLoad(node, rng.random() < 0.5, None) for one in rng.sample(range(100, 104), 3)
            }
        # The LRM's step can lag behind the manager's.
        reading = rng.choice(readings[-2:])
        own = parsed.paths(reading).guests_on("n1")
        if rng.random() < 0.7:
            expected = _loaded_view(reading, ParseCache(), LoadReports(None, guests=loads.guests))
            view = _loaded_view(reading, parsed, loads)
            assert (view.configs, view.commands) == (expected.configs, expected.commands)
            assert own == {sid for sid, config in expected.configs.items() if config.node == "n1"}
