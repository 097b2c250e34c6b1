"""Cluster updates on modelled nodes. The model itself asserts that only one node at a time is upgraded or down."""

import random
from contextlib import suppress

import pytest

from agent.update import transitions
from agent.update.plan import Reboot, State, Step
from agent.update.report import notification_for
from kvorum.errors import Locked, NoQuorum, Refused

from support.update_cluster import Cluster, Guest


def at(name, step):
    return lambda plan: (plan.current.name, plan.current.step) == (name, step)


def two_vms():
    return {100: Guest("n1", is_ha=True), 101: Guest("n2")}


@pytest.mark.parametrize("seeds", [range(120), pytest.param(range(120, 1500), marks=pytest.mark.soak)])
async def test_crashes_failures_and_operators_never_harm_guests_or_repeat_a_reboot(seeds):
    outcomes = set()
    for seed in seeds:
        try:
            outcomes |= await random_update(seed)
        except AssertionError as error:
            error.add_note(f"seed {seed}")
            raise
    assert outcomes == set(State)


async def random_update(seed):
    draw = random.Random(seed)
    size, stop_guests = draw.choice([1, 3, 3, 4]), draw.random() < 0.5
    guests = {
        vmid: Guest(f"n{draw.randint(1, size)}", *(draw.random() < share for share in (0.4, 0.15, 0.15)))
        for vmid in range(100, 100 + draw.randint(0, 5))
    }
    cluster = Cluster(size, guests, seed=seed)
    for node in cluster.nodes.values():
        node.upgrade_needs_reboot = draw.random() < 0.8
        node.is_broken, node.fails_migrations, node.fails_shutdowns = (draw.random() < 0.1 for _ in range(3))
    await cluster.start(stop_guests=stop_guests)
    states, cancel_rate, fault_rate = set(), draw.choice([0, 0, 0.03]), draw.choice([0, 0.02, 0.06])
    for tick in range(3000):
        # A step's time limits start again with the agent, so they need a calm period to expire.
        cluster.fault_rate = fault_rate if tick % 300 < 250 else 0
        states.add((plan := cluster.plan).state)
        assert stop_guests or not any(guest.stops for guest in guests.values())
        if plan.is_over:
            break
        with suppress(Refused, NoQuorum):
            if draw.random() < cancel_rate:
                await cluster.operate(transitions.cancel)
            elif plan.is_active and draw.random() < 0.03:
                await cluster.operate(transitions.pause)
            elif not plan.is_active and draw.random() < 0.3:
                assert plan.error or not plan.current.leftovers
                assert plan.current.step is Step.restore or all(guest.is_running for guest in guests.values())
                for node in cluster.nodes.values():
                    node.is_broken = node.fails_migrations = node.fails_shutdowns = False
                stop_guests |= "--stop-guests" in plan.error or "--restart-containers" in plan.error
                await cluster.operate(transitions.resume, permissions=["stop_guests"] * stop_guests)
        await cluster.tick()
    assert plan.is_over, f"{plan.current} {guests}"
    assert plan.error or cluster.is_restored
    assert max(cluster.boots) <= 1
    if plan.state is State.finished:
        assert all(node.is_upgraded for node in cluster.nodes.values())
        assert cluster.boots == [node.upgrade_needs_reboot for node in cluster.nodes.values()]
        assert [node.rebooted for node in plan.nodes] == cluster.boots
    return states


async def test_broken_package_stops_the_update_until_it_is_resumed():
    cluster = Cluster(3, two_vms())
    cluster.nodes["n2"].is_broken = True
    await cluster.start()
    assert (await cluster.run()).error == "n2, step upgrade: apt-get failed"
    assert cluster.boots == [1, 0, 0] and cluster.is_restored and not cluster.nodes["n3"].runs
    with pytest.raises(Locked, match="failed"):
        await cluster.start()
    cluster.nodes["n2"].is_broken = False
    await cluster.operate(transitions.resume)
    assert (await cluster.run()).state is State.finished
    failed, finished = (notification_for(plan, "n3") for plan in cluster.ended)
    assert (failed.severity, failed.title) == ("error", "The cluster update failed on n2")
    assert "n2: 1 packages changed, rebooted" in finished.message


@pytest.mark.parametrize("reboot, needed, boots", [("auto", False, 0), ("never", True, 0), ("always", False, 1)])
async def test_reboot_policy(reboot, needed, boots):
    cluster = Cluster(3, two_vms())
    for node in cluster.nodes.values():
        node.upgrade_needs_reboot = needed
    await cluster.start(reboot=Reboot(reboot))
    message = notification_for(await cluster.run(), "n3").message
    assert cluster.boots == [boots] * 3 and bool(cluster.tasks) == bool(boots)
    assert ("needs a reboot: new kernel" in message) == needed
    assert ("old QEMU in VM 100" in message) == (not boots)


async def test_other_nodes_report_a_node_that_does_not_return():
    cluster = Cluster(3, two_vms())
    cluster.nodes["n1"].never_returns = True
    await cluster.start(timeout_s=60)
    plan = await cluster.run()
    assert plan.error == "n1, step reboot: its agent has not answered for 60 s: node n1 is unreachable"
    assert len(cluster.ended) == 1
    await cluster.operate(transitions.cancel)
    plan = await cluster.run()
    assert plan.state is State.cancelled
    assert plan.current.leftovers == ["n1 may still be in HA maintenance", "guest 100 may still be on other nodes"]


async def test_guests_do_not_return_to_a_node_that_lost_a_storage():
    cluster = Cluster(3, two_vms())
    cluster.nodes["n1"].problem_after_boot = "no such pool"
    await cluster.start(timeout_s=60)
    assert (await cluster.run()).error.endswith("the node is not healthy: storage tank: no such pool")
    assert cluster.guests[100].node == "n2"
    cluster.nodes["n1"].problem = ""
    await cluster.operate(transitions.resume)
    assert (await cluster.run()).state is State.finished
    assert cluster.boots == [1, 1, 1] and cluster.is_restored


@pytest.mark.parametrize(
    "size, guests, options, error",
    [
        (2, {}, {}, "no quorum while n1 reboots; add a witness, or use --allow-degraded"),
        (2, {100: Guest("n2", is_ha=True)}, {"allow_degraded": True}, "would stop all HA guests"),
        (1, {100: Guest("n1")}, {}, "guest 100 cannot move"),
        (3, {100: Guest("n1", is_container=True, is_ha=True)}, {}, "--restart-containers"),
        (3, {100: Guest("n1", is_pinned=True)}, {"restart_containers": True}, "--stop-guests"),
        (3, {100: Guest("n1", lock="backup")}, {"stop_guests": True}, "guest 100 is locked (backup)"),
    ],
)
async def test_reboot_is_refused(size, guests, options, error):
    cluster = Cluster(size, guests)
    await cluster.start(timeout_s=60, **options)
    assert error in (await cluster.run()).error
    assert not cluster.tasks and not any(cluster.boots) and cluster.is_restored


async def test_two_nodes_without_a_witness():
    cluster = Cluster(2, {100: Guest("n1")})
    await cluster.start(allow_degraded=True)
    assert (await cluster.run()).state is State.finished
    assert cluster.boots == [1, 1] and cluster.is_restored


@pytest.mark.parametrize(
    "node, change, options, error",
    [
        ("n3", {"state": "off"}, {}, "n3 is offline"),
        ("n1", {"other_tasks": ["vzdump"]}, {}, "waiting for tasks: vzdump"),
        ("n1", {"removed": ("ceph",)}, {}, "would remove ceph"),
        ("n1", {"removed": ("kvorum",)}, {"allow_removals": True}, "would remove kvorum"),
    ],
)
async def test_upgrade_is_refused(node, change, options, error):
    cluster = Cluster()
    vars(cluster.nodes[node]).update(change)
    await cluster.start(timeout_s=60, **options)
    assert error in (await cluster.run()).error
    assert not cluster.nodes["n1"].runs


async def test_node_stays_in_the_operators_maintenance():
    cluster = Cluster(3, {100: Guest("n1"), 101: Guest("n2", is_ha=True)})
    cluster.nodes["n1"].in_maintenance = True
    await cluster.start()
    plan = await cluster.run()
    assert plan.state is State.finished and cluster.nodes["n1"].in_maintenance
    assert plan.nodes[0].notes[0] == "guest 100 stayed on other nodes"


async def test_guests_start_again_if_the_reboot_does_not_happen():
    cluster = Cluster(3, {100: Guest("n1", is_pinned=True)})
    await cluster.start(stop_guests=True)
    await cluster.run(at("n1", Step.reboot))
    cluster.nodes["n3"].state = "off"
    plan = await cluster.run()
    assert (plan.state, plan.current.step) == (State.failed, Step.drain) and "n3 is offline" in plan.error
    assert cluster.is_restored and cluster.guests[100].stops == 1 and not any(cluster.boots)


@pytest.mark.parametrize("step, boots", [(Step.reboot, 0), (Step.verify, 1)])
async def test_backup_does_not_keep_stopped_guests_down(step, boots):
    cluster = Cluster(3, {100: Guest("n1", is_pinned=True), 101: Guest("n1", is_pinned=True)})
    await cluster.start(stop_guests=True, timeout_s=300)
    await cluster.run(at("n1", step))
    cluster.nodes["n1"].other_tasks, cluster.guests[101].lock = ["vzdump"], "backup"
    plan = await cluster.run(lambda plan: "101 is locked" in plan.current.detail)
    assert plan.is_active and [one.is_running for one in cluster.guests.values()] == [True, False]
    cluster.guests[101].lock = ""
    await cluster.run()
    assert cluster.is_restored and cluster.boots[0] == boots


async def test_cancel_prevents_a_reboot_that_has_not_begun():
    cluster = Cluster(3, two_vms())
    await cluster.start()
    await cluster.run(at("n1", Step.reboot))
    cluster.nodes["n1"].other_tasks = ["vzdump"]
    await cluster.run(lambda plan: "vzdump" in plan.current.detail)
    await cluster.operate(transitions.cancel)
    cluster.nodes["n1"].other_tasks = []
    assert (await cluster.run()).state is State.cancelled
    assert cluster.is_restored and not any(cluster.boots)


async def test_packages_that_apt_did_not_install_are_reported():
    cluster = Cluster()
    cluster.nodes["n1"].kept, cluster.nodes["n2"].apt_does_nothing = ("kvorum",), True
    await cluster.start()
    plan = await cluster.run()
    assert plan.error.startswith("n2, step upgrade: apt-get succeeded, but these are still pending: hello")
    assert plan.nodes[0].notes == ("held back: kvorum",) and cluster.boots == [1, 0, 0]


async def test_open_vswitch_is_upgraded_only_without_running_guests():
    cluster = Cluster(3, {100: Guest("n2")})
    for node in cluster.nodes.values():
        node.package = "openvswitch-switch"
    await cluster.start(allow_degraded=True, stop_guests=True)
    assert (await cluster.run()).error.startswith("n2, step check: upgrading openvswitch-switch interrupts")
    assert not cluster.nodes["n2"].runs
    cluster.guests[100].node = "n1"
    await cluster.operate(transitions.resume)
    assert (await cluster.run()).state is State.finished


async def test_removed_node_stops_the_update_immediately():
    cluster = Cluster(4)
    await cluster.start()
    del cluster.nodes["n2"]
    plan = await cluster.run()
    assert "n2, step refresh: the node was removed or renamed" in plan.error and cluster.now < plan.options.timeout_s


async def test_guest_that_starts_after_the_drain_is_moved_too():
    cluster = Cluster(3, {100: Guest("n1", is_running=False)})
    await cluster.start()
    await cluster.run(at("n1", Step.reboot))
    cluster.guests[100].is_running = True
    assert (await cluster.run()).state is State.finished and cluster.is_restored


async def test_power_cut_during_the_upgrade_stops_the_update():
    cluster = Cluster()
    await cluster.start()
    await cluster.run(at("n1", Step.upgrade))
    cluster.nodes["n1"].boot()
    assert (await cluster.run()).error == "n1, step upgrade: the node restarted during the upgrade"


async def test_restored_plan_does_not_continue_by_itself():
    cluster = Cluster()
    await cluster.start()
    cluster.now += 7 * 86400
    assert "has not advanced for a day" in (await cluster.run()).error
    assert not cluster.nodes["n1"].runs


async def test_next_node_waits_for_cephs_recovery():
    cluster = Cluster(3, two_vms())
    cluster.nodes["n2"].ceph_recovery = "1 osds down"
    await cluster.start(timeout_s=600)
    assert (await cluster.run()).error.endswith("timed out after 600 s: Ceph is recovering: 1 osds down")
    assert cluster.boots == [1, 0, 0]
    cluster.nodes["n2"].ceph_recovery = ""
    await cluster.operate(transitions.resume)
    assert (await cluster.run()).state is State.finished
