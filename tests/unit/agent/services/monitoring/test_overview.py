"""The overview, built from guest configs, storage config and published load records."""

import pytest

from agent.guests.inventory import GuestKind
from agent.metrics import rrd_records
from agent.metrics.overview import ListedGuest, read_storages, split_record, summarize_config
from agent.metrics.rrd_records import GuestLoad, NodeLoad
from agent.services.monitoring.overview import guest_message, latest_values, node_message, storage_message
from kvorum.ids import NodeName, Vmid
from kvorum.v1 import cluster_pb2, guest_pb2, status_pb2

ONLINE = cluster_pb2.Node(name="nodes/n1", state=cluster_pb2.NODE_STATE_ONLINE)
VM = b"name: web\ncores: 2\nsockets: 2\nmemory: 2048\nide2: none,media=cdrom\nscsi0: local:100/d.qcow2,size=4G\ntags: a;b\n"


def test_config_summary_has_name_and_size() -> None:
    facts = summarize_config(VM, GuestKind.vm)
    assert (facts.name, facts.cpus, facts.memory_bytes, facts.disk_bytes) == ("web", 4, 2048 << 20, 4 << 30)
    assert (facts.tags, facts.lock, facts.is_template) == ("a;b", "", False)
    ct = summarize_config(
        b"hostname: db\nrootfs: local:101/r,size=8G\nmp0: local:101/m,size=1G\ncpulimit: 0.5\n", GuestKind.container
    )
    assert (ct.name, ct.cpus, ct.disk_bytes) == ("db", 0.5, 8 << 30)


@pytest.mark.parametrize("content", [b"\xff", b"no line of a file", b"memory: much\ncores: -\nscsi0: x,size=?\n"])
def test_invalid_config_is_still_summarized(content: bytes) -> None:
    assert summarize_config(content, GuestKind.vm).disk_bytes == 0


@pytest.mark.parametrize("number", ["9" * 5000, "9" * 30, "inf", "nan", "-1", "1e999"])
def test_extreme_numbers_do_not_break_guest_list(number: str) -> None:
    text = (
        f"cores: {number}\nsockets: {number}\ncpulimit: {number}\nmemory: {number}\nscsi0: local:100/d,size={number}T\n"
    )
    for kind in GuestKind:
        guest = ListedGuest(Vmid(100), kind, NodeName("n1"), summarize_config(text.encode(), kind))
        message = guest_message(guest, {}, set(), {}, {})
        assert (message.vmid, message.lock) == (100, "")
        assert 0 < message.cpus < 1e12 and message.disk_bytes <= 1 << 60 and message.memory_bytes <= 1 << 60


def test_columns_match_published_records() -> None:
    node = NodeLoad(
        uptime_s=7, load_average=1.5, cpus=4, cpu=0.25, iowait=0.5, memory_bytes=100, memory_available_bytes=40,
        swap_bytes=10, swap_free_bytes=4, root_bytes=50, root_used_bytes=20, received_bytes=1, sent_bytes=2,
    )  # fmt: skip
    loads = {"rrd/pve-node-9.0/n1": split_record(rrd_records.node_record(node, now_s=1).encode())}
    reported = node_message(ONLINE, loads).load
    assert (reported.uptime_seconds, reported.load_average, reported.cpus, reported.cpu, reported.io_wait) == (
        7,
        1.5,
        4,
        0.25,
        0.5,
    )
    assert (reported.memory_bytes, reported.memory_used_bytes, reported.swap_bytes, reported.swap_used_bytes) == (
        100,
        60,
        10,
        6,
    )
    assert (reported.root_bytes, reported.root_used_bytes, reported.received_bytes, reported.sent_bytes) == (
        50,
        20,
        1,
        2,
    )
    offline = cluster_pb2.Node(name="nodes/n1", state=cluster_pb2.NODE_STATE_OFFLINE)
    assert not node_message(offline, loads).HasField("load")


def test_guest_state_comes_from_node_or_is_unknown() -> None:
    guest = ListedGuest(Vmid(100), GuestKind.vm, NodeName("n1"), summarize_config(VM, GuestKind.vm))
    reported = GuestLoad(
        name="web", status="running", is_template=False, cpus=4, memory_bytes=1, uptime_s=9, cpu=0.5,
        memory_host_bytes=77, memory_used_bytes=33, received_bytes=1, sent_bytes=2, read_bytes=3, written_bytes=4,
    )  # fmt: skip
    loads = {"rrd/pve-vm-9.0/100": split_record(rrd_records.guest_record(reported, now_s=1).encode())}
    message = guest_message(guest, loads, {"n1"}, {"vm:100": "started"}, {100: "shop"})
    assert (message.state, message.uptime_seconds, message.cpu) == (guest_pb2.GUEST_STATE_RUNNING, 9, 0.5)
    assert (message.memory_host_bytes, message.ha_state, message.pool) == (77, "started", "shop")
    assert message.memory_used_bytes == 33
    assert (message.received_bytes, message.sent_bytes, message.read_bytes, message.written_bytes) == (1, 2, 3, 4)
    assert guest_message(guest, loads, set(), {}, {}).state == guest_pb2.GUEST_STATE_UNKNOWN
    assert guest_message(guest, {}, {"n1"}, {}, {}).state == guest_pb2.GUEST_STATE_UNKNOWN


def test_storage_is_active_where_usage_is_reported() -> None:
    cfg = b"dir: local\n\tpath /var/lib/vz\n\tcontent iso,images\n\nnfs: far\n\tserver s\n\tshared 1\n\tdisable 1\n\tnodes n2\n"
    far, local = read_storages(cfg)
    assert (far.id, far.is_shared, far.is_enabled, far.nodes) == ("far", True, False, frozenset({"n2"}))
    loads = {"rrd/pve-storage-9.0/n1/local": split_record(rrd_records.storage_record(1000, 10, now_s=1).encode())}
    message = storage_message(local, "n1", loads)
    assert (message.active, message.total_bytes, message.used_bytes, list(message.content)) == (
        True, 1000, 10, ["images", "iso"],
    )  # fmt: skip
    assert not storage_message(local, "n2", loads).active
    assert [storage.id for storage in read_storages(b"\xff")] == ["local"]


@pytest.mark.parametrize("order", [1, -1])
def test_failed_node_does_not_hide_the_record_of_a_recovered_guest(order: int) -> None:
    def status(age_s: float, **values: bytes) -> status_pb2.NodeStatus:
        return status_pb2.NodeStatus(age_seconds=age_s, values=[{"key": key, "value": values[key]} for key in values])

    nodes = [status(0.5, recovered=b"new"), status(25, recovered=b"old", left=b"old"), status(61, expired=b"old")]
    assert latest_values(nodes[::order]) == {"recovered": b"new", "left": b"old"}
