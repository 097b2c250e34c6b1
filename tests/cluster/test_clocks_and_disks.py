"""Wrong clocks lose nothing and lock nobody out, and health names a bad clock or disk on every node."""

import json
import secrets
import time

import pytest

from lab.bootstrap import find_token
from lab.cluster import Lab

pytestmark = [pytest.mark.soak, pytest.mark.timeout(600)]

DAY_S = 86_400
API = "https://127.0.0.1:8006/api2/json"


def cli(node, *words, **more):
    return node.run(["kvorum", *words], **more).stdout


def eventually(check, what):
    end = time.monotonic() + 90
    while not check():
        assert time.monotonic() < end, f"timed out waiting for {what}"
        time.sleep(1)


def require_problem(nodes, id_, *, is_listed=True):
    for node in nodes:
        eventually(lambda n=node: (f'"{id_}"' in cli(n, "health", "-o", "json", is_checked=False)) == is_listed, id_)


def require_login(node, password):
    curl = ["curl", "--silent", "--insecure", "--fail"]
    form = f"username=ann@pve&password={password}"
    ticket = json.loads(node.run([*curl, "--data", "@-", f"{API}/access/ticket"], stdin=form).stdout)["data"]["ticket"]
    node.run([*curl, "--header", "@-", f"{API}/version"], stdin=f"Cookie: PVEAuthCookie={ticket}")


def survive_jumps(victim, nodes):
    for jump_s in (366 * DAY_S, -366 * DAY_S):
        cli(victim, "store", "put", "dated", stdin=f"before {jump_s}")
        versions = cli(victim, "store", "log", "dated", "-o", "json")
        victim.faults.shift_clock(jump_s)
        cli(victim, "store", "put", "other", stdin=str(jump_s))
        cli(victim, "user", "password", "ann@pve", "--password-file", "-", stdin=f"\ufeffhorse{jump_s}\r\n")
        require_problem(nodes, f"clock-offset/{victim.name}")
        assert "366 days" in cli(victim, "doctor", is_checked=False)
        victim.faults.shift_clock(0)
        assert cli(victim, "store", "log", "dated", "-o", "json") == versions
        assert abs(int(victim.run(["stat", "-c", "%Y", "/etc/kvorum/other"]).stdout) - time.time()) < 600
        for node in nodes:
            require_login(node, f"horse{jump_s}")
        require_problem(nodes, f"clock-offset/{victim.name}", is_listed=False)


def test_three_nodes():
    with Lab(f"clocks{secrets.token_hex(2)}") as lab:
        lab.up(3, images=False, faults=True)
        lab.start_gateways()
        n1, _, n3 = lab.nodes
        cli(n1, "user", "create", "ann@pve")
        leader = json.loads(cli(n1, "cluster", "status", "-o", "json"))["leader"].removeprefix("nodes/")
        survive_jumps(lab.node(leader), lab.nodes)

        n3.faults.hang_disk()
        cli(n1, "store", "put", "other", stdin="hung")
        require_problem(lab.nodes, "store-slow/n3")
        n3.faults.clear()
        n3.faults.fill_disk()
        cli(n1, "store", "put", "quiet", stdin="first")
        first = json.loads(cli(n1, "cluster", "status", "-o", "json"))["applied_index"]
        cli(n1, "store", "put", "quiet", stdin="second")
        for _ in range(48):
            n1.run(["sh", "-c", "head -c 1000000 /dev/urandom >/etc/kvorum/filling"])
        require_problem(lab.nodes, "store-full/n3")
        n3.faults.clear()
        require_problem(lab.nodes, "store-full/n3", is_listed=False)
        assert "first" in cli(n1, "store", "show", f"quiet@{first}")


def test_a_single_node_that_was_set_up_with_a_fast_clock():
    with Lab(f"clocks{secrets.token_hex(2)}") as lab:
        lab.up(3, join=False, images=False, faults=True)
        n1, n2, n3 = lab.nodes
        for node in lab.nodes:
            node.wait_ready(["clusterfs", "agent"])

        def join(node):
            cli(node, "cluster", "join", n1.address, "-", stdin=find_token(cli(n1, "cluster", "token")))

        n1.faults.shift_clock(3 * DAY_S)
        cli(n1, "cluster", "init", "fast", "--address", n1.address)
        cli(n1, "user", "create", "ann@pve")
        cli(n1, "user", "password", "ann@pve", "--password-file", "-", stdin="correct horse\n")
        n1.faults.shift_clock(0)
        require_problem([n1], "clock-offset/n1")
        join(n2)
        require_problem([n1, n2], "clock-offset/n1", is_listed=False)

        before = cli(n1, "cluster", "fingerprint")
        cli(n1, "certificate", "renew-ca")
        for node in (n1, n2):
            eventually(lambda n=node: cli(n, "cluster", "fingerprint") != before, "the renewed CA")
        time.sleep(3)
        join(n3)
        lab.start_gateways()
        for node in lab.nodes:
            require_login(node, "correct horse")
            cli(node, "node", "time", "n2")
