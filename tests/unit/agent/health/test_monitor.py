"""Several nodes agree on their problems, and notify once, whatever restarts or fails."""

from asyncio import sleep
from functools import wraps
from types import SimpleNamespace
from unittest.mock import patch

import pytest
from msgspec.structs import replace

from agent.access.authz.authorizer import serve_with
from agent.access.authz.permissions import build_acl_index
from agent.access.authz.requirements import Principal
from agent.access.caller import Caller, CallerKind, calling_as
from agent.doctor.checks import Check
from agent.events.detector import Kind
from agent.events.filters import may_see
from agent.health import cluster_rules, exposition, node_rules
from agent.health.model import Finding, Notify, Severity
from agent.services.monitoring.event import kinds_of
from agent.services.monitoring.health import HealthService
from agent.storage.monitor import Health
from ha.status import State
from kvorum.config.user_cfg import UserConfig
from kvorum.errors import InvalidInput, NotFound, PermissionDenied
from kvorum.v1 import health_pb2 as pb

from support.health_cluster import EPOCH_S, Cluster, run_in_virtual_time

PAUSED = Finding("guest-paused", "100", Severity.warning, "guests/100", "VM 100 is paused.", "Resume it.", "n2")
BROKEN = Finding("config-error", "storage.cfg", Severity.error, "cluster", "Line 3 is invalid.", "Correct it.")
FULL = Finding("storage-full", "nfs", Severity.warning, "storages/nfs", "It is full.", "Free space.", "n1")
RESERVE = Finding("no-failover-reserve", "", Severity.warning, "cluster", "No reserve.", "Add a node.")
LONG_S = 400
USERS = b"""user:owner@pve:1:0::::::
user:auditor@pve:1:0::::::
user:keeper@pve:1:0::::::
acl:1:/vms/100:owner@pve:PVEVMAdmin:
acl:1:/:auditor@pve:PVEAuditor:
acl:1:/vms/100:keeper@pve:Administrator:
"""


def scenario(test):
    def run(tmp_path, monkeypatch):
        run_in_virtual_time(monkeypatch, test(cluster := Cluster(tmp_path), *cluster.nodes.values()))

    run = wraps(test)(run)
    del run.__wrapped__
    return run


def principal(user):
    return Principal(Caller(CallerKind.user, user), build_acl_index(UserConfig.parse(USERS)), 0.0)


async def call(node, method, user="root@pam", **fields):
    async def lookup(caller, **_):
        return principal(caller.name)

    registry = SimpleNamespace(context=node.context, core=SimpleNamespace(membership=node), health=node.monitor)
    serve_with(SimpleNamespace(principal=lookup))
    with calling_as(Caller(CallerKind.user, user)):
        return await getattr(HealthService(registry), method)(getattr(pb, f"{method}Request")(**fields), None)


@scenario
async def test_all_nodes_list_the_same_and_each_problem_is_notified_once(cluster, n1, n2, n3):
    await cluster.start()
    await cluster.set(n2.findings, PAUSED)
    await cluster.set(cluster.findings, BROKEN)
    assert [*n3.monitor.problems] == [BROKEN.id, PAUSED.id]
    assert n1.monitor.problems == n2.monitor.problems == n3.monitor.problems
    await sleep(LONG_S)
    assert sorted(cluster.titles()) == ["Configuration error", "Guest paused: guest 100"]
    await cluster.set(n2.findings, replace(PAUSED, severity=Severity.error), wait_s=LONG_S)
    assert [one.severity for one in cluster.sent] == ["error"] and cluster.titles()
    await cluster.set(n2.findings, wait_s=LONG_S)
    assert cluster.titles() == ["Resolved: Guest paused: guest 100"]


@scenario
async def test_an_idle_cluster_runs_no_check_and_publishes_nothing(cluster, n1, n2, n3):
    cluster.findings.append(BROKEN)
    n2.findings.append(PAUSED)
    await cluster.start()
    await sleep(LONG_S)

    def work():
        return [(node.writes, node.monitor.revision, node.monitor.cluster_checks[0].runs) for node in (n1, n2, n3)]

    before = work()
    for _ in range(50):
        await call(n3, "GetHealth")
        await sleep(10)
    assert work() == before
    assert sum(runs > 0 for *_, runs in before) == 1


@scenario
async def test_checks_run_again_after_an_outage_that_only_they_have_seen(cluster, n1, n2, n3):
    await cluster.start()
    (check,) = n1.monitor.cluster_checks
    check.on_members = check.wake.set
    await cluster.set(cluster.findings, RESERVE)
    cluster.findings.clear()
    n1.unseen_changes += 2
    await sleep(5)
    assert not n3.monitor.problems


@scenario
async def test_checks_run_again_when_the_coordinator_returns_at_once(cluster, n1, n2, n3):
    await cluster.start()
    await cluster.set(cluster.findings, RESERVE)
    cluster.findings.clear()
    n1.monitor.coordinator = "n2"
    n1.monitor.set_acknowledgements({})
    await sleep(5)
    assert not n3.monitor.problems


@scenario
async def test_a_problem_is_dated_by_the_clusters_time(cluster, n1, n2, n3):
    await cluster.start()
    with patch("agent.health.monitor.time.time", lambda: EPOCH_S + 366 * 86_400):
        await cluster.set(cluster.findings, BROKEN, wait_s=LONG_S)
    assert n2.monitor.problems[BROKEN.id].since_s < EPOCH_S + 2 * LONG_S


@scenario
async def test_failures_and_restarts_keep_start_times_and_acknowledgements_and_send_nothing(cluster, n1, n2, n3):
    cluster.findings.append(BROKEN)
    n1.findings.append(FULL)
    n2.findings.append(PAUSED)
    await cluster.start()
    await sleep(LONG_S)
    assert len(cluster.titles()) == 3
    await call(n3, "AcknowledgeProblems", ids=[BROKEN.id, FULL.id])
    before = n3.monitor.problems
    coordinator = cluster.nodes[n3.monitor.coordinator]
    assert coordinator is n1
    n1.kill()
    await cluster.set(cluster.findings, BROKEN, RESERVE, wait_s=LONG_S)
    assert {*n3.monitor.problems} == {BROKEN.id, PAUSED.id, RESERVE.id, "node-offline/n1"}
    await call(n3, "AcknowledgeProblems", ids=["node-offline/n1"])
    await sleep(3)
    assert {*n2.monitor.acknowledged} == {BROKEN.id, "node-offline/n1"}
    n1.start()
    await cluster.set(cluster.findings, BROKEN, wait_s=LONG_S)
    assert n1.monitor.coordinator == "n2"
    for node in (n1, n2, n3):
        node.kill()
    await cluster.start()
    await sleep(LONG_S)
    assert cluster.titles() == []
    for node in (n1, n2, n3):
        assert node.monitor.problems == before
        assert {*node.monitor.acknowledged} == {BROKEN.id, FULL.id}


@scenario
async def test_a_node_without_quorum_answers_and_notifies_only_that(cluster, n1, n2, n3):
    await cluster.start()
    n1.side = 2
    await cluster.set(cluster.findings, BROKEN, wait_s=LONG_S)
    answer = await call(n1, "GetHealth")
    assert {one.id for one in answer.problems} == {"no-quorum", "node-offline/n2", "node-offline/n3", BROKEN.id}
    assert (answer.quorate, answer.status, answer.unchecked_nodes) == (False, "error", ["n2", "n3"])
    before = n2.monitor.problems[BROKEN.id]
    n1.side = 1
    cluster.gossip()
    await sleep(LONG_S)
    assert sorted(cluster.titles()) == ["Configuration error", "No quorum", "Resolved: No quorum"]
    assert n1.monitor.problems == n2.monitor.problems == {BROKEN.id: before}


@scenario
async def test_a_stopped_agent_is_a_problem_and_another_coordinates(cluster, n1, n2, n3):
    await cluster.start()
    n1.stop_agent()
    await cluster.set(cluster.findings, BROKEN, wait_s=LONG_S)
    assert sorted(cluster.titles()) == ["Agent not reporting: node n1", "Configuration error"]


@scenario
async def test_an_older_node_is_named_and_is_no_problem(cluster, n1, n2, n3):
    n1.is_old = True
    cluster.findings.append(RESERVE)
    n2.status["health/later"] = n1.status["health/node"] = b"unreadable"
    await cluster.start()
    await sleep(LONG_S)
    assert ([*n3.monitor.problems], n3.monitor.unchecked) == ([RESERVE.id], ["n1"])
    assert cluster.titles() == ["No failover reserve"]


@scenario
async def test_a_flapping_problem_is_notified_at_most_once(cluster, n1, n2, n3):
    await cluster.start()
    for present_s, titles in ((40, []), (100, ["Guest paused: guest 100"])):
        for _ in range(5):
            await cluster.set(n2.findings, PAUSED, wait_s=present_s)
            await cluster.set(n2.findings, wait_s=100)
        assert cluster.titles() == titles


@scenario
async def test_a_flood_is_one_message_and_hides_no_other_kind(cluster, n1, n2, n3):
    others = [replace(BROKEN, kind=f"kind-{number}") for number in range(4)]
    cluster.findings += [replace(PAUSED, key=str(vmid), node="") for vmid in range(1500)] + others
    await cluster.start()
    await sleep(100)
    assert cluster.titles() == ["1000 cluster problems"]
    assert n3.monitor.omitted == 504 and all(one.id in n3.monitor.problems for one in others)


@scenario
async def test_what_other_features_notify_is_not_repeated(cluster, n1, n2, n3):
    await cluster.start()
    quiet = (
        replace(PAUSED, notify=Notify.never),
        replace(BROKEN, notify=Notify.end),
        replace(FULL, severity=Severity.notice),
    )
    await cluster.set(cluster.findings, *quiet, wait_s=LONG_S)
    assert cluster.titles() == []
    await cluster.set(cluster.findings, wait_s=LONG_S)
    assert cluster.titles() == ["Resolved: Configuration error"]


@scenario
async def test_an_acknowledgement_ends_when_the_problem_ends_or_gets_worse(cluster, n1, n2, n3):
    await cluster.start()
    await cluster.set(n2.findings, PAUSED)
    await call(n3, "AcknowledgeProblems", ids=[PAUSED.id])
    await sleep(100)
    assert cluster.titles() == []
    for changes in ([replace(PAUSED, severity=Severity.error)], [replace(PAUSED, level=1)], []):
        await call(n3, "AcknowledgeProblems", ids=[PAUSED.id], comment="on\npurpose")
        await cluster.set(n2.findings, replace(PAUSED, cause="Other words."), wait_s=100)
        answer = await call(n1, "GetHealth")
        assert (answer.status, answer.problems[0].acknowledgement.comment) == ("ok", "on purpose")
        assert 'kvorum_health_problems{severity="warning"} 0' in exposition.render([PAUSED], n1.monitor.acknowledged)
        await cluster.set(n2.findings, *changes)
        await cluster.set(n2.findings, PAUSED)
        assert (await call(n1, "GetHealth")).status == "warning"
    await call(n3, "AcknowledgeProblems", ids=[PAUSED.id])
    await call(n3, "ReopenProblems", ids=[PAUSED.id])
    assert n3.monitor.acknowledged == {}


@scenario
async def test_users_see_and_acknowledge_only_what_their_rights_allow(cluster, n1, n2, n3):
    await cluster.start()
    place = n1.hub.place
    await cluster.set(cluster.findings, PAUSED, BROKEN, FULL)
    n3.kill()
    await sleep(5)
    owner = await call(n1, "GetHealth", "owner@pve")
    assert {one.id for one in owner.problems} == {PAUSED.id, "node-offline/n3"} and not owner.HasField("summary")
    assert len((await call(n1, "GetHealth", "auditor@pve")).problems) == 4
    events = {one.what.subject for one in n1.hub.after(place) if may_see(one.what, principal("owner@pve"))}
    assert events == {one.id for one in owner.problems} and Kind.health not in kinds_of([])
    for user, ids, error in (
        ("auditor@pve", [PAUSED.id], PermissionDenied),
        ("owner@pve", [PAUSED.id], PermissionDenied),
        ("keeper@pve", [PAUSED.id, "node-offline/n3"], PermissionDenied),
        ("keeper@pve", [PAUSED.id, BROKEN.id], NotFound),
        ("root@pam", ["guest-paused/101"], NotFound),
        ("root@pam", [], InvalidInput),
    ):
        for method in ("AcknowledgeProblems", "ReopenProblems"):
            with pytest.raises(error):
                await call(n1, method, user, ids=ids)
    assert cluster.files == {}
    await call(n1, "AcknowledgeProblems", "keeper@pve", ids=[PAUSED.id], comment="internal")
    for user, shown in (("owner@pve", ("", "")), ("auditor@pve", ("keeper@pve", "internal"))):
        (known,) = (one.acknowledgement for one in (await call(n1, "GetHealth", user)).problems if one.id == PAUSED.id)
        assert (known.user, known.comment) == shown and known.time


@scenario
async def test_the_last_node_reports_the_lost_quorum(cluster, n1, n2, n3):
    await cluster.start()
    for down_s, titles in ((40, []), (10 * LONG_S, ["No quorum", "Resolved: No quorum"])):
        n1.kill()
        n2.kill()
        await sleep(down_s)
        assert cluster.titles() == titles[:1]
        n1.start()
        n2.start()
        await sleep(LONG_S)
        assert cluster.titles() == titles[1:]


@scenario
async def test_problems_that_begin_or_end_one_by_one_are_sent_in_batches(cluster, n1, n2, n3):
    await cluster.start()
    paused = [replace(PAUSED, key=str(vmid)) for vmid in range(100, 130)]
    for count in range(1, 31):
        await cluster.set(n2.findings, *paused[:count], wait_s=30)
    await sleep(LONG_S)
    assert sum(one.message.count("is paused") for one in cluster.sent) == 30
    assert len(cluster.titles()) == 4
    for count in reversed(range(30)):
        await cluster.set(n2.findings, *paused[:count], wait_s=30)
    await sleep(LONG_S)
    assert cluster.titles() == ["Resolved: Guest paused: guest 100", "Resolved: Guest paused (29 problems)"]


@scenario
async def test_a_problem_that_no_longer_fits_into_the_list_is_not_resolved(cluster, n1, n2, n3):
    failed = [replace(BROKEN, key=f"{number:03}") for number in range(600)]
    await cluster.start()
    await cluster.set(cluster.findings, *failed, wait_s=LONG_S)
    cluster.titles()
    flood = [replace(BROKEN, kind="ha-recovering", key=str(vmid), notify=Notify.never) for vmid in range(600)]
    await cluster.set(cluster.findings, *failed, *flood, wait_s=LONG_S)
    assert failed[-1].id not in n3.monitor.problems
    await cluster.set(cluster.findings, *failed, wait_s=LONG_S)
    assert cluster.titles() == []


@scenario
async def test_an_offline_node_does_not_silence_the_replicas_of_the_others(cluster, n1, n2, n3):
    await cluster.start()
    n3.kill()
    await cluster.set(n2.findings, replace(PAUSED, kind="replica-stale"), wait_s=LONG_S)
    assert cluster.titles() == ["Replica out of date: guest 100"]


@scenario
async def test_an_acknowledgement_does_not_cover_another_fault_with_the_same_id(cluster, n1, n2, n3):
    def storage(warning, node="n2"):
        return node_rules.of_storage(node, "thin", Health(100, 10, 90, warning=warning), [], is_shared=True)

    def host(name, *messages):
        return node_rules.of_host_checks("n2", [Check(name, "warning", one) for one in messages])

    def full(used):
        return node_rules.of_storage("n2", "thin", Health(100, used, 100 - used), [], is_shared=False)

    await cluster.start()
    for first, same, other in (
        (storage("data is 81% full;"), storage("data is 82% full;"), storage("metadata is 82% full;")),
        (host("disk", "1.5 GB free"), host("disk", "1.4 GB free"), host("disk", "1.4 GB free", "read-only")),
        (host("services", "down: a"), host("services", "down: a"), host("services", "down: a b")),
        (full(95), full(96), full(100)),
    ):
        await cluster.set(n2.findings, *first)
        await call(n1, "AcknowledgeProblems", ids=[n2.findings[0].id])
        await cluster.set(n2.findings, *same)
        assert n1.monitor.acknowledged
        await cluster.set(n2.findings, *other)
        assert not n1.monitor.acknowledged
    # Nodes that disagree about a shared storage do not raise it in turn.
    n1.findings += storage("one fault", "n1")
    await cluster.set(n2.findings, *storage("another fault"))
    await call(n1, "AcknowledgeProblems", ids=["storage-warning/thin"])
    await cluster.set(cluster.findings, BROKEN, wait_s=30)
    assert n3.monitor.acknowledged


@scenario
async def test_the_reasons_of_ha_name_other_guests_and_need_the_right_to_read_ha(cluster, n1, n2, n3):
    await cluster.start()
    for state in (State.recovery, State.error):
        service = SimpleNamespace(state=state, node="n3", cause="n1 has vm:200, which rule payroll keeps apart from it")
        status = SimpleNamespace(is_drained=None, node_request={}, disarm=None, service_status={"vm:100": service})
        await cluster.set(cluster.findings, *cluster_rules.of_manager(status))
        for user, is_shown in (("owner@pve", False), ("auditor@pve", True)):
            (problem,) = (await call(n1, "GetHealth", user)).problems
            assert problem.cause.startswith("VM 100 ") and ("vm:200" in problem.cause) == is_shown


def test_a_node_whose_disk_hangs_still_reports(tmp_path, monkeypatch):
    async def run(cluster):
        await cluster.start()
        monkeypatch.setattr("asyncio.to_thread", lambda *_, **__: sleep(1e6))
        await cluster.set(cluster.nodes["n2"].findings, FULL)
        await cluster.set(cluster.nodes["n2"].findings, PAUSED)
        assert PAUSED.id in cluster.nodes["n1"].monitor.problems

    run_in_virtual_time(monkeypatch, run(Cluster(tmp_path)))


@scenario
async def test_a_renamed_node_forgets_the_problems_under_its_old_name(cluster, n1, n2, n3):
    await cluster.start()
    await cluster.set(n2.findings, PAUSED)
    n2.stop_agent()
    assert [*n2.monitor._load("n2", "n2").own] != []
    assert [*n2.monitor._load("n2", "rack2").own] == []
