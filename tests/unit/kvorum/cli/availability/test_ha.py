"""`kvorum ha` against a fake API."""

import json
from collections.abc import Iterable
from types import SimpleNamespace
from typing import Any

import pytest
import rich_click as click
from click.testing import CliRunner, Result

from kvorum.cli import live_names
from kvorum.cli.availability import ha_explain, ha_maintenance, ha_status
from kvorum.cli.availability.ha import ha
from kvorum.cli.availability.ha_rule import parse_nodes
from kvorum.cli.durations import parse_time
from kvorum.cli.main import root
from kvorum.client.ha import HaApi
from kvorum.errors import InvalidInput, Refused, TaskFailed, Timeout, Unreachable
from kvorum.v1 import ha_pb2 as pb


def command(state: str, cause: str = "because") -> pb.HaCommand:
    return pb.HaCommand(id="1-a", text="migrate vm:100 n2", state=state, cause=cause)


def resource(**changes: Any) -> pb.HaResource:
    fields: dict[str, Any] = {
        "sid": "vm:100", "request_state": pb.HA_REQUEST_STATE_STARTED, "state": "started", "node": "nodes/n1",
        "cause": "n1 runs it", "retry_in_seconds": -1.0,
    }  # fmt: skip
    return pb.HaResource(**{**fields, **changes})


def state_of(*resources: pb.HaResource, **changes: Any) -> pb.GetHaStatusResponse:
    fields: dict[str, Any] = {
        "quorate": True,
        "manager_node": "nodes/n2",
        "nodes": [
            pb.HaNode(name="nodes/n1", state="online", lease_age_seconds=0.4, fence_in_seconds=-1,
                      takeover_after_seconds=18.018, watchdog="none"),
            pb.HaNode(name="nodes/n2", state="maintenance", lease_age_seconds=-1, fence_in_seconds=-1,
                      takeover_after_seconds=-1, maintenance=True),
        ],
        "resources": resources or (resource(),),
        "profile": pb.HaProfile(name="normal", tolerates_seconds=8, takeover_after_seconds=18.018),
    }  # fmt: skip
    return pb.GetHaStatusResponse(**{**fields, **changes})


class FakeApi:
    """Return canned responses and record calls."""

    def __init__(self, **answers: Any) -> None:
        self._answers = answers
        self.asked: list[tuple[str, tuple[object, ...], dict[str, Any]]] = []

    def __getattr__(self, name: str) -> Any:
        def ask(*arguments: object, **options: Any) -> Any:
            self.asked.append((name, arguments, options))
            answer = self._answers[name]
            if isinstance(answer, Exception):
                raise answer
            if isinstance(answer, list):
                return answer.pop(0) if len(answer) > 1 else answer[0]
            return answer

        return ask

    def follow(self, command: pb.HaCommand, **_more: Any) -> Iterable[pb.HaCommand]:
        return [command, *self._answers.get("follow", ())]


def run(api: FakeApi, *arguments: str, text: str = "") -> Result:
    session: Any = SimpleNamespace(client=SimpleNamespace(ha=api))
    return CliRunner().invoke(ha, list(arguments), obj=session, input=text)


def done(api: FakeApi, *arguments: str, text: str = "") -> Result:
    result = run(api, *arguments, text=text)
    assert result.exit_code == 0, (result.output, result.exception)
    return result


@pytest.fixture(autouse=True)
def nobody_waits(monkeypatch: pytest.MonkeyPatch) -> None:
    for module in (ha_status, ha_maintenance, ha_explain):
        monkeypatch.setattr(module, "POLL_S", 0.0)


# Resources


def test_add_sends_only_given_options() -> None:
    api = FakeApi(add=pb.AddHaResourceResponse(resource=resource(), warnings=["without n1, vm:9 would start nowhere"]))
    result = done(api, "add", "vm:100", "--max-restart", "3", "--no-failback", "--comment", "mail", "--priority", "9")
    assert api.asked == [
        ("add", ("vm:100",), {"state": pb.HA_REQUEST_STATE_STARTED, "comment": "mail", "max_restart": 3,
                              "max_relocate": None, "failback": False, "priority": 9, "force": False}),
    ]  # fmt: skip
    assert "warning: without n1, vm:9 would start nowhere" in result.stderr


def test_set_keeps_omitted_options() -> None:
    api = FakeApi(update=resource())
    assert "updated vm:100, requested state: disabled" in done(api, "set", "vm:100", "--state", "disabled").output
    assert api.asked[0][2] == {
        "state": pb.HA_REQUEST_STATE_DISABLED, "comment": None, "max_restart": None, "max_relocate": None, "failback": None,
        "priority": None,
    }  # fmt: skip
    assert "updated vm:100" in done(api, "set", "vm:100", "--comment", "").output
    assert api.asked[1][2]["comment"] == ""
    assert api.asked[1][2]["state"] == pb.HA_REQUEST_STATE_UNSPECIFIED


def test_set_without_options_is_invalid() -> None:
    assert isinstance(run(FakeApi(), "set", "vm:100").exception, InvalidInput)


# Status


def test_status_layout() -> None:
    lines = done(FakeApi(status=state_of()), "status").output.splitlines()
    assert lines[0].split() == ["quorum", "yes"]
    assert "T = 18.0 s" in lines[2]
    assert lines[3].split() == ["HA", "armed"]
    assert lines[6].split() == ["n1", "online", "0.4", "18.0", "-", "-", "none"]
    assert lines[7].split() == ["n2", "maintenance", "-", "-", "-", "yes", "-"]
    assert lines[10].split() == ["vm:100", "started", "started", "n1", "-", "-", "n1", "runs", "it"]


def test_status_shows_problems_and_remedies() -> None:
    broken = resource(state="error", cause="it did not start", retry_in_seconds=45.0, remedies=["mend it"])
    disarm = pb.HaDisarm(mode="freeze", state="disarmed", cause="no node holds a lease", arms_in_seconds=1700)
    result = done(
        FakeApi(status=state_of(broken, disarm=disarm, problems=["a, b contradict"], quorate=False)), "status"
    )
    assert "NO: starts and fencing are suspended" in result.stdout
    assert "DISARMED (freeze): re-arms in 28 min" in result.stdout
    assert "45 s" in result.stdout
    assert "problem: a, b contradict" in result.stderr
    assert "vm:100: mend it" in result.stderr


def test_json_status_matches_api() -> None:
    shown = json.loads(done(FakeApi(status=state_of()), "status", "-o", "json").output)
    assert shown["resources"][0]["sid"] == "vm:100"
    assert shown["profile"]["takeover_after_seconds"] == 18.018


def test_status_shows_fence_methods_if_configured() -> None:
    assert "FENCE METHOD" not in done(FakeApi(status=state_of()), "status").output
    state = state_of()
    state.nodes[0].fence_methods.add(name="bmc", proven_seconds_ago=720.0)
    state.nodes[1].fence_methods.add(name="pdu", proven_seconds_ago=-1.0, cause="it is dead")
    lines = done(FakeApi(status=state), "status").output.splitlines()
    assert any(line.split() == ["n1", "bmc", "12", "min", "ago", "-"] for line in lines)
    assert any(line.split() == ["n2", "pdu", "never", "it", "is", "dead"] for line in lines)


def test_watch_prints_only_changes() -> None:
    older = state_of()
    older.nodes[0].lease_age_seconds = 1.7
    moving = state_of(resource(state="migrate", target="nodes/n3", cause="an operator wants it"))
    lines = done(FakeApi(status=[state_of(), older, moving]), "watch", "-n", "6").output.splitlines()
    assert [line.split(maxsplit=1)[1].partition(":")[0] for line in lines[:4]] == ["manager", "HA", "n1", "n2"]
    assert lines[4].endswith("vm:100: started on n1 (n1 runs it)")
    assert lines[5].endswith("vm:100: migrate on n1 -> n3 (an operator wants it)")


def test_hung_start_shows_remedy_and_watch_omits_its_duration() -> None:
    def hung(seconds: float) -> pb.GetHaStatusResponse:
        cause = f"the hypervisor on n1 has not ended its start for {seconds:.0f} s"
        return state_of(resource(cause=cause, start_hangs_seconds=seconds, remedies=["free its storage"]))

    result = done(FakeApi(status=hung(300.0)), "status")
    assert "has not ended its start for 300 s" in result.stdout
    assert "vm:100: free its storage" in result.stderr
    shown = json.loads(done(FakeApi(status=hung(300.0)), "status", "-o", "json").output)
    assert shown["resources"][0]["start_hangs_seconds"] == 300.0
    over = state_of(resource(cause="n1 runs it"))
    lines = done(FakeApi(status=[hung(300.0), hung(301.0), over]), "watch", "-n", "6").output.splitlines()
    assert lines[4].endswith("vm:100: started on n1 (start is hung in the hypervisor)")
    assert lines[5].endswith("vm:100: started on n1 (n1 runs it)")


# Commands


@pytest.mark.parametrize("verb", ["migrate", "relocate"])
def test_move_waits_for_completion(verb: str) -> None:
    api = FakeApi(**{verb: command("accepted", "on its way"), "follow": [command("done", "n2 runs it")]})
    result = done(api, verb, "vm:100", "n2")
    assert api.asked == [(verb, ("vm:100", "n2"), {})]
    assert (result.stdout, result.stderr) == ("done: n2 runs it\n", "accepted: on its way\n")


def test_a_move_that_fails_is_an_error_with_its_cause() -> None:
    api = FakeApi(migrate=command("accepted"), follow=[command("failed", "it stays on n1: no space")])
    result = run(api, "migrate", "vm:100", "n2")
    assert isinstance(result.exception, TaskFailed)
    assert "no space" in str(result.exception)


def test_waiting_command_later_refused_is_an_error() -> None:
    waits = command("waiting", "no manager has taken it up yet")
    api = FakeApi(
        set_maintenance=waits,
        follow=[waits, command("refused", "n1 is not online")],
        plan_maintenance=pb.PlanHaMaintenanceResponse(),
    )
    result = run(api, "maintenance", "enable", "n1", "--yes")
    assert isinstance(result.exception, Refused) and "n1 is not online" in str(result.exception)
    assert "status" not in [name for name, _, _ in api.asked], "must not wait for the drain"


def test_no_wait_only_submits_command() -> None:
    api = FakeApi(stop=command("accepted"), follow=[command("failed")])
    shown = json.loads(done(api, "stop", "vm:100", "--timeout", "0", "--no-wait", "-o", "json").output)
    assert shown["state"] == "accepted"
    assert api.asked == [("stop", ("vm:100",), {"timeout_s": 0})]


def test_a_client_follows_a_command_until_it_ends() -> None:
    answers = [command("accepted", "on its way")] * 2 + [command("done", "n2 runs it")]

    def call(_method: object, _request: object) -> pb.GetHaCommandResponse:
        return pb.GetHaCommandResponse(command=answers.pop(0))

    channel = SimpleNamespace(unary_unary=lambda *_a, **_k: None)
    connection: Any = SimpleNamespace(call=call, pause=lambda _seconds: None, channel=channel)
    api = HaApi(connection)
    seen = [(one.state, one.cause) for one in api.follow(command("waiting"))]
    assert seen == [("waiting", "because"), ("accepted", "on its way"), ("done", "n2 runs it")]
    with pytest.raises(Timeout):
        list(api.follow(command("waiting"), timeout_s=-1.0))


# Rules


def test_rule_add_maps_options() -> None:
    remarks = ["rule home names n2, no node of this cluster", "rule homes names vm:9, which HA does not manage"]
    api = FakeApi(add_rule=pb.HaRule(), rules=pb.ListHaRulesResponse(remarks=remarks))
    command = ("node-affinity", "home", "--resources", "vm:100,ct:101", "--nodes", "n1:2,n2", "--strict")
    assert done(api, "rule", "add", *command).stderr.splitlines() == [f"warning: {remarks[0]}"]
    spec = api.asked[0][1][0]
    assert spec == pb.HaRule(
        id="home",
        kind="node-affinity",
        resources=["vm:100", "ct:101"],
        nodes={"n1": 2, "n2": 0},
        strict=True,
        enabled=True,
    )
    done(api, "rule", "add", "resource-affinity", "apart", "--resources", "vm:1000,vm:1001", "--affinity", "negative",
         "--soft", "--weight", "7", "--dry-run")  # fmt: skip
    spec = api.asked[2][1][0]
    assert (spec.strict, spec.weight, spec.affinity, api.asked[2][2]) == (False, 7, "negative", {"dry_run": True})
    done(api, "rule", "add", "start-order", "web", "--resources", "vm:101", "--after", "vm:100", "--delay", "20")
    assert api.asked[3][1][0] == pb.HaRule(
        id="web", kind="start-order", resources=["vm:101"], after=["vm:100"], delay_seconds=20, enabled=True
    )
    for wrong in (("--weight", "7"), ("--nodes", "n1"), ("--affinity", "negative")):
        result = run(api, "rule", "add", "start-order", "web", "--resources", "vm:101", "--after", "vm:100", *wrong)
        assert isinstance(result.exception, InvalidInput)


def test_rule_set_changes_only_given_fields() -> None:
    old = pb.HaRule(id="home", kind="node-affinity", resources=["vm:100"], nodes={"n1": 2}, strict=True, enabled=True)
    api = FakeApi(rule=old, replace_rule=old, rules=Refused("not for you"))
    done(api, "rule", "set", "home", "--nodes", "n3", "--disable")
    spec = api.asked[1][1][0]
    assert (dict(spec.nodes), spec.enabled, spec.strict, list(spec.resources)) == ({"n3": 0}, False, True, ["vm:100"])
    assert isinstance(run(api, "rule", "set", "home").exception, InvalidInput)
    assert isinstance(run(api, "rule", "set", "home", "--affinity", "negative").exception, InvalidInput)


def test_rule_conflict_is_reported() -> None:
    api = FakeApi(add_rule=Refused("these rules cannot be kept all at once over vm:100: home and away"))
    result = run(api, "rule", "add", "node-affinity", "away", "--resources", "vm:100", "--nodes", "n2")
    assert isinstance(result.exception, Refused)


def test_rules_are_listed_and_checked() -> None:
    apart = pb.HaRule(
        id="apart", kind="resource-affinity", resources=["vm:100", "vm:101"], affinity="negative", strict=True
    )
    near = pb.HaRule(
        id="near", kind="node-affinity", resources=["vm:100"], nodes={"n2": 0, "n1": 2}, weight=50, enabled=True
    )
    order = pb.HaRule(
        id="web", kind="start-order", resources=["vm:101"], after=["vm:100"], delay_seconds=20, deadline_seconds=60
    )
    good = pb.ListHaRulesResponse(rules=[apart, near, order])
    rows = done(FakeApi(rules=good), "rule", "list").output.splitlines()
    assert rows[1].split() == ["apart", "resource-affinity", "vm:100,vm:101", "apart", "strict", "no", "-"]
    assert "after vm:100 + 20 s, at most 60 s" in rows[3]
    assert rows[2].split() == ["near", "node-affinity", "vm:100", "on", "n1:2,", "n2", "soft,", "50", "yes", "-"]
    assert "3 rules, no conflicts" in done(FakeApi(rules=good), "rule", "check").output
    bad = pb.ListHaRulesResponse(conflicts=[pb.HaConflict(rules=["a", "b"], message="a and b contradict")])
    result = run(FakeApi(rules=bad), "rule", "check")
    assert "a and b contradict" in result.output
    assert isinstance(result.exception, Refused)


@pytest.mark.parametrize("text", ["n1:", "n1:x", "n1:1001", "n1:-1"])
def test_invalid_priority_is_refused(text: str) -> None:
    with pytest.raises(InvalidInput):
        parse_nodes(text)


# Nodes and cluster

PLAN = pb.PlanHaMaintenanceResponse(
    outcomes=[pb.HaOutcome(sid="vm:100", node="nodes/n1", target_node="nodes/n3", state="started", cause="it fits")],
    unmanaged=["vm:200"],
)


def test_maintenance_shows_plan_and_declining_changes_nothing() -> None:
    api = FakeApi(plan_maintenance=PLAN)
    result = run(api, "maintenance", "enable", "n1", text="n\n")
    assert result.exit_code == 1
    assert "vm:100  n1    n3      it fits" in result.output
    assert "stay on n1: vm:200" in result.output
    assert done(api, "maintenance", "enable", "n1", "--dry-run").exit_code == 0
    assert {name for name, _, _ in api.asked} == {"plan_maintenance"}


def test_maintenance_waits_until_node_is_empty() -> None:
    leaving = resource(state="migrate", cause="it leaves n1")
    states = [state_of(), state_of(leaving), state_of(resource(node="nodes/n3"))]
    api = FakeApi(plan_maintenance=PLAN, set_maintenance=command("done"), status=states)
    result = done(api, "maintenance", "enable", "n1", "--yes")
    assert "vm:100: it leaves n1" in result.stderr
    assert "vm:100 has left" in result.stderr
    assert result.stdout.splitlines()[-1] == "no HA guest runs on n1"


def test_maintenance_timeout_lists_remaining_guests_and_causes() -> None:
    stuck = state_of(resource(cause="it cannot move: no room"))
    api = FakeApi(plan_maintenance=PLAN, set_maintenance=command("done"), status=stuck)
    result = run(api, "maintenance", "enable", "n1", "--yes", "--timeout", "0")
    assert isinstance(result.exception, Timeout)
    assert "vm:100: it cannot move: no room" in str(result.exception)


def test_disarming_waits_until_no_lease_is_held() -> None:
    under_way = state_of(disarm=pb.HaDisarm(mode="freeze", state="disarming", cause="first vm:100", arms_in_seconds=60))
    free = state_of(
        disarm=pb.HaDisarm(mode="freeze", state="disarmed", cause="no node holds a lease", arms_in_seconds=59)
    )
    free.nodes[0].lease_age_seconds = -1
    api = FakeApi(disarm=command("done"), status=[under_way, free])
    result = done(api, "disarm", "--for", "1m")
    assert api.asked[0] == ("disarm", (), {"for_s": 60, "mode": "freeze"})
    assert "disarming: first vm:100" in result.stderr
    assert "HA is disarmed and re-arms in 59 s" in result.stdout


@pytest.mark.parametrize(("fence_in_s", "is_done"), [(0, True), (4, False), (-1, False)], ids=["down", "late", "slot"])
def test_disarming_does_not_wait_for_an_expired_lease(fence_in_s, is_done):
    state = state_of(disarm=pb.HaDisarm(mode="freeze", state="disarmed", arms_in_seconds=59))
    state.nodes[0].lease_age_seconds = 14
    state.nodes[0].fence_in_seconds = fence_in_s
    result = run(FakeApi(disarm=command("done"), status=state), "disarm", "--for", "1m", "--timeout", "0")
    assert (result.exit_code == 0, isinstance(result.exception, Timeout)) == (is_done, not is_done)


@pytest.mark.parametrize(("text", "seconds"), [("30m", 1800), ("2h", 7200), ("90s", 90), ("1d", 86400), ("45", 45)])
def test_durations_accept_unit_suffixes(text: str, seconds: int) -> None:
    assert parse_time(text, field="--for") == seconds


@pytest.mark.parametrize("text", ["", "0m", "m", "-1s", "1w", "1.5h", "९m"])
def test_invalid_duration_is_refused(text: str) -> None:
    with pytest.raises(InvalidInput):
        parse_time(text, field="--for")


def test_profiles_are_shown_and_chosen() -> None:
    profiles = [pb.HaProfile(name="fast", tolerates_seconds=3, pause_after_seconds=3.5, kill_after_seconds=4.5,
                             reset_after_seconds=8.5, takeover_after_seconds=9.509, chosen=True)]  # fmt: skip
    api = FakeApi(profiles=(profiles), set_profile=profiles[0])
    api._answers["profiles"] = tuple(profiles)
    row = done(api, "profile", "fast", "--watchdog", "6").output.splitlines()[1]
    assert row.split() == ["fast", "*", "3", "s", "3.5", "s", "4.5", "s", "8.5", "s", "9.5", "s"]
    assert api.asked[0] == ("set_profile", ("fast",), {"watchdog_s": 6})
    assert isinstance(run(api, "profile", "--watchdog", "6").exception, InvalidInput)


def test_confirm_off_prompts_and_sends_shown_incarnation() -> None:
    answer = pb.ConfirmHaNodeOffResponse(node="n2", incarnation=5, silent_seconds=70, asked=True)
    refused = FakeApi(confirm_off=answer)
    assert run(refused, "confirm-off", "n2", text="n\n").exit_code == 1
    assert refused.asked == [("confirm_off", ("n2",), {})]
    api = FakeApi(confirm_off=answer)
    assert "70 s" in done(api, "confirm-off", "n2", text="y\n").output
    assert api.asked[-1] == ("confirm_off", ("n2", 5), {})


# Explain


def told(**changes: Any) -> pb.ExplainHaResourceResponse:
    fields: dict[str, Any] = {
        "resource": resource(remedies=["wait: HA goes on by itself"]),
        "placement": ["vm:100: n1 suits it"],
        "if_lost": ["it starts on n3 about 20 s after"],
        "fence_in_seconds": -1.0,
    }
    return pb.ExplainHaResourceResponse(**{**fields, **changes})


def test_explain_section_order() -> None:
    text = done(FakeApi(explain=told()), "explain", "vm:100").output
    order = ["vm:100 is started on n1: n1 runs it", "Placement:", "n1 suits it", "If n1 fails now:", "about 20 s",
             "Suggested actions:", "wait: HA goes on"]  # fmt: skip
    assert [text.index(words) for words in order] == sorted(text.index(words) for words in order)


def test_explain_follows_fence_countdown() -> None:
    fence = told(resource=resource(state="fence"), fence_in_seconds=0.0)
    answers = [told(fence_in_seconds=2.5), told(fence_in_seconds=1.5), fence, told()]
    text = done(FakeApi(explain=answers), "explain", "vm:100", "--follow").output
    assert "n1 is not responding; its guests may start elsewhere in 1.5 s" in text
    assert "n1 is being fenced now" in text
    assert text.splitlines()[-1] == "vm:100 is started on n1: n1 runs it"
    unproven = done(FakeApi(explain=told(resource=resource(state="fence"))), "explain", "vm:100", "--follow").output
    assert "Next:" in unproven and "is being fenced" not in unproven
    retried = told(resource=resource(state="error", retry_in_seconds=30.0))
    assert "retrying in 30 s" in done(FakeApi(explain=retried), "explain", "vm:100").output


def test_a_simulation_names_targets_time_and_what_is_lost() -> None:
    outcomes = [
        pb.HaOutcome(sid="vm:100", node="nodes/n2", target_node="nodes/n3", state="started", cause="free"),
        pb.HaOutcome(sid="vm:101", node="nodes/n2", state="recovery", cause="no room"),
    ]
    answer = pb.SimulateHaResponse(keeps_quorum=True, outcomes=outcomes, starts_after_seconds=20.0, unmanaged=["vm:9"])
    api = FakeApi(simulate=answer)
    text = done(api, "simulate", "--kill", "n2", "--kill", "n3").output
    assert api.asked == [("simulate", (("n2", "n3"),), {"any_nodes": 0})]
    assert [line.split()[:3] for line in text.splitlines()[1:3]] == [
        ["vm:100", "n2", "n3"],
        ["vm:101", "n2", "NOWHERE"],
    ]
    assert "about 20 s after the failure of n2 and n3" in text
    assert "stay down: vm:9" in text
    lost = done(FakeApi(simulate=pb.SimulateHaResponse()), "simulate", "--kill", "n2").output
    assert "without n2 there is no majority" in lost
    assert isinstance(run(FakeApi(), "simulate").exception, InvalidInput)
    assert isinstance(run(FakeApi(), "simulate", "--kill", "n2", "--any", "1").exception, InvalidInput)


def test_status_and_simulate_report_reserve() -> None:
    homeless = pb.HaOutcome(sid="vm:100", node="nodes/n1", cause="n2 has no room")
    losses = [
        pb.HaLoss(nodes=["nodes/n1", "nodes/n2"], message="without n1 and n2 there is no majority"),
        pb.HaLoss(nodes=["nodes/n1", "nodes/n3"], keeps_quorum=True, homeless=[homeless], message="vm:100 nowhere"),
    ]
    bad = pb.HaReserve(nodes=2, looked_at=3, every=3, losses=losses, loss_count=2)
    result = run(FakeApi(simulate=pb.SimulateHaResponse(reserve=bad)), "simulate", "--any", "2")
    assert isinstance(result.exception, Refused)
    assert (
        "INSUFFICIENT for the failure of any 2 nodes: without n1 and n2 there is no majority (and 1 more failure scenarios)"
        in result.output
    )
    assert [line.split()[:4] for line in result.output.splitlines()[2:4]] == [
        ["n1", "n2", "all", "-"], ["n1", "n3", "vm:100", "n1"],
    ]  # fmt: skip
    good = pb.HaReserve(nodes=1, looked_at=3, every=3, survived=True)
    api = FakeApi(simulate=pb.SimulateHaResponse(reserve=good))
    assert "sufficient for the failure of any node" in done(api, "simulate", "--any", "1").output
    assert api.asked == [("simulate", ((),), {"any_nodes": 1})]
    some = pb.HaReserve(nodes=2, looked_at=500, every=4950)
    assert "the 500 most loaded of 4950" in done(FakeApi(status=state_of(reserve=some)), "status").output
    none = pb.HaReserve(nodes=1)
    assert "unknown: too few nodes" in done(FakeApi(status=state_of(reserve=none)), "status").output
    assert isinstance(
        run(FakeApi(simulate=pb.SimulateHaResponse(reserve=none)), "simulate", "--any", "1").exception, Refused
    )


def test_waiting_guest_shows_dependency_and_timeout() -> None:
    waits = resource(state="request_start", waits_for=["vm:9"], waits_at_most_seconds=250.0, retry_in_seconds=250.0)
    text = done(
        FakeApi(explain=pb.ExplainHaResourceResponse(resource=waits, fence_in_seconds=-1.0)), "explain", "vm:100"
    )
    assert "waiting for vm:9; timeout in 4 min" in text.output
    later = pb.HaOutcome(
        sid="vm:101", node="nodes/n2", target_node="nodes/n3", cause="it is free", waits_for=["vm:9"], later_seconds=20
    )
    answer = pb.SimulateHaResponse(keeps_quorum=True, outcomes=[later], starts_after_seconds=20.0)
    assert "starts after vm:9, 20 s later" in done(FakeApi(simulate=answer), "simulate", "--kill", "n2").output


def test_records_are_a_table() -> None:
    record = pb.HaRecord(node="nodes/n1", kind="paused", text="paused: the lease is 8 s old", time=1_700_000_000.0)
    answer = pb.ListHaRecordsResponse(records=[record], silent_nodes=["nodes/n3"])
    api = FakeApi(records=answer)
    result = done(api, "records", "--node", "n1")
    assert result.stdout.splitlines()[1].endswith("n1    paused: the lease is 8 s old")
    assert "no keeper status from n3" in result.stderr
    assert api.asked == [("records", (), {"node": "n1"})]


# Help and completion


def leaves(group: click.Group, path: tuple[str, ...] = ()) -> list[tuple[str, ...]]:
    context = click.Context(group)
    found: list[tuple[str, ...]] = []
    for name in group.list_commands(context):
        inner = group.get_command(context, name)
        found += leaves(inner, (*path, name)) if isinstance(inner, click.Group) else [(*path, name)]
    return found


@pytest.mark.parametrize("path", leaves(ha), ids=" ".join)
def test_every_command_has_an_example(path: tuple[str, ...]) -> None:
    output = CliRunner().invoke(root, ["ha", *path, "--help"]).output
    assert f"kvorum ha {' '.join(path)}" in output.partition("Example")[2]


def test_completion_lists_names_and_ignores_outages() -> None:
    context = click.Context(
        ha, obj=SimpleNamespace(client=SimpleNamespace(ha=FakeApi(resources=(resource(), resource(sid="ct:7")))))
    )
    parameter: Any = None
    assert live_names.resources(context, parameter, "vm") == ["vm:100"]
    context.obj = SimpleNamespace(client=SimpleNamespace(ha=FakeApi(resources=Unreachable("nobody"))))
    assert live_names.resources(context, parameter, "") == []


@pytest.mark.parametrize(
    ("requested", "shown"), [(pb.HA_REQUEST_STATE_IGNORED, "ignored"), (pb.HA_REQUEST_STATE_STARTED, "new")]
)
def test_a_resource_without_a_state_is_ignored_or_new(requested, shown):
    one = resource(request_state=requested, state="", cause="")
    api = FakeApi(status=state_of(one), explain=pb.ExplainHaResourceResponse(resource=one))
    assert f"vm:100 is {shown} on n1" in done(api, "explain", "vm:100").output
    assert f"vm:100: {shown} on n1" in done(api, "watch", "-n", "5").output
    assert done(api, "status").output.splitlines()[-1].split()[2] == shown


def test_remove_passes_purge_on():
    api = FakeApi(remove=None)
    assert "and its rules" in done(api, "remove", "vm:100", "--purge").output
    assert api.asked == [("remove", ("vm:100",), {"purge": True})]
