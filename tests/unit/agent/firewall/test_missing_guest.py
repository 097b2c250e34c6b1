"""Firewall settings for a guest ID that is not in use."""

import random
from types import SimpleNamespace
from unittest.mock import AsyncMock

import pytest

from agent.guests.create import create_guest, plan_create
from agent.guests.inventory import GuestKind
from agent.health.cluster_checks import FirewallCheck
from agent.services.networking.firewall import FirewallService
from kvorum.errors import NotFound
from kvorum.v1 import firewall_pb2 as pb

from support.guest_node import GuestNode

RULES = b"[RULES]\nIN ACCEPT\n"


def service_of(node):
    enforcer = SimpleNamespace(try_sync=AsyncMock(), conflicts=AsyncMock(return_value=[]), error="", unapplied=[])
    enforcer.compiled = SimpleNamespace(why_inactive=lambda _: "")
    return FirewallService(node.host, None, enforcer)


@pytest.mark.parametrize(("content", "count"), [(RULES, 1), (b"[RULES]\n\n", 0)])
async def test_rules_are_accepted_and_never_inherited_silently(tmp_path, content, count):
    node = GuestNode(tmp_path)
    service, check = service_of(node), FirewallCheck(node.host)
    done = await service.UpdateFirewall(pb.UpdateFirewallRequest(name="guests/101", content=content), None)
    assert "there is no guest 101" in done.warnings[0]
    assert (await service.GetFirewall(pb.GetFirewallRequest(name="guests/101"), None)).content == content
    status = await service.GetFirewallStatus(pb.GetFirewallStatusRequest(name="guests/101"), None)
    assert not status.active and status.problems == done.warnings[:1]
    assert [one.kind for one in (await check.run([])).findings] == ["firewall-without-guest"] * count
    await node.run(create_guest, plan_create(101, GuestKind.vm, {}, rng=random.Random(0)))
    assert sum("firewall/101.fw" in line for line in node.handle.lines) == count
    assert not (await check.run([])).findings


async def test_a_rollback_cannot_bring_rules_back_after_the_creation(tmp_path):
    request = pb.UpdateFirewallRequest(name="guests/101", content=RULES, rollback_seconds=60)
    with pytest.raises(NotFound):
        await service_of(GuestNode(tmp_path)).UpdateFirewall(request, None)
