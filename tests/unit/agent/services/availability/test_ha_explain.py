"""`kvorum ha explain`: placement reasons, the effect of a node failure, and timing."""

import contextlib
import time
from typing import Any, cast

import msgspec
import pytest

from agent.services.availability.ha import HaService
from ha.status import MANAGER_STATUS, Remedy, State
from kvorum.errors import NotFound
from kvorum.ids import Vmid
from kvorum.v1 import ha_pb2 as pb

from unit.agent.services.availability.test_ha import Store, edit, identity, service, store

__all__ = ["service", "store"]  # fixtures


async def explain(service: HaService, sid: str = "vm:100") -> pb.ExplainHaResourceResponse:
    return await service.ExplainHaResource(pb.ExplainHaResourceRequest(sid=sid), None)


async def test_status_and_explain_report_hung_start(store: Store) -> None:
    asked: list[str] = []

    async def hung_on(node: str) -> dict[Vmid, float]:
        asked.append(node)
        return {Vmid(100): time.time() - 300.2}

    service = HaService(cast(Any, store), identity, hung_on)
    shown = {one.sid: one for one in (await service.GetHaStatus(pb.GetHaStatusRequest(), None)).resources}
    assert asked == ["n1"], "one query per node, not per guest"
    assert shown["vm:100"].cause.startswith("the start has been pending in the hypervisor on n1 for 300 s")
    assert shown["vm:100"].start_hangs_seconds == pytest.approx(300.2, abs=5)
    assert "force n1 to power off" in shown["vm:100"].remedies[0]
    assert (shown["ct:101"].cause, shown["ct:101"].start_hangs_seconds) == ("running on n1", 0.0)
    found = (await explain(service)).resource
    assert found.cause.startswith("the start has been pending in the hypervisor on n1 for 300 s")
    assert len(found.remedies) == 1 and "force n1 to power off" in found.remedies[0]
    assert "hypervisor" not in (await explain(service, "ct:101")).resource.cause
    store.ages["n1"] = 60.0
    asked.clear()
    assert "hypervisor" not in (await explain(service)).resource.cause
    assert not (await service.GetHaStatus(pb.GetHaStatusRequest(), None)).resources[1].start_hangs_seconds
    assert not asked, "offline nodes are not queried"


async def test_explain_covers_placement_and_failover(service: HaService, store: Store) -> None:
    store.put("ha/rules.cfg", "node-affinity: home\n\tresources vm:100\n\tnodes n1,n3\n\tstrict 1\n")
    found = await explain(service)
    reported = "\n".join(found.placement)
    assert "may run on n1, n3 only (home)" in reported
    assert "n2" in reported
    assert found.if_lost[0].startswith("it starts on n3 about 20 s after n1 fails")
    assert found.fence_in_seconds < 0
    with pytest.raises(NotFound, match="not managed"):
        await explain(service, "vm:200")


async def test_explain_counts_down_for_unresponsive_node(service: HaService, store: Store) -> None:
    store.ages["n1"] = 15.0
    found = await explain(service)
    assert found.fence_in_seconds == pytest.approx(3.018, abs=0.01)
    assert found.if_lost[0].startswith("n1 is not responding: the guest starts on n")
    assert "in about 5 s" in found.if_lost[0]
    store.put("ha/rules.cfg", "start-order: late\n\tresources vm:100\n\tafter ct:101\n\tdelay 60\n")
    found = await explain(service)
    assert "in about 6" in found.if_lost[0] and "in about 6 s" not in found.if_lost[0], (
        "start-order delays are included"
    )
    assert found.if_lost[1] == "it waits there for ct:101 to start first"


async def test_unconfirmed_fence_has_no_countdown(service: HaService, store: Store) -> None:
    remedies = (Remedy.revive_node, Remedy.remove_node)
    edit(store, "vm:100", state=State.fence, cause="n1 is fenced, but it never confirmed", remedies=remedies)
    store.ages["n1"] = 60.0
    found = await explain(service)
    assert found.fence_in_seconds == -1.0
    assert found.resource.remedies[-1].endswith("kvorum cluster remove n1 --force"), "a node with guests needs --force"


async def test_ignored_resource_is_explained_as_unmanaged(service: HaService, store: Store) -> None:
    store.put("ha/resources.cfg", "vm: 200\n\tstate ignored\n\nvm: 100\n")
    assert "HA does not manage it" in (await explain(service, "vm:200")).placement[0]


async def test_an_explanation_names_what_blocks_a_recovery(service: HaService, store: Store) -> None:
    store.put("ha/rules.cfg", "node-affinity: home\n\tresources vm:100\n\tnodes n1\n\tstrict 1\n")
    found = await explain(service)
    assert "would not start elsewhere automatically" in found.if_lost[0]
    assert "home" in found.if_lost[0]
    assert any("relax a rule" in line for line in found.if_lost)
    store.connected = {"n1", "n2"}
    assert "no quorum" in (await explain(service)).if_lost[0]


async def test_explain_predicts_no_failover_when_stopped_or_disarmed(service: HaService, store: Store) -> None:
    edit(store, "vm:100", state=State.stopped, cause="stop requested")
    assert "it is stopped" in (await explain(service)).if_lost[0]
    with contextlib.suppress(KeyError):
        edit(store, "vm:100", state=State.started)
    status = msgspec.json.decode(store.entries[MANAGER_STATUS].content)
    now = int(time.time())
    status["disarm"] = {"mode": "freeze", "state": "disarmed", "since": now, "for_s": 60}
    store.put(MANAGER_STATUS, msgspec.json.encode(status))
    assert "HA is disarmed" in (await explain(service)).if_lost[0]
