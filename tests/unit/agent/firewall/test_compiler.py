"""Firewall files: parsing, edits, errors, and agreement with the kernel."""

import json
import subprocess
import sys
from pathlib import Path

import pytest
from hypothesis import assume, given
from hypothesis import strategies as st

from agent.doctor.config_files import check_store
from agent.firewall.compiler import Compiler, Inputs, check_files
from agent.firewall.files import check_change, check_import
from agent.firewall.nftables import transaction
from agent.firewall.other_firewalls import blocked_bridges
from agent.firewall.policy import filtered_nics
from agent.firewall.rules import Packet, contains
from kvorum.errors import InvalidInput
from kvorum.firewall.document import FirewallFile
from kvorum.firewall.macros import MACROS
from kvorum.firewall.scope import CLUSTER, Scope
from kvorum.firewall.values import most_specific, parse_addresses, parse_icmp_message, parse_ports, parse_protocol

from support.guest_fakes import FakeStore

GUEST, NODE = Scope("guest", "100"), Scope("node", "n1")
DATACENTER = b"""[OPTIONS]
enable: 1
[ALIASES]
printer 192.0.2.9
[IPSET office] # first floor
192.0.2.0/24
!printer
[group web]
IN Web(ACCEPT)
"""
RULES = b"[OPTIONS]\nenable: 1\n\n[RULES]\nIN SSH(ACCEPT) -source +dc/office # B\xfcro\n|IN ACCEPT\nGROUP web\n"


def verdict(files, source, port, scope=GUEST, compiler=None):
    nics = {"100": filtered_nics("100", {0: "virtio=BC:24:11:00:00:01,firewall=1"}, is_container=False)}
    inputs = Inputs(
        "n1", {CLUSTER: DATACENTER} | files, nics, parse_addresses("10.0.0.2"), parse_addresses("10.0.0.0/24")
    )
    rule = (
        (compiler or Compiler())
        .compile(inputs)
        .explain(scope, "in", Packet(6, parse_addresses(source)[0][0], 1, 50_000, port))
    )
    return f"{rule.action} {rule.origin}"


def test_explain_agrees_with_the_kernel_on_generated_packets():
    command = ["unshare", "--net", sys.executable, Path(__file__).with_name("packet_probe.py")]
    seen = json.loads(subprocess.check_output(command, timeout=120))
    assert sum(count for _, _, count in seen) == 3000
    assert len({path for path, decision, _ in seen if decision.endswith("ACCEPT")}) == 8, "every path"
    assert len({decision for _, decision, _ in seen if not decision.endswith("ACCEPT")}) == 12, (
        "every filter and action"
    )


def test_a_verdict_names_its_file_and_line():
    assert verdict({GUEST: RULES}, "192.0.2.1", 22) == "ACCEPT firewall/100.fw:5"
    assert verdict({GUEST: RULES}, "192.0.2.9", 22) == "DROP default of policy_in in firewall/100.fw"
    assert verdict({GUEST: RULES}, "192.0.2.9", 443) == "ACCEPT firewall/cluster.fw:9"


def test_management_is_open_to_the_local_network_and_no_rule_blocks_the_cluster():
    assert verdict({}, "10.0.0.77", 8006, NODE) == "ACCEPT built-in: management access"
    assert verdict({}, "10.0.1.77", 8006, NODE).startswith("DROP")
    for port in (5405, 8005, 60_050):
        assert verdict({NODE: b"[RULES]\nIN DROP\n"}, "10.0.0.2", port, NODE) == "ACCEPT built-in: cluster traffic"


@pytest.mark.parametrize(
    "broken",
    [
        {GUEST: RULES.replace(b"RULES", b"RULS")},
        {CLUSTER: b"oops"},
        {CLUSTER: DATACENTER.replace(b"!printer", b"!pinter")},
        {CLUSTER: DATACENTER.replace(b"192.0.2.9", b"192.0.2.999")},
    ],
)
def test_a_damaged_file_keeps_its_last_readable_version_or_else_blocks(broken):
    compiler = Compiler()
    before = verdict({GUEST: RULES}, "192.0.2.1", 22, compiler=compiler)
    assert verdict({GUEST: RULES} | broken, "192.0.2.1", 22, compiler=Compiler(compiler.last_valid)) == before
    if broken != {CLUSTER: b"oops"}:
        assert verdict({GUEST: RULES} | broken, "192.0.2.1", 22).startswith("DROP error in firewall/")


@pytest.mark.parametrize(
    ("lines", "port_22", "port_80"),
    [
        ("IN ACCEPT -dport 22\nIN HTTP(ACCEPT)\nIN DROP", "DROP", "ACCEPT"),
        ("IN DROP -dport 22", "DROP", "ACCEPT"),
        ("IN SSH(REJECT) -source +nowhere", "REJECT", "ACCEPT"),
        ("IN SSH(DORP)", "DROP", "ACCEPT"),
        ("INN SSH(DROP)", "DROP", "ACCEPT"),
        ("IN SHH(DROP)", "DROP", "DROP"),
        ("IN SHH(DROP) -source 198.51.100.1", "ACCEPT", "ACCEPT"),
        ("IN DROP -p tcp -dport 22 80", "DROP", "DROP"),
        ("IN DROP -p udp -dprot 22", "ACCEPT", "ACCEPT"),
        ("IN DROP -p ip", "DROP", "DROP"),
        ("GROUP nowhere", "DROP", "DROP"),
        ("|IN SHH(DROP)\n|nonsense", "ACCEPT", "ACCEPT"),
        ("[OPTIONS]\npolicy_in: DORP", "DROP", "DROP"),
        ("[OPTIONS]\npolcy_in: REJECT", "DROP", "DROP"),
        ("[OPTIONS]\nIN SSH(DROP) -source ::1", "DROP", "DROP"),
        ("[OPTIONS]\nfuture: 1\nips: 1\nlog_level_in:", "ACCEPT", "ACCEPT"),
        ("IN SHH(DROP)\n[IPSTE x]\n[OPTIONS]\nenable: 0", "ACCEPT", "ACCEPT"),
    ],
)
def test_an_error_allows_no_traffic_and_blocks_no_more_than_it_must(lines, port_22, port_80):
    compiler, text = Compiler(), f"[OPTIONS]\nenable: 1\npolicy_in: ACCEPT\n[RULES]\n{lines}\n"
    found = [verdict({GUEST: text.encode()}, "192.0.2.1", port, compiler=compiler).split()[0] for port in (22, 80)]
    assert found == [port_22, port_80]


@pytest.mark.parametrize("text", [b"[OPTIONS]\nenabel: 1\n", b"[OPTIONS]\nenable=1\n", b"[OPTION]\nenable: 1\n"])
def test_a_typo_does_not_turn_a_firewall_off(text):
    assert verdict({GUEST: text}, "192.0.2.1", 22).startswith("DROP")


@given(st.data())
def test_a_typo_in_a_blocking_rule_never_opens_what_it_blocked(data):
    line = "IN REJECT -source +office -p tcp -dport ssh"
    # Within a word, because a comment sign, "|" or a lost dash makes another valid line.
    offset = data.draw(st.sampled_from([index for index, letter in enumerate(line) if letter.isalpha()]))
    typo = line[:offset] + data.draw(st.sampled_from(["", "q", " ", "é", "(", "--"])) + line[offset + 1 :]
    text = f"[OPTIONS]\nenable: 1\npolicy_in: ACCEPT\n[RULES]\n{typo}\n".encode()
    assume(check_files({CLUSTER: DATACENTER, GUEST: text}))
    assert not verdict({GUEST: text}, "192.0.2.1", 22).startswith("ACCEPT")


def test_an_invalid_rule_is_listed_and_can_be_corrected_or_deleted():
    file = FirewallFile(GUEST, b"[RULES]\nIN SHH(DROP) -source ::1\nIN ACCEPT -dprot 22\n")
    assert [entry.error.entry for entry in file.entries("rules")] == ["macro", "rule option"]
    file.update("rules", "0", {"macro": "SSH"})
    with pytest.raises(InvalidInput, match="-dprot 22"):
        file.update("rules", "1", {"comment": "would accept everything"})
    file.remove("rules", "1")
    assert file.to_bytes() == b"[RULES]\nIN SSH(DROP) -source ::1\n"


def test_an_edit_of_a_damaged_file_must_correct_it_or_turn_it_off():
    old = b"[IPSET a]\n1.2.3\n1.2.4\n"
    off, compiler = old + b"[OPTIONS]\nenable: 0\n", Compiler({CLUSTER.path: (DATACENTER, b"")})
    assert check_change({CLUSTER: old}, CLUSTER, off, is_edit=True)
    assert not compiler.compile(Inputs("n1", {CLUSTER: off})).objects
    assert len(check_change({CLUSTER: old}, CLUSTER, b"[IPSET a]\n1.2.3\n", is_edit=True)) == 1
    with pytest.raises(InvalidInput, match=r"cluster\.fw:2"):
        check_change({CLUSTER: old}, CLUSTER, old + b"[RULES]\nIN DROP\n", is_edit=True)


@given(st.lists(st.tuples(st.integers(0, 15), st.integers(28, 32), st.booleans()), max_size=8))
def test_the_smallest_entry_of_a_set_decides(entries):
    parsed = [(parse_addresses(f"0.0.0.{host}/{length}"), length, is_out) for host, length, is_out in entries]
    result = most_specific((ranges, is_out) for ranges, _, is_out in parsed)
    for address in range(17):
        _, is_out = max([(0, True), *(one[1:] for one in parsed if contains(one[0], address))])
        assert contains(result, address) != is_out


def test_names_come_from_the_lists_of_the_system():
    assert parse_ports("ftp-data,x11:x11-7,http-alt,80-81") == ((20, 20), (80, 81), (6000, 6007), (8080, 8080))
    assert (parse_protocol("eigrp"), parse_protocol("ISIS")) == (88, 124)
    assert parse_icmp_message("fragmentation-needed", 1) == (3, 4)
    assert parse_icmp_message("communication-prohibited", 58) == (1, 1)


def test_an_import_is_checked_with_its_sdn_objects():
    files = {"firewall/100.fw": b"[RULES]\nIN SSH(DROP) -p tcp -source +sdn/Red-all\nIN DROP -dest +guest-ipam-100\n"}
    assert check_import(files | {"notes.txt": b"["}, {"lan/Red": {}}) == []
    assert [problem.line for problem in check_import(files, {})] == [2]


@pytest.mark.parametrize(
    ("rules", "blocked"),
    [
        ("\tchain f {\n\t\ttype filter hook forward priority 0; policy accept;\n\t\tjump x\n\t}\n", []),
        (
            "\tchain f {\n\t\ttype filter hook forward priority 0; policy accept;\n\t\treject with x\n\t}\n",
            ["a0", "b0"],
        ),
        ('hook forward priority 0; policy drop;\niifname != "a0" accept\niifname { "b*", "c" } accept\n', ["a0"]),
        (":FORWARD DROP [0:0]\n-A INPUT -i a0 -j ACCEPT\n-A FORWARD -i b0 -p tcp --dport 1 -j ACCEPT\n", ["a0", "b0"]),
        (":FORWARD DROP [0:0]\n-A FORWARD ! -i b0 -j ACCEPT\n-A ufw-user-forward -i a+ -o a+ -j ACCEPT\n", ["b0"]),
    ],
)
def test_another_firewall_that_drops_guest_traffic_is_recognised(rules, blocked):
    assert blocked_bridges(rules, ["a0", "b0"]) == blocked


@pytest.mark.parametrize(
    ("line", "cause"),
    [
        ("IN ACEPT", "did you mean 'ACCEPT'?"),
        ("IN ACCEPT -dport 22", "ports need a protocol"),
        ("IN ACCEPT -source +nowhere", "IP set 'nowhere' does not exist"),
        ("IN ACCEPT -source 10.0.0.256", "invalid address"),
        ('IN ACCEPT -i net0";flush', "invalid interface"),
        ("GROUP web -source printer", "a group rule cannot have source"),
        ("[group mine]", "invalid section"),
    ],
)
def test_an_error_is_located(line, cause):
    (problem,) = check_files({CLUSTER: DATACENTER, GUEST: f"[RULES]\n{line}\n".encode()})
    assert str(problem).startswith("firewall/100.fw:2: ") and cause in problem.cause


def test_every_macro_resolves():
    assert check_files({CLUSTER: "\n".join(["[RULES]", *(f"IN {name}(DROP)" for name in MACROS)]).encode()}) == []


def test_a_name_in_use_cannot_be_deleted():
    with pytest.raises(InvalidInput, match=r"100\.fw:5: IP set 'office' does not exist"):
        check_change({CLUSTER: DATACENTER, GUEST: RULES}, CLUSTER, DATACENTER.replace(b"office", b"other"))


@pytest.mark.parametrize("field", [{"comment": "x\nIN ACCEPT"}, {"source": "::1 -p tcp"}, {"source": "::1#"}])
def test_a_value_cannot_add_rules_or_options(field):
    with pytest.raises(InvalidInput):
        FirewallFile(GUEST).add("rules", {"type": "in", "action": "DROP"} | field)


@given(st.integers(0, len(DATACENTER) - 1), st.binary(max_size=6))
def test_an_edit_keeps_every_other_byte_of_a_damaged_file(offset, noise):
    content = RULES + DATACENTER[:offset] + noise + DATACENTER[offset:]
    assert all(problem.line for problem in check_files({CLUSTER: content}))
    file = FirewallFile(CLUSTER, content)
    file.add("rules", {"type": "out", "action": "deny", "enable": "1"}, 0)
    assert file.to_bytes() == content.replace(b"[RULES]\n", b"[RULES]\nOUT DROP\n", 1)


def test_the_kernel_accepts_every_kind_of_valid_rule():
    """One guest's rule that nft refuses would block the updates of all guests."""
    services = [f"{name}(REJECT)" for name in MACROS] + [
        f"DROP -p {number}" for number in (0, 4, 41, 43, 44, 51, 60, 255)
    ]
    services += [f"DROP -p {name} -sport 0:65535 -dport 0,65535" for name in ("tcp", "sctp", "dccp", "udplite")]
    services += ["DROP -p icmp -icmp-type host-unreachable", "DROP -p icmpv6 -dport no-route"]
    sources = ["0.0.0.0/0,::/0", "::ffff:192.0.2.1,::,255.255.255.255", "fe80::1%eth0", "1::-a::,dead::beef", "+empty"]
    rules = "".join(f"IN {service} -source {source} -log emerg\n" for service in services for source in sources)
    content = f"[OPTIONS]\nenable: 1\n[IPSET empty]\n[IPSET ipfilter-net0]\n::/0\n0.0.0.0/0\n[RULES]\n{rules}".encode()
    nics = {"100": filtered_nics("100", {0: "virtio=00:00:00:00:00:00,firewall=1"}, is_container=False)}
    compiled = Compiler().compile(Inputs("n1", {CLUSTER: content, GUEST: content}, nics))
    assert compiled.problems == []
    subprocess.run(
        ["unshare", "--net", "nft", "-f", "-"], input=transaction(None, compiled.objects), text=True, check=True
    )


@pytest.mark.parametrize("typo", ["IN DROP -source 10.0.0.666", "GROUP typo", "IN REJECT -p tcp -dport 8o", "INN DROP"])
def test_a_mistyped_node_rule_leaves_the_cluster_and_the_management_ports_reachable(typo):
    files = {NODE: f"[RULES]\n{typo}\nIN SSH(DROP) -source 10.0.0.7\nIN ACCEPT\n".encode()}

    def actions(source):
        return [verdict(files, source, port, NODE).startswith("ACCEPT") for port in (5405, 60_000, 8005, 22, 8006, 80)]

    assert actions("10.0.0.2") == actions("10.0.0.9") == [True, True, True, True, True, False]
    assert actions("10.0.0.7") == [True, True, True, False, True, False]
    assert actions("192.0.2.1") == [True, True, False, False, False, False]


async def test_config_check_finds_a_name_that_the_cluster_file_lacks():
    store = FakeStore()
    await store.write(CLUSTER.path, DATACENTER)
    await store.write(NODE.path, b"[RULES]\nIN DROP -source +office\nIN DROP -source +ofice\nIN ACEPT\n")
    for path in ("", NODE.path):
        assert [one.line for one in (await check_store(store, path))[NODE.path]] == [3, 4]


def test_a_huge_connection_limit_is_accepted_without_a_huge_hash_table():
    node = Scope("node", "n1")
    files = {CLUSTER: b"[OPTIONS]\nenable: 1\n", node: b"[OPTIONS]\nnf_conntrack_max: 999999999\n"}
    sysctls = Compiler().compile(Inputs("n1", files)).sysctls
    assert sysctls == {"nf_conntrack_max": "999999999", "nf_conntrack_buckets": str(1 << 26)}
