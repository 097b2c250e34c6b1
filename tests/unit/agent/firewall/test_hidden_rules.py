"""Rules that an earlier rule hides."""

import itertools
import random

import pytest

from agent.firewall.compiler import resolve_files
from agent.firewall.hidden_rules import hidden_rules
from agent.firewall.rules import Packet, Rule, decide
from kvorum.firewall.scope import CLUSTER
from kvorum.firewall.values import parse_addresses

NAMES = "[ALIASES]\noffice 192.0.2.0/24\n[IPSET empty]\n[group web]\nIN Web(ACCEPT)\nIN HTTPS(DROP)\n"


def resolve(*rules):
    return resolve_files({CLUSTER: "\n".join([NAMES, "[RULES]", *rules, ""]).encode()})[CLUSTER]


@pytest.mark.parametrize(
    ("first", "second", "is_hidden"),
    [
        ("IN DROP", "IN SSH(ACCEPT)", True),
        ("IN SSH(ACCEPT)", "IN DROP", False),
        ("|IN DROP", "IN SSH(ACCEPT)", False),
        ("IN DROP", "|IN SSH(ACCEPT)", False),
        ("OUT DROP", "IN SSH(ACCEPT)", False),
        ("IN DROP -p tcp -dport 1:1024", "IN SSH(ACCEPT)", True),
        ("IN DROP -p tcp", "IN DNS(ACCEPT)", False),
        ("IN DROP -source office", "IN ACCEPT -source 192.0.2.7", True),
        ("IN DROP -source office", "IN ACCEPT -source 192.0.2.7,198.51.100.1", False),
        ("IN DROP -source 0.0.0.0/0", "IN ACCEPT", False),
        ("IN DROP -source office", "IN ACCEPT -source +empty", False),
        ("IN DROP -i vmbr0", "IN ACCEPT", False),
        ("GROUP web", "IN HTTP(DROP)", True),
        ("IN DROP", "GROUP web", True),
    ],
)
def test_pairs(first, second, is_hidden):
    assert hidden_rules(resolve(first, second)) == {("group web", 1): 0} | ({("rules", 1): 0} if is_hidden else {})


def test_a_hidden_rule_decides_no_packet():
    sources, ports = ["192.0.2.1", "192.0.2.0/24", "198.51.100.1"], ["22", "80", "22,80", "1:100"]
    addresses = [parse_addresses(one)[0][0] for one in ("192.0.2.1", "192.0.2.2", "198.51.100.1", "203.0.113.1")]
    packets = [Packet(p, a, a, 1, port) for p, a, port in itertools.product((1, 6, 17), addresses, (22, 23, 80, 443))]
    rng, count = random.Random(1), 0
    for _ in range(50):
        lines = [
            f"IN DROP{rng.choice(['', *(f' -source {one}' for one in sources)])}"
            + rng.choice(["", " -p udp", *(f" -p tcp -dport {one}" for one in ports)])
            for _ in range(6)
        ]
        file = resolve(*lines)
        chain = [*(rule for _, rule in file.rules), Rule("ACCEPT", "policy")]
        hidden = {chain[position].origin for section, position in hidden_rules(file) if section == "rules"}
        assert not hidden & {decide(chain, packet).origin for packet in packets}, lines
        count += len(hidden)
    assert count > 50
