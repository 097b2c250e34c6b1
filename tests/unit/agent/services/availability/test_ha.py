"""HaService over an in-memory store, with the real HA manager."""

import asyncio
import contextlib
import time
from collections.abc import AsyncIterator
from types import SimpleNamespace
from typing import Any, cast

import msgspec
import pytest

from agent.ha import commands
from agent.ha.guest_power import start_through_ha
from agent.ha.status import HaSnapshotReader, keeps_quorum
from agent.services.availability.ha import HaService
from ha.fencing import self_tests
from ha.manager import decide
from ha.status import (
    MANAGER_STATUS,
    LrmStatus,
    ManagerStatus,
    NodeState,
    Remedy,
    Result,
    Service,
    State,
    lrm_status_path,
    render,
)
from kvorum.errors import AlreadyExists, ConfigError, InvalidInput, NotFound, Refused, StaleVersion
from kvorum.node import Identity
from kvorum.v1 import ha_pb2 as pb

from support.ha_service_store import NAMES, Store

SIDS = ("ct:101", "vm:100")


@pytest.fixture
def store() -> Store:
    """Both guests run on n1."""
    made = Store()
    made.put("nodes/n1/qemu-server/100.conf", "memory: 16\n")
    made.put("nodes/n1/lxc/101.conf", "memory: 16\n")
    made.put("nodes/n2/qemu-server/200.conf", "memory: 16\n")
    made.put("ha/resources.cfg", "vm: 100\n\tstate started\n\tcolour blue\n\nct: 101\n")
    services = {
        sid: Service(state=State.started, node="n1", uid=f"o-{sid}", incarnation=1, cause="running on n1", running=1)
        for sid in SIDS
    }
    status = ManagerStatus(
        master_node="n2", service_status=services, node_status=dict.fromkeys(NAMES, NodeState.online)
    )
    made.put(MANAGER_STATUS, render(status))
    for name in NAMES:
        results = {f"o-{sid}": Result(sid=sid, state="started", exit_code=0) for sid in SIDS} if name == "n1" else {}
        lrm = LrmStatus(state="active", incarnation=1, tracked=SIDS, results=results)
        made.put(lrm_status_path(name), render(lrm))
    return made


def identity() -> Identity:
    return Identity(uid="u-n2", name="n2", address="127.0.0.2", cluster_name="home")


@pytest.fixture
def service(store: Store) -> HaService:
    return HaService(cast(Any, store), identity)


@pytest.fixture
async def manager(store: Store) -> AsyncIterator[None]:
    """Run the real manager's decisions without executing them."""

    async def run() -> None:
        painter = HaSnapshotReader(cast(Any, store))
        while True:
            snapshot = await painter.paint(identity())
            decision = decide(snapshot.view, time.time())
            if decision.status is not None:
                version = snapshot.view.status_version
                with contextlib.suppress(StaleVersion):
                    await store.write(MANAGER_STATUS, render(decision.status), expected_version=version)
            await asyncio.sleep(0.01)

    task = asyncio.create_task(run())
    yield
    task.cancel()


def status_of(store: Store) -> ManagerStatus:
    return msgspec.json.decode(store.entries[MANAGER_STATUS].content, type=ManagerStatus)


def edit(store: Store, sid: str, **changes: Any) -> None:
    status = status_of(store)
    services = {**status.service_status, sid: msgspec.structs.replace(status.service_status[sid], **changes)}
    store.put(MANAGER_STATUS, render(msgspec.structs.replace(status, service_status=services)))


# Resources


async def test_a_resource_is_added_changed_and_removed_without_losing_anything(
    service: HaService, store: Store
) -> None:
    spec = pb.HaResource(sid="vm:200", max_restart=3, failback=False, priority=9, comment="mail")
    added = (await service.AddHaResource(pb.AddHaResourceRequest(resource=spec), None)).resource
    assert (added.request_state, added.max_restart, added.max_relocate, added.failback) == (
        pb.HA_REQUEST_STATE_STARTED, 3, 1, False,
    )  # fmt: skip
    assert "\tpriority 9\n" in store.text("ha/resources.cfg")
    change = pb.HaResource(sid="vm:100", request_state=pb.HA_REQUEST_STATE_DISABLED, max_relocate=0)
    changed = (await service.UpdateHaResource(pb.UpdateHaResourceRequest(resource=change), None)).resource
    assert (changed.request_state, changed.max_relocate) == (pb.HA_REQUEST_STATE_DISABLED, 0)
    await service.RemoveHaResource(pb.RemoveHaResourceRequest(sid="ct:101"), None)
    text = store.text("ha/resources.cfg")
    assert "colour blue" in text
    assert "state disabled" in text
    assert "ct: 101" not in text
    cleared = pb.HaResource(sid="vm:200", comment="")
    await service.UpdateHaResource(pb.UpdateHaResourceRequest(resource=cleared), None)
    assert "mail" not in store.text("ha/resources.cfg")
    assert [one.sid for one in (await service.ListHaResources(pb.ListHaResourcesRequest(), None)).resources] == [
        "vm:100", "vm:200",
    ]  # fmt: skip


RULES = {
    "only": "node-affinity: only\n\tresources vm:100\n\tnodes n1\n",
    "both": "node-affinity: both\n\tresources ct:101,vm:100\n\tnodes n1,n2\n\tcolour blue\n",
    "first": "start-order: first\n\tresources ct:101\n\tafter vm:100\n",
    "last": "start-order: last\n\tresources ct:101\n\tafter vm:100,vm:200\n",
    "pair": "resource-affinity: pair\n\tresources vm:100,vm:300\n\taffinity negative\n",
    "other": "resource-affinity: other\n\tresources vm:200,vm:1000\n\taffinity negative\n",
}


async def test_only_purge_removes_a_resource_from_its_rules(service, store):
    before = store.put("ha/rules.cfg", "\n".join(RULES.values()))
    await service.RemoveHaResource(pb.RemoveHaResourceRequest(sid="ct:101"), None)
    with pytest.raises(NotFound):
        await service.RemoveHaResource(pb.RemoveHaResourceRequest(sid="vm:200", purge=True), None)
    assert store.entries["ha/rules.cfg"] == before
    await service.RemoveHaResource(pb.RemoveHaResourceRequest(sid="vm:100", purge=True), None)
    kept = (RULES["both"].replace(",vm:100", ""), RULES["last"].replace("vm:100,", ""), RULES["other"])
    assert store.text("ha/rules.cfg") == "\n".join(kept)
    assert "vm: 100" not in store.text("ha/resources.cfg")


async def test_purge_changes_nothing_while_an_invalid_rule_names_the_resource(service, store):
    store.put("ha/rules.cfg", RULES["only"] + "\tstrict maybe\n")
    with pytest.raises(Refused, match="rule only"):
        await service.RemoveHaResource(pb.RemoveHaResourceRequest(sid="vm:100", purge=True), None)
    await service.RemoveHaResource(pb.RemoveHaResourceRequest(sid="ct:101", purge=True), None)
    assert store.reasons == ["HA: remove ct:101"]


@pytest.mark.parametrize(
    "asked",
    [
        pb.AddHaResourceRequest(resource=pb.HaResource(sid="vm:200", request_state=pb.HA_REQUEST_STATE_STOPPED)),
        pb.UpdateHaResourceRequest(resource=pb.HaResource(sid="vm:100", request_state=pb.HA_REQUEST_STATE_STOPPED)),
        pb.StopHaResourceRequest(sid="vm:100"),
        pb.RelocateHaResourceRequest(sid="vm:100", target_node="n2"),
        pb.DisarmHaRequest(for_seconds=60),
    ],
    ids=lambda asked: asked.DESCRIPTOR.name,
)
async def test_a_call_that_fails_on_a_damaged_status_changes_nothing(service, store, asked):
    store.put(MANAGER_STATUS, "{broken")
    with pytest.raises(ConfigError, match="invalid HA status"):
        await getattr(service, asked.DESCRIPTOR.name.removesuffix("Request"))(asked, None)
    assert store.reasons == []


async def test_with_a_damaged_status_a_guest_cannot_start_but_can_leave_ha(service, store):
    store.put("ha/resources.cfg", "vm: 100\n\tstate stopped\n")
    store.put(MANAGER_STATUS, "{broken")
    with pytest.raises(ConfigError, match="invalid HA status"):
        await start_through_ha(SimpleNamespace(store=store), SimpleNamespace(log=print), SimpleNamespace(sid="vm:100"))
    await service.RemoveHaResource(pb.RemoveHaResourceRequest(sid="vm:100"), None)
    assert store.reasons == ["HA: remove vm:100"]


def sized(store: Store, mib: int) -> None:
    """Publish `mib` MiB of memory for every node."""
    for name in NAMES:
        store.loads[name] = f"0:0:0:0:8:0.1:0:{mib << 20}:0".encode()


async def test_exhausting_capacity_warns_or_fails_if_reserve_is_set(service: HaService, store: Store) -> None:
    store.put("nodes/n2/qemu-server/200.conf", "memory: 24\n")
    sized(store, 24)
    spec = pb.HaResource(sid="vm:200")
    store.put("datacenter.cfg", "crs: reserve-nodes=1\n")
    with pytest.raises(Refused, match="reserve for the loss of 1 node "):
        await service.AddHaResource(pb.AddHaResourceRequest(resource=spec), None)
    assert "vm: 200" not in store.text("ha/resources.cfg")
    # A stopped resource needs no capacity.
    stopped = pb.HaResource(sid="vm:200", request_state=pb.HA_REQUEST_STATE_STOPPED)
    assert not (await service.AddHaResource(pb.AddHaResourceRequest(resource=stopped), None)).warnings
    await service.RemoveHaResource(pb.RemoveHaResourceRequest(sid="vm:200"), None)
    forced = await service.AddHaResource(pb.AddHaResourceRequest(resource=spec, force=True), None)
    assert len(forced.warnings) == 2
    assert "no usable watchdog on n1" in forced.warnings[1]
    assert "without n1, vm:100 could not start on any node" in forced.warnings[0]
    await service.RemoveHaResource(pb.RemoveHaResourceRequest(sid="vm:200"), None)
    store.put("datacenter.cfg", "")
    assert (await service.AddHaResource(pb.AddHaResourceRequest(resource=spec), None)).warnings == forced.warnings


async def test_status_reports_node_loss_tolerance(service: HaService, store: Store) -> None:
    sized(store, 32)
    assert not (await service.GetHaStatus(pb.GetHaStatusRequest(), None)).HasField("reserve")
    asked = pb.GetHaStatusRequest(with_reserve=True)
    found = (await service.GetHaStatus(asked, None)).reserve
    assert (found.nodes, found.survived, found.every) == (1, True, 3)
    store.put("nodes/n1/qemu-server/100.conf", "memory: 64\n")
    found = (await service.GetHaStatus(asked, None)).reserve
    assert (found.survived, found.loss_count, list(found.losses[0].nodes)) == (False, 1, ["nodes/n1"])
    assert [one.sid for one in found.losses[0].homeless] == ["vm:100"]
    pairs = await service.SimulateHa(pb.SimulateHaRequest(any_nodes=2), None)
    assert {loss.keeps_quorum for loss in pairs.reserve.losses} == {False}
    for wrong in (pb.SimulateHaRequest(any_nodes=9), pb.SimulateHaRequest(any_nodes=1, killed_nodes=["n1"])):
        with pytest.raises(InvalidInput):
            await service.SimulateHa(wrong, None)


@pytest.mark.parametrize(
    ("wish", "error"),
    [
        (pb.HaResource(sid="ct:200"), InvalidInput),
        (pb.HaResource(sid="vm:300"), NotFound),
        (pb.HaResource(sid="vm:100"), AlreadyExists),
        (pb.HaResource(sid="vm:200", max_restart=11), InvalidInput),
        (pb.HaResource(sid="../x"), InvalidInput),
    ],
)
async def test_invalid_resource_is_rejected_without_writing(
    service: HaService, store: Store, wish: pb.HaResource, error: type[Exception]
) -> None:
    with pytest.raises(error):
        await service.AddHaResource(pb.AddHaResourceRequest(resource=wish), None)
    assert store.reasons == []


# Status


@pytest.mark.parametrize(
    ("node", "age_s", "state", "is_reported"),
    [
        ("n1", 60.0, State.started, True),
        ("n1", 25.0, State.started, False),
        ("n1", 60.0, State.fence, False),
        ("n1", 60.0, State.freeze, False),
        ("n3", 60.0, State.started, False),
    ],
)
async def test_status_reports_a_manager_that_ignores_a_failure(service, store, node, age_s, state, is_reported) -> None:
    for sid in SIDS:
        edit(store, sid, state=state)
    store.ages[node] = age_s
    problems = (await service.GetHaStatus(pb.GetHaStatusRequest(), None)).problems
    assert any(f"has not reacted to the failure of {node}" in one for one in problems) == is_reported


async def test_status_reports_nodes_remedies_and_problems(service: HaService, store: Store) -> None:
    edit(store, "vm:100", state=State.error, cause="no", retry_at=int(time.time()) + 100, remedies=(Remedy.disable,))
    store.ages["n3"] = 12.0
    store.put("ha/settings.cfg", "profile: normal\n")
    store.put("ha/rules.cfg", "node-affinity: x\n\tresources vm:100\n\tnodes n1:way-too-high\n")
    found = await service.GetHaStatus(pb.GetHaStatusRequest(), None)
    assert (found.quorate, found.manager_node, found.profile.name) == (True, "nodes/n2", "normal")
    assert found.profile.takeover_after_seconds == pytest.approx(18.018, abs=0.01)
    assert not found.HasField("disarm")
    first, _, third = found.nodes
    assert (first.name, first.state, first.fence_in_seconds, first.watchdog) == (
        "nodes/n1", "online", -1.0, "none: nothing resets this host",
    )  # fmt: skip
    assert third.fence_in_seconds == pytest.approx(6.018, abs=0.01)
    resource = found.resources[1]
    assert 90 < resource.retry_in_seconds <= 100
    assert "clear the error: kvorum ha set vm:100 --state disabled" in resource.remedies[0]
    edit(store, "vm:100", state=State.recovery, remedies=(Remedy.disable,))
    waiting = (await service.GetHaStatus(pb.GetHaStatusRequest(), None)).resources[1]
    assert waiting.remedies == ["to stop trying to start it: kvorum ha set vm:100 --state disabled"]
    edit(store, "vm:100", state=State.request_start, remedies=(Remedy.wait,), is_stuck=True)
    stuck = (await service.GetHaStatus(pb.GetHaStatusRequest(), None)).resources[1]
    assert [line.split(",")[0].split(":")[0] for line in stuck.remedies] == ["start the resource it depends on", "wait"]
    assert any("x" in problem and "ha/rules.cfg" in problem for problem in found.problems)
    store.put("ha/resources.cfg", "vm: 100\n\tgroup san\n")
    store.put("ha/groups.cfg", "group: san\n\tnodes n1,n2\n")
    problems = (await service.GetHaStatus(pb.GetHaStatusRequest(), None)).problems
    assert not any("san" in one for one in problems)
    store.put("ha/groups.cfg", "group: san\n\tnode n1,n2\n")
    problems = (await service.GetHaStatus(pb.GetHaStatusRequest(), None)).problems
    assert "ha/groups.cfg:2: unknown key 'node' (did you mean 'nodes'?)" in problems


async def test_status_reports_last_fence_self_test(service: HaService, store: Store) -> None:
    device = "device bmc fence_ipmilan ip=10.0.0.1\n"
    store.put("ha/fence.cfg", f"{device}connect bmc node=n1\nconnect bmc node=n3\n")
    n1 = self_tests.SelfTestResult(node="n1", method="bmc", proven_at=int(time.time()) - 100, cause="it is dead")
    store.proofs = {"n2": msgspec.json.encode([n1]), "n3": b"[1]"}
    found = await service.GetHaStatus(pb.GetHaStatusRequest(), None)
    first, second, third = found.nodes
    (method,) = first.fence_methods
    assert (method.name, method.cause, method.proven_seconds_ago) == ("bmc", "it is dead", pytest.approx(100, abs=5))
    assert (len(second.fence_methods), third.fence_methods[0].proven_seconds_ago) == (0, -1)
    assert "n1 cannot be switched off by bmc: it is dead" in found.problems
    store.put("ha/fence.cfg", f"{device}conect bmc node=n1\n")
    found = await service.GetHaStatus(pb.GetHaStatusRequest(), None)
    assert not found.nodes[0].fence_methods
    assert any("power fencing is unavailable for all nodes" in problem for problem in found.problems)


async def test_invalid_profile_is_reported_without_breaking_status(service: HaService, store: Store) -> None:
    store.put("ha/settings.cfg", "profile: hasty\n")
    found = await service.GetHaStatus(pb.GetHaStatusRequest(), None)
    assert not found.profile.name
    assert len(found.resources) == 2
    assert any("hasty" in problem for problem in found.problems)


async def test_guest_configs_are_reread_per_request(service: HaService, store: Store) -> None:
    before = await service.GetHaStatus(pb.GetHaStatusRequest(), None)
    store.put("nodes/n3/qemu-server/100.conf", store.entries.pop("nodes/n1/qemu-server/100.conf").content)
    after = await service.GetHaStatus(pb.GetHaStatusRequest(), None)
    assert (before.resources[1].node, after.resources[1].node) == ("nodes/n1", "nodes/n3")


async def test_status_reflects_store_recovered_to_earlier_state(service: HaService, store: Store) -> None:
    store.index += 1000
    store.put("ha/settings.cfg", "profile: fast\n")
    assert (await service.GetHaStatus(pb.GetHaStatusRequest(), None)).profile.name == "fast"
    # The same version with another content, in a log that is shorter now.
    store.entries["ha/settings.cfg"].content = b"profile: patient\n"
    store.put("nodes/n3/qemu-server/100.conf", store.entries.pop("nodes/n1/qemu-server/100.conf").content)
    store.index = 20
    found = await service.GetHaStatus(pb.GetHaStatusRequest(), None)
    assert (found.profile.name, found.resources[1].node) == ("patient", "nodes/n3")


async def test_concurrent_requests_get_consistent_results(service: HaService, store: Store) -> None:
    asked = [service.GetHaStatus(pb.GetHaStatusRequest(), None) for _ in range(5)]
    assert {one.resources[1].node for one in await asyncio.gather(*asked)} == {"nodes/n1"}
    store.put("nodes/n3/qemu-server/100.conf", store.entries.pop("nodes/n1/qemu-server/100.conf").content)
    asked = [service.GetHaStatus(pb.GetHaStatusRequest(), None) for _ in range(5)]
    assert {one.resources[1].node for one in await asyncio.gather(*asked)} == {"nodes/n3"}


# Commands


@pytest.mark.usefixtures("manager")
async def test_migrate_command_is_accepted_and_can_be_queried(service: HaService, store: Store) -> None:
    request = pb.MigrateHaResourceRequest(sid="vm:100", target_node="nodes/n3")
    command = (await service.MigrateHaResource(request, None)).command
    assert (command.text, command.state) == ("migrate vm:100 n3", "accepted")
    assert store.text(f"ha/commands/{command.id}") == "migrate vm:100 n3\n"
    assert status_of(store).service_status["vm:100"].target == "n3"
    again = (await service.GetHaCommand(pb.GetHaCommandRequest(id=command.id), None)).command
    assert (again.id, again.state) == (command.id, "accepted")


@pytest.mark.usefixtures("manager")
async def test_a_move_waits_a_limited_time_for_its_target_to_guard_the_guest(service, store, monkeypatch):
    path = lrm_status_path("n3")
    guarding = store.text(path)
    store.put(path, render(LrmStatus(state="active", incarnation=1)))
    request = pb.MigrateHaResourceRequest(sid="vm:100", target_node="n3")
    monkeypatch.setattr("agent.store.ha_status.ADOPTION_S", 0.2)
    with pytest.raises(Refused, match="does not guard vm:100"):
        await service.MigrateHaResource(request, None)
    monkeypatch.undo()
    asyncio.get_running_loop().call_later(0.3, store.put, path, guarding)
    assert (await service.MigrateHaResource(request, None)).command.state == "accepted"


async def test_command_for_unmanaged_resource_is_not_submitted(service: HaService, store: Store) -> None:
    move = {"sid": "ct:999", "target_node": "n3"}
    for answer in (
        service.MigrateHaResource(pb.MigrateHaResourceRequest(**move), None),
        service.RelocateHaResource(pb.RelocateHaResourceRequest(**move), None),
        service.StopHaResource(pb.StopHaResourceRequest(sid="ct:999"), None),
    ):
        with pytest.raises(NotFound, match="ct:999 is not managed by HA"):
            await answer
    assert not [path for path in store.entries if path.startswith("ha/commands/")]


@pytest.mark.usefixtures("manager")
async def test_a_refusal_carries_the_managers_reason_and_a_remedy(service: HaService) -> None:
    with pytest.raises(Refused, match="vm:100 is on n1 already"):
        await service.RelocateHaResource(pb.RelocateHaResourceRequest(sid="vm:100", target_node="n1"), None)
    with pytest.raises(Refused, match="node n9 does not exist"):
        await service.SetHaMaintenance(pb.SetHaMaintenanceRequest(node="n9", enabled=True), None)
    with pytest.raises(Refused, match="not disarmed"):
        await service.ArmHa(pb.ArmHaRequest(), None)


@pytest.mark.usefixtures("manager")
async def test_maintenance_disarming_and_stopping_reach_the_manager(service: HaService, store: Store) -> None:
    enabled = await service.SetHaMaintenance(pb.SetHaMaintenanceRequest(node="n3", enabled=True), None)
    assert enabled.command.state == "done"
    assert status_of(store).is_drained("n3")
    await service.SetHaMaintenance(pb.SetHaMaintenanceRequest(node="n3", enabled=False), None)
    stopping = await service.StopHaResource(pb.StopHaResourceRequest(sid="ct:101", timeout_seconds=7), None)
    assert (stopping.command.text, stopping.command.state) == ("stop ct:101 7", "accepted")
    await service.DisarmHa(pb.DisarmHaRequest(for_seconds=600), None)
    found = await service.GetHaStatus(pb.GetHaStatusRequest(), None)
    assert found.disarm.mode == "freeze"
    assert 590 < found.disarm.arms_in_seconds <= 600
    await service.ArmHa(pb.ArmHaRequest(), None)
    assert status_of(store).disarm is None


async def test_command_is_waiting_without_manager(store: Store) -> None:
    asked = await commands.submit_command(cast(Any, store), "arm-ha", max_wait_s=0.0)
    assert (asked.state, "no manager" in asked.cause) == ("waiting", True)
    assert (await commands.get_command_status(cast(Any, store), asked.id)).state == "waiting"
    with pytest.raises(NotFound, match=r"HA command [^ ]+ does not exist"):
        await commands.get_command_status(cast(Any, store), "17")


@pytest.mark.parametrize(
    "make",
    [
        lambda: commands.move_text("migrate", "vm:100", "n2 arm-ha"),
        lambda: commands.move_text("migrate", "vm:100\nstop", "n2"),
        lambda: commands.stop_text("vm:100", -1),
        lambda: commands.disarm_text("forever", 10),
        lambda: commands.disarm_text("freeze", 0),
        lambda: commands.disarm_text("freeze", 10**6),
    ],
)
def test_invalid_command_is_rejected(make: Any) -> None:
    with pytest.raises(InvalidInput):
        make()


# Rules


def near(name: str, nodes: dict[str, int], *, strict: bool = True) -> pb.AddHaRuleRequest:
    rule = pb.HaRule(
        id=name, kind="node-affinity", resources=["vm:100"], nodes=nodes, strict=strict, enabled=True, comment="c"
    )
    return pb.AddHaRuleRequest(rule=rule)


async def test_a_rule_is_added_replaced_listed_and_removed(service: HaService, store: Store) -> None:
    await service.AddHaRule(near("home", {"n1": 2, "n2": 0}), None)
    found = (await service.ListHaRules(pb.ListHaRulesRequest(), None)).rules[0]
    assert (dict(found.nodes), found.strict, found.enabled, found.comment) == ({"n1": 2, "n2": 0}, True, True, "c")
    found.enabled = False
    found.strict = False
    await service.ReplaceHaRule(pb.ReplaceHaRuleRequest(rule=found), None)
    again = (await service.ListHaRules(pb.ListHaRulesRequest(), None)).rules[0]
    assert (again.enabled, again.strict, again.weight) == (False, False, 100)
    with pytest.raises(AlreadyExists):
        await service.AddHaRule(near("home", {"n3": 0}), None)
    await service.RemoveHaRule(pb.RemoveHaRuleRequest(id="home"), None)
    assert store.text("ha/rules.cfg").strip() == ""
    with pytest.raises(NotFound):
        await service.RemoveHaRule(pb.RemoveHaRuleRequest(id="home"), None)


async def test_new_conflict_reports_minimal_set_and_old_ones_do_not_block(service: HaService, store: Store) -> None:
    store.put(
        "ha/rules.cfg",
        "node-affinity: harmless\n\tresources ct:101\n\tnodes n1,n2\n\tstrict 1\n\n"
        "node-affinity: home\n\tresources vm:100\n\tnodes n1\n\tstrict 1\n",
    )
    with pytest.raises(Refused) as refused:
        await service.AddHaRule(near("away", {"n2": 0}), None)
    assert refused.value.details["rules"] == "home,away"
    assert "harmless" not in str(refused.value)
    assert store.reasons == []
    # It is accepted as a soft rule. A conflict from a manual edit does not block other rules.
    await service.AddHaRule(near("away", {"n2": 0}, strict=False), None)
    store.put(
        "ha/rules.cfg",
        store.text("ha/rules.cfg") + "\nnode-affinity: odd\n\tresources vm:100\n\tnodes n3\n\tstrict 1\n",
    )
    apart = pb.HaRule(
        id="apart", kind="resource-affinity", resources=SIDS, affinity="negative", strict=True, enabled=True
    )
    await service.AddHaRule(pb.AddHaRuleRequest(rule=apart), None)
    listed = await service.ListHaRules(pb.ListHaRulesRequest(), None)
    assert [list(conflict.rules) for conflict in listed.conflicts] == [["home", "odd"]]


async def test_a_start_order_is_written_and_one_that_closes_a_cycle_is_refused(
    service: HaService, store: Store
) -> None:
    rule = pb.HaRule(
        id="web", kind="start-order", resources=["ct:101"], after=["vm:100"], delay_seconds=20, enabled=True
    )
    answer = await service.AddHaRule(pb.AddHaRuleRequest(rule=rule), None)
    assert answer.rule == rule
    assert "start-order: web" in store.text("ha/rules.cfg")
    back = pb.HaRule(id="back", kind="start-order", resources=["vm:100"], after=["ct:101"], enabled=True)
    with pytest.raises(Refused) as refused:
        await service.AddHaRule(pb.AddHaRuleRequest(rule=back), None)
    assert refused.value.details["rules"] == "web,back"
    assert "vm:100 after ct:101 after vm:100" in str(refused.value)


async def test_a_dry_run_writes_nothing(service: HaService, store: Store) -> None:
    request = near("home", {"n1": 0})
    request.dry_run = True
    await service.AddHaRule(request, None)
    assert "ha/rules.cfg" not in store.entries


@pytest.mark.parametrize(
    "rule",
    [
        pb.HaRule(kind="node-affinity", resources=["vm:100"], nodes={"n1": 0}),
        pb.HaRule(id="a", kind="node-affinity", resources=["vm:100"]),
        pb.HaRule(id="a", kind="node-affinity", resources=["100"], nodes={"n1": 0}),
        pb.HaRule(id="a", kind="resource-affinity", resources=["vm:100"], affinity="negative"),
        pb.HaRule(id="a", kind="resource-affinity", resources=["vm:100", "ct:101"], affinity="sideways"),
        pb.HaRule(id="a", kind="affinity", resources=["vm:100"]),
        pb.HaRule(id="a", kind="start-order", resources=["vm:100"]),
        pb.HaRule(id="a", kind="start-order", resources=["vm:100"], after=["100"]),
        pb.HaRule(id="a", kind="start-order", resources=["vm:100"], after=["vm:100"]),
        pb.HaRule(id="a", kind="start-order", resources=["vm:100"], after=["ct:101"], delay_seconds=4000),
        pb.HaRule(
            id="a", kind="start-order", resources=["vm:100"], after=["ct:101"], delay_seconds=9, deadline_seconds=9
        ),
        pb.HaRule(id="a b\n", kind="node-affinity", resources=["vm:100"], nodes={"n1": 0}),
        pb.HaRule(id="a", kind="node-affinity", resources=["vm:100"], nodes={"n1": 5000}),
        pb.HaRule(id="a", kind="node-affinity", resources=["vm:100"], nodes={"n1": 0}, comment="a\n\tnodes n2"),
    ],
)
async def test_invalid_rule_is_rejected(service: HaService, store: Store, rule: pb.HaRule) -> None:
    with pytest.raises(InvalidInput):
        await service.AddHaRule(pb.AddHaRuleRequest(rule=rule), None)
    assert "ha/rules.cfg" not in store.entries


# Profiles


async def test_set_profile_rejects_unsafe_values(service: HaService, store: Store) -> None:
    store.put("ha/settings.cfg", "# ours\ncolour: blue\n")
    chosen = (await service.SetHaProfile(pb.SetHaProfileRequest(name="fast"), None)).profile
    assert chosen.takeover_after_seconds == pytest.approx(9.51, abs=0.01)
    assert store.text("ha/settings.cfg") == "# ours\ncolour: blue\nprofile: fast\n"
    listed = (await service.ListHaProfiles(pb.ListHaProfilesRequest(), None)).profiles
    assert [(one.name, one.chosen) for one in listed] == [("fast", True), ("normal", False), ("patient", False)]
    for request in (pb.SetHaProfileRequest(name="normal", watchdog_seconds=3), pb.SetHaProfileRequest(name="hasty")):
        with pytest.raises(InvalidInput):
            await service.SetHaProfile(request, None)
    assert "fast" in store.text("ha/settings.cfg")
    store.put("ha/settings.cfg", "slot: ../x\n")
    with pytest.raises(ConfigError, match="invalid storage ID"):
        await service.SetHaProfile(pb.SetHaProfileRequest(name="normal"), None)


# Simulation


async def test_a_simulation_answers_as_the_manager_would_and_writes_nothing(service: HaService, store: Store) -> None:
    found = await service.SimulateHa(pb.SimulateHaRequest(killed_nodes=["n1"]), None)
    assert found.keeps_quorum
    assert {one.sid: one.target_node for one in found.outcomes} == {"ct:101": "nodes/n3", "vm:100": "nodes/n2"}
    assert found.starts_after_seconds == pytest.approx(20.02, abs=0.1)
    lost = await service.SimulateHa(pb.SimulateHaRequest(killed_nodes=["n2", "nodes/n3"]), None)
    assert (lost.keeps_quorum, list(lost.unmanaged)) == (False, ["vm:200"])
    with pytest.raises(NotFound, match="node n9 does not exist"):
        await service.SimulateHa(pb.SimulateHaRequest(killed_nodes=["n9"]), None)
    assert store.reasons == []


def test_quorum_counts_connected_voters() -> None:
    def replica(*members: tuple[str, bool, bool]) -> Any:
        return SimpleNamespace(
            members=[SimpleNamespace(name=name, voter=voter, connected=up) for name, voter, up in members]
        )

    two = replica(("n1", True, True), ("n2", True, True))
    assert not keeps_quorum(two, cast(Any, frozenset({"n1"})))
    witness = replica(("n1", True, True), ("n2", True, True), ("w", True, True))
    assert keeps_quorum(witness, cast(Any, frozenset({"n1"})))
    down = replica(("n1", True, True), ("n2", True, True), ("w", True, False))
    assert not keeps_quorum(down, cast(Any, frozenset({"n1"})))
    learner = replica(("n1", True, True), ("n2", False, True))
    assert keeps_quorum(learner, cast(Any, frozenset({"n2"})))


async def test_maintenance_plan_submits_no_command(service: HaService, store: Store) -> None:
    plan = await service.PlanHaMaintenance(pb.PlanHaMaintenanceRequest(node="n1"), None)
    assert {one.sid for one in plan.outcomes} == set(SIDS)
    assert all(one.target_node in ("nodes/n2", "nodes/n3") for one in plan.outcomes)
    store.ages["n3"] = 12.0
    with pytest.raises(Refused, match="n3 is not online"):
        await service.PlanHaMaintenance(pb.PlanHaMaintenanceRequest(node="n3"), None)
    assert store.reasons == []


async def test_simulation_uses_node_capacity(service: HaService, store: Store) -> None:
    store.put("nodes/n1/qemu-server/100.conf", "memory: 4096\n")
    gib = 1 << 30
    store.loads = {name: f"1:2:3:4:8:0:0:{size * gib}:0:0:0:0:0".encode() for name, size in (("n2", 2), ("n3", 64))}
    found = await service.SimulateHa(pb.SimulateHaRequest(killed_nodes=["n1"]), None)
    assert {one.sid: one.target_node for one in found.outcomes}["vm:100"] == "nodes/n3"


async def test_list_records_reports_incidents_and_missing_nodes(service: HaService) -> None:
    found = await service.ListHaRecords(pb.ListHaRecordsRequest(), None)
    assert [(one.node, one.text) for one in found.records] == [("nodes/n1", "paused: the lease is 8 s old")]
    assert list(found.silent_nodes) == ["nodes/n2", "nodes/n3"]
    assert not (await service.ListHaRecords(pb.ListHaRecordsRequest(node="n3"), None)).records


async def test_a_resource_names_the_settings_that_are_not_stored(service: HaService) -> None:
    spec = pb.HaResource(sid="vm:200", max_restart=1)
    added = (await service.AddHaResource(pb.AddHaResourceRequest(resource=spec), None)).resource
    assert added.defaults == ["max_relocate", "failback"]
    spec.defaults.append("max_restart")
    changed = (await service.UpdateHaResource(pb.UpdateHaResourceRequest(resource=spec), None)).resource
    assert changed.defaults == ["max_restart", "max_relocate", "failback"]
