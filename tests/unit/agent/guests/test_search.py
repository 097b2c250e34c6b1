"""Searching guests by the addresses and notes in their configs."""

import pytest
from hypothesis import given
from hypothesis import strategies as st

from agent.guests.inventory import GuestFile, GuestKind
from agent.guests.search import match, parse_query, search_entry, usable_addresses
from kvorum.errors import InvalidInput

VM = """#Billing database, ask J%C3%BCrgen
name: db1
tags: prod;sql
cipassword: hunter2
ipconfig0: ip=10.0.0.5/24,gw=10.0.0.1,ip6=2001:DB8:0::5/64
ipconfig1: ip=dhcp,ip6=auto
net0: virtio=BC:24:11:00:00:0A,bridge=vmbr0

[old]
ipconfig0: ip=10.9.9.9/24
"""
CT = "hostname: dns\nnet0: name=eth0,bridge=vmbr0,hwaddr=BC:24:11:00:00:0B,ip=10.0.0.53/24,type=veth\n"


def find(text, query, more_ips=()):
    return match(search_entry(GuestFile(100, GuestKind.vm, "n1", text, 1, 1)), parse_query(query), more_ips)


@pytest.mark.parametrize(
    ("config", "query", "field", "text"),
    [
        (VM, "10.0.0.5", "ip", "10.0.0.5"),
        (VM, " 10.0.0.5/24 ", "ip", "10.0.0.5"),
        (VM, "2001:0db8:0:0::5", "ip", "2001:db8::5"),
        (VM, "bc:24:11:00:00:0a", "mac", "BC:24:11:00:00:0A"),
        (VM, "BC-24-11-00-00-0A", "mac", "BC:24:11:00:00:0A"),
        (VM, "bc24.1100.000a", "mac", "BC:24:11:00:00:0A"),
        (VM, "prod JÜRGEN", "notes", "Billing database, ask Jürgen"),
        (VM, "db1", "name", "100 db1 prod sql"),
        (CT, "00:0b", "mac", "BC:24:11:00:00:0B"),
        (CT, "dns 10.0.0", "ip", "10.0.0.53"),
    ],
)
def test_a_match_names_the_value(config, query, field, text):
    assert find(config, query)[1:] == (field, text)


@pytest.mark.parametrize("query", ["hunter2", "10.0.0.1", "10.9.9.9", "dhcp", "billing dns"])
def test_secrets_gateways_and_snapshots_do_not_match(query):
    assert find(VM, query) is None


def test_a_whole_address_ranks_before_a_longer_one():
    assert [find(config, "10.0.0.5").is_partial for config in (VM, CT)] == [False, True]
    assert find(VM, "10.1.1.7", ["10.1.1.7"]).field == "ip"


def test_long_notes_give_an_excerpt():
    text = find(f"#{'a ' * 3000}needle {'b ' * 100}\n", "needle").text
    assert "needle" in text and len(text) < 90 and text[0] == text[-1] == "…"


def test_only_reachable_addresses_are_kept():
    reported = ["::1", "fe80::1%6", "2001:db8::1/64", "127.0.0.1/8", "169.254.1.1", "10.0.0.2", "10.0.0.2/24", "<b>"]
    assert usable_addresses(reported) == ("10.0.0.2", "2001:db8::1")


@pytest.mark.parametrize("query", ["", " ", "x" * 201])
def test_empty_and_long_queries_are_refused(query):
    with pytest.raises(InvalidInput):
        parse_query(query)


@given(st.text(max_size=60), st.text("abc", min_size=1, max_size=5))
def test_a_word_of_the_notes_is_found_whatever_else_the_config_has(rest, word):
    assert find(f"#{word}\n{rest}", word) is not None
