"""The pure parts of agent.ceph. tests/cluster/test_ceph.py runs the rest against real daemons."""

import random
import subprocess
import sys
from unittest.mock import AsyncMock, Mock

import pytest
from msgspec.structs import replace

from agent.ceph import conf, osds, rules, upkeep
from agent.ceph.cluster import Answer
from agent.ceph.plan import DiskFacts, Existing, HostFacts, make_plan, with_defaults
from agent.update.plan import Options
from agent.update.readiness import ClusterFacts, cluster_blockers, reboot_blockers
from gateway.shell.formats import format_result
from kvorum.errors import InvalidInput, Refused, Timeout
from kvorum.v1 import ceph_pb2 as pb

GIB = 1 << 30
NODES = ("n1", "n2", "n3")
PROXMOX = """\
# kept
[global]
\tfsid = 5a0c9f6e-0000-4000-8000-000000000001
\tmon host =  10.0.0.1 10.0.0.2 ; a comment
\tpublic_network = 10.0.0.1/24

[client]
\tkeyring = /etc/pve/priv/$cluster.$name.keyring

[mds]
\tkeyring = /var/lib/ceph/mds/ceph-$id/keyring
"""


def host(node, **changes):
    address = f"10.0.0.{node[1]}"
    disks = {"/dev/sdb": DiskFacts("/dev/sdb", 100 * GIB)}
    facts = HostFacts(
        hostname=node, release=18, memory_bytes=64 * GIB, address=address, addresses=(f"{address}/24",), disks=disks
    )
    return replace(facts, **changes)


def plan(existing=None, n2=None, nodes=NODES, **setup):
    hosts = {node: host(node) for node in NODES} | ({"n2": n2} if n2 else {})
    wanted = with_defaults(pb.CephSetup(disks=[f"{node}:/dev/sdb" for node in nodes], **setup))
    return make_plan(wanted, hosts, existing or Existing())


def status(*states, checks=(), **more):
    groups = [{"state_name": state, "count": 1} for state in states]
    health = {"checks": {code: {"summary": {"message": code}} for code in checks}}
    return {"health": health, "pgmap": {"pgs_by_state": groups, **more}, "mgrmap": {"available": True}}


def test_an_agent_without_ceph_does_not_load_it():
    modules = "agent.services.storages.ceph, agent.services.nodes.cluster, agent.update.local_node"
    script = f"import sys, {modules}; print(*(one for one in sys.modules if one.startswith('agent.ceph.')))"
    assert subprocess.run([sys.executable, "-c", script], capture_output=True, check=True).stdout.split() == [
        b"agent.ceph.lookup"
    ]


@pytest.mark.parametrize("save", [str, lambda text: "\ufeff" + text.replace("\n", "\r\n"), str.rstrip])
def test_proxmox_ve_s_config_keeps_all_but_its_keyring_paths(save):
    text = conf.with_own_keyrings(save(PROXMOX))
    assert "/etc/pve" not in text and "# kept" in text and "ceph-$id/keyring" in conf.get(text, "keyring", "mds")
    assert conf.get(text, "mon_host") == "10.0.0.1 10.0.0.2"
    assert conf.address_in(conf.get(text, "public_network"), ["::1/128", "10.0.0.7/16"]) == "10.0.0.7"


@pytest.mark.parametrize("seed", range(20))
def test_an_edit_changes_only_its_option(seed):
    rng, text = random.Random(seed), PROXMOX
    model = conf.settings(text)
    for _ in range(20):
        place = rng.choice(["global", "mds", "mon.a"]), rng.choice(["mon_host", "keyring", "x"])
        model[place] = rng.choice(["", "1", "a b", "[v2:1.2.3.4:3300]"])
        text = conf.with_values(text, place[0], {place[1]: model[place]})
        assert conf.settings(text) == {key: value for key, value in model.items() if value}


@pytest.mark.parametrize(
    ("text", "found"),
    [
        ("10.0.0.1:6789;10.0.0.2,mon.example:7000", ["10.0.0.1", "10.0.0.2", "mon.example:7000"]),
        ("[v2:10.0.0.1:3300/0,v1:10.0.0.1:6789/0] [v2:[fd00::1]:3300]", ["10.0.0.1", "fd00::1"]),
        ("fd00::6789 [fd00::2]:7000", ["fd00::6789", "[fd00::2]:7000"]),
    ],
)
def test_monitor_addresses(text, found):
    assert conf.endpoints(text) == found


def test_default_copies():
    assert conf.default_copies(PROXMOX) == (3, 2) and conf.default_copies(PROXMOX, 1) == (1, 1)
    text = "[global]\nosd pool default size = 4\nosd_pool_default_min_size = 3\n"
    assert conf.default_copies(text) == (4, 3) and conf.default_copies(text, 2) == (2, 2)


def test_a_pool_s_size_is_not_shown_in_bytes():
    options = {"noborder": True, "noheader": True}
    assert format_result({"size": 3}, options, path="/nodes/{node}/ceph/pool/{name}/status") == ["size 3"]


def test_a_ratio_without_a_value_is_valid_json():
    assert Answer("osd df", 0, b'{"var":-nan,"name":"inf"}', "").value == {"var": 0, "name": "inf"}


def test_a_fresh_plan():
    found = plan()
    assert (found.problems, found.warnings, found.usable_bytes) == ([], [], 85 * GIB)
    kinds = [type(request).__name__.removesuffix("Request") for _, request in found.steps]
    assert kinds == ["InitCeph", *["CreateCephDaemon"] * 6, *["CreateCephOsd"] * 3, "CreateCephPool"]
    assert found.steps[0][1].network == "10.0.0.0/24"


@pytest.mark.parametrize(
    ("n2", "problem"),
    [
        ("it is offline", "n2: it is offline"),
        (host("n2", missing=("ceph-osd",)), "apt install ceph-osd"),
        (host("n2", release=16), "install Ceph 18"),
        (host("n2", offset_s=-3.0), "clock"),
        (host("n2", hostname="other"), "hostnamectl"),
        (host("n2", fsid="other"), "another Ceph cluster"),
        (host("n2", addresses=("10.9.0.2/24",)), "no address in 10.0.0.0/24"),
        (host("n2", disks={"/dev/sdb": DiskFacts("/dev/sdb", GIB)}), "smaller"),
        (host("n2", disks={"/dev/sdb": DiskFacts("/dev/sdb", 9 * GIB, "not empty", ("foreign",))}), "not empty"),
        (host("n2", disks=dict.fromkeys("ab", DiskFacts("/dev/sdb", 9 * GIB))), "named twice"),
    ],
)
def test_problems_of_a_node(n2, problem):
    (found,) = plan(n2=n2).problems
    assert problem in found


def test_too_few_nodes_and_a_taken_name():
    assert plan(nodes=NODES[:2]).problems == ["3 copies need 3 nodes with disks; name more, or lower the size"]
    assert "3 copies need 3 disks" in plan(nodes=NODES[:1]).problems[0]
    assert "already exists" in plan(Existing(storages={"ceph": ""})).problems[0]


def test_the_capacity_includes_existing_osds():
    existing = Existing(PROXMOX, (18,), osd_bytes={"n1": [], "n2": [100 * GIB], "n3": [300 * GIB]})
    found = plan(existing, nodes=["n1"])
    assert (found.problems, found.raw_bytes, found.usable_bytes) == ([], 500 * GIB, 85 * GIB)


def test_a_repeated_plan_has_only_the_missing_steps():
    running = frozenset(f"{kind}.{node}" for kind in ("mon", "mgr") for node in NODES)
    existing = Existing(PROXMOX, (18,), frozenset(NODES), running, {"u": False}, pools=frozenset({"ceph"}))
    found = plan(existing, host("n2", disks={"/dev/sdb": DiskFacts("/dev/sdb", 9 * GIB, "not empty", ("u",))}))
    assert found.problems == []
    assert [text.split()[0] for text, _ in found.steps] == ["erase", "start", "erase", "add"]


@pytest.mark.parametrize("setup", [{"min_size": 1}, {"size": 1}, {"size": 9}, {"network": "10.0.0.1"}, {"pool": "-x"}])
def test_invalid_setups(setup):
    with pytest.raises(InvalidInput):
        plan(**setup)


@pytest.mark.parametrize("seed", range(20))
def test_usable_space_is_what_greedy_placement_reaches(seed):
    rng = random.Random(seed)
    sizes, copies, stored = [rng.randint(1, 200) for _ in range(rng.randint(3, 6))], rng.randint(1, 3), 0
    free = sorted(sizes)
    while free[-copies]:
        free, stored = sorted([*free[:-copies], *(one - 1 for one in free[-copies:])]), stored + 1
    assert abs(rules.usable_bytes(sizes, copies) - stored * rules.NEARLY_FULL) <= 1


def test_a_running_cluster_gets_no_network_that_the_node_is_not_in():
    own = ["10.0.0.1/24", "10.1.0.1/24"]
    conf.check_new_networks(PROXMOX, "10.0.0.0/24", "10.1.0.0/24", own)
    conf.check_new_networks("[global]\n", "10.9.0.0/24", "", own)
    for networks in (("10.9.0.0/24", ""), ("", "10.9.0.0/24")):
        with pytest.raises(InvalidInput, match=r"no address in 10\.9"):
            conf.check_new_networks(PROXMOX, *networks, own)


def test_pool_settings():
    present = {"size": 3, "min_size": 2}
    assert [*rules.pool_settings({"pg_num": "8", "size": "4"}, present, allows_one=False)] == [
        "size",
        "min_size",
        "pg_num",
    ]
    assert rules.pool_settings({"size": "3", "target_size": "1.5K"}, present, allows_one=False) == {
        "target_size_bytes": "1536"
    }
    for options in ({"min_size": "1"}, {"size": "1"}, {"min_size": "4"}, {"colour": "red"}, {"pg_num": "-1"}):
        with pytest.raises(InvalidInput):
            rules.pool_settings(options, present, allows_one=False)


def test_daemons_need_the_monitors_release_and_clients_a_close_one():
    assert not rules.release_problem(19, [18, 19]) and not rules.release_problem(18, [19], is_client=True)
    assert "install Ceph 19" in rules.release_problem(18, [19]) and "install Ceph 18" in rules.release_problem(19, [18])
    assert rules.release_problem(16, [19], is_client=True) and "too old" in rules.release_problem(15, [])


def test_recovery_ignores_flags_and_scrubs():
    assert not rules.recovery_problem(status("active+clean+scrubbing", checks=["OSD_FLAGS"]))
    for one in (status("stale+active+clean"), status("active+undersized"), status(checks=["MON_DOWN"])):
        assert rules.recovery_problem(one)


async def test_a_task_that_waits_for_the_data_does_not_wait_for_a_dead_monitor(monkeypatch):
    for name in ("SETTLE_S", "STALL_S", "POLL_S"):
        monkeypatch.setattr(upkeep, name, 0)
    ceph = Mock(ask=AsyncMock(return_value=status("active+clean", checks=["MON_DOWN"])))
    await upkeep.wait_for_recovery(ceph, Mock())
    ceph.ask.return_value = status("active+degraded", checks=["MON_DOWN"])
    with pytest.raises(Timeout, match="not clean"):
        await upkeep.wait_for_recovery(ceph, Mock())


@pytest.mark.parametrize(("state", "verdict"), [("peering", ""), ("active+clean", "unsafe")])
async def test_replacing_a_running_osd_waits_for_a_short_recovery_only(monkeypatch, state, verdict):
    monkeypatch.setattr("agent.ceph.cluster.POLL_S", 0)
    monkeypatch.setattr(osds.reports, "refusal", AsyncMock(return_value="it holds data"))
    monkeypatch.setattr(osds.host, "systemctl", AsyncMock(side_effect=InterruptedError))

    async def stop():
        monkeypatch.setattr(upkeep, "stop_refusal", AsyncMock(side_effect=[verdict, ""]))
        ceph = Mock(ask=AsyncMock(side_effect=[status(state), status("active+clean")]))
        await osds._stop_for_replacement(ceph, Mock(), {"osd": 3, "up": 1, "state": []})

    with pytest.raises(InterruptedError):
        await stop()
    monkeypatch.setattr(osds, "SHORT_RECOVERY_S", -1)
    with pytest.raises(Refused, match=verdict or "not clean"):
        await stop()
    osds.host.systemctl.assert_awaited_once_with("stop", osds.host.unit("osd.3"))


def test_a_down_osd_may_hold_the_only_copy():
    pools = {"pools": [{"pool_name": "a", "size": 3}]}
    assert rules.loss_problem(status(unfound_objects=1), pools, [])
    assert rules.loss_problem(status("active+clean"), {"pools": [{"pool_name": "a", "size": 1}]}, [])
    # The states in the status lag behind, for better or worse.
    assert not rules.loss_problem(status("stale+active+clean"), pools, [{"state": "active+undersized+degraded"}])
    assert rules.loss_problem(status("active+clean"), pools, [{"state": "undersized+peered"}])


def test_groups_have_taken_over_once_they_have_peered_without_the_osd():
    assert rules.have_taken_over([{"state": "active+undersized", "acting": [1, 2]}], 0)
    for state, acting in (("active+clean", [0, 1]), ("peering", [1]), ("activating+undersized", [1])):
        assert not rules.have_taken_over([{"state": state, "acting": acting}], 0)


@pytest.mark.parametrize(("used", "note"), [(255, "in 100% of"), (256, "does not fit")])
def test_whether_the_data_fits_without_a_host(used, note):
    hosts = [{"type": "host", "name": f"n{n}", "children": [n]} for n in range(4)]
    osds = [{"type": "osd", "id": n, "kb": 100, "reweight": 1} for n in range(4)]
    usage = {"nodes": hosts + osds, "summary": {"total_kb_used": used}}
    assert note in rules.capacity_note(usage, {"pools": [{"size": 3}]}, ["n0"])


def test_an_update_does_not_take_down_a_node_that_ceph_needs():
    facts = ClusterFacts("n1", ceph_recovery="1 osds down", ceph_refusal="unsafe")
    assert cluster_blockers(facts, Options()) and reboot_blockers(facts, (), Options())
    allowed = Options(allow_degraded=True)
    assert cluster_blockers(facts, allowed) == reboot_blockers(facts, (), allowed) == []
