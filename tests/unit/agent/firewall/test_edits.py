"""Entry-level edits of firewall files, through the service."""

import asyncio
from types import SimpleNamespace
from unittest.mock import AsyncMock

import pytest

from agent.access.audit_log import request_fields
from agent.firewall.files import check_sdn_change
from agent.services.networking.firewall import FirewallService
from kvorum.config import sdn
from kvorum.errors import AlreadyExists, InvalidInput, NotFound, Refused, StaleVersion
from kvorum.v1 import firewall_pb2 as pb

from support.guest_fakes import FakeStore, fake_host

PATH = "firewall/cluster.fw"
SSH = "IN  SSH(ACCEPT) -source +office\n"
TEXT = f"[RULES]\n# keep\n{SSH}IN DROP\n[IPSET office] # first floor\n192.0.2.0/24\n"
WEB = {"type": "in", "action": "ACCEPT", "macro": "Web", "enable": "1"}


class Firewall:
    def __init__(self, text=TEXT):
        self.store, self.reasons = FakeStore({PATH: text} if text else {}), []
        write = self.store.write

        async def recording(*arguments, reason="", **options):
            await asyncio.sleep(0)
            entry = await write(*arguments, reason=reason, **options)
            self.reasons.append(reason)
            return entry

        self.store.write = recording
        enforcer = AsyncMock(error="", conflicts=AsyncMock(return_value=[]))
        self.service = FirewallService(fake_host(self.store), SimpleNamespace(node="n1"), enforcer)

    async def call(self, verb, **fields):
        method = f"{verb}FirewallEntry" if verb else "UpdateFirewall"
        await getattr(self.service, method)(getattr(pb, f"{method}Request")(name="cluster", **fields), None)
        return (await self.store.get(PATH)).content.decode()


@pytest.mark.parametrize(
    ("verb", "fields", "old", "new", "reason"),
    [
        ("Create", {"fields": WEB}, "DROP\n", "DROP\nIN Web(ACCEPT)\n", "add to [rules]: IN Web(ACCEPT)"),
        ("Update", {"key": "1", "fields": {"enable": "no"}}, "IN DROP", "|IN DROP", "IN DROP -> |IN DROP"),
        ("Update", {"key": "1", "position": 0}, f"{SSH}IN DROP\n", f"IN DROP\n{SSH}", "from 1 to 0: IN DROP"),
        ("Delete", {"key": "1"}, "IN DROP\n", "", "remove from [rules]: IN DROP"),
        ("Update", {"section": "ipset", "key": "Office", "fields": {"comment": ""}}, " # first floor", "", "ipset Office"),
        ("Update", {"section": "options", "fields": {"enable": "on"}}, "/24\n", "/24\n\n[OPTIONS]\nenable: 1\n", "set enable=on"),
    ],
)  # fmt: skip
async def test_an_edit_changes_one_line_and_the_history_names_it(verb, fields, old, new, reason):
    firewall = Firewall()
    assert await firewall.call(verb, **{"section": "rules"} | fields) == TEXT.replace(old, new)
    assert reason in firewall.reasons[-1]


def test_the_audit_log_names_the_rule():
    recorded = request_fields(pb.CreateFirewallEntryRequest(name="cluster", section="rules", fields=WEB))
    assert (recorded["fields.macro"], recorded["fields.action"]) == ("Web", "ACCEPT")


@pytest.mark.parametrize(
    ("verb", "fields", "error"),
    [
        ("Create", {"fields": WEB | {"dprot": "22"}}, InvalidInput),
        ("Create", {"fields": WEB | {"source": "+nowhere", "enable": "0"}}, InvalidInput),
        ("Create", {"fields": WEB | {"comment": "x" * 1025}}, InvalidInput),
        ("Create", {"fields": WEB, "expected_version": 0}, StaleVersion),
        ("Create", {"section": "options", "fields": {"name": "enable"}}, InvalidInput),
        ("Create", {"section": "group web", "fields": WEB}, NotFound),
        ("Create", {"section": "ipset", "fields": {"name": "office"}}, AlreadyExists),
        ("Create", {"section": "ipset"}, InvalidInput),
        ("Update", {"section": "group", "key": "web"}, NotFound),
        ("Delete", {"key": "2"}, NotFound),
        ("Delete", {"section": "ipset", "key": "office"}, Refused),
        ("Delete", {"section": "ipset", "key": "office", "force": True}, InvalidInput),
    ],
)
async def test_an_invalid_edit_writes_nothing(verb, fields, error):
    firewall = Firewall()
    with pytest.raises(error):
        await firewall.call(verb, **{"section": "rules"} | fields)
    assert firewall.reasons == []


async def test_a_vnet_that_a_rule_uses_cannot_be_removed():
    firewall = Firewall()
    await firewall.store.write(sdn.RUNNING, b'{"lan/red": {"type": "vnet", "zone": "lan"}}')
    await firewall.call("Create", section="rules", fields=WEB | {"source": "+sdn/red-all"})
    with pytest.raises(Refused, match=r"cluster\.fw:5: IP set 'red-all' does not exist"):
        await check_sdn_change(firewall.store, {})


async def test_parallel_edits_are_all_kept():
    firewall = Firewall("")
    addresses = [f"192.0.2.{host}" for host in range(20)]
    calls = (firewall.call("Create", section="ipset a", fields={"cidr": one}, parents=True) for one in addresses)
    assert (await asyncio.gather(*calls))[-1].split() == ["[IPSET", "a]", *addresses]


async def test_a_stored_long_comment_stays_but_a_new_one_is_refused():
    text = f"[RULES]\nIN DROP # {'x' * 5000}\n"
    firewall = Firewall(text)
    assert await firewall.call("Update", section="rules", key="0", fields={"type": "out"}) == text.replace("IN", "OUT")
    with pytest.raises(InvalidInput, match="1024 characters"):
        version = (await firewall.store.get(PATH)).version
        await firewall.call("", content=text.replace("x", "y").encode(), expected_version=version)
