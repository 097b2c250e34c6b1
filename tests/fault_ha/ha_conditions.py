"""Bad disks, wrong clocks and old data, which must stop no guest; and a node that dies during each of them."""

import json
import secrets
import shutil
import subprocess
import time
from enum import StrEnum
from itertools import cycle

from ha_cluster import wait_for
from ha_guests import SIDS

from ha.lease_state import LIVE
from ha.leases import NORMAL, PATIENT
from kvorum.errors import Timeout

YEAR_S = 366 * 86_400
# More than the log's reserve.
FILLING_WRITES = 48


class Condition(StrEnum):
    slow_disks = "slow disks"
    slower_disks = "slower disks, patient"
    hung_disk = "hung disk"
    hung_leader = "hung disk of the leader"
    full_disk = "full disk"
    full_leader = "full disk of the leader"
    wrong_clock = "wrong clock"
    old_data = "old data"
    death_on_slow_disks = "node dies, slow disks"
    death_with_hung_disk = "node dies, another's disk hung"
    death_with_full_disk = "node dies, another's disk full"
    death_with_wrong_clock = "node dies, wrong clock"
    death_with_old_data = "node dies, another has old data"


class Conditions:
    """Runs one condition at a time. `share` shortens the ten minutes of slow disks and the two of a stalled one."""

    def __init__(self, cluster, share):
        self._cluster = cluster
        self._lab = cluster.lab
        self._share = share

    def run(self, condition):
        """Return what was measured. Raises AssertionError or KvorumError for a wrong result."""
        profile = PATIENT if condition is Condition.slower_disks else NORMAL
        self._lab.nodes[0].run(["kvorum", "ha", "profile", profile.name])
        self._cluster.use_slots(is_wanted=False)
        self._cluster.wait_well(profile=profile.name)
        try:
            return getattr(self, f"_{condition.name}")()
        finally:
            for node in self._lab.nodes:
                node.faults.clear()
                if not node.is_on:
                    self._start(node)
            self._cluster.wait_well()

    # No guest may stop.

    def _slow_disks(self, sync_s=2.0):
        term = self._term()
        for node in self._lab.nodes:
            node.faults.delay_syncs(sync_s)
        took = self._endure(600, self._lab.nodes)
        assert min(took) > sync_s, "the disks were not slow"
        self._require_problem(self._lab.nodes[0], "store-slow")
        elections = self._term() - term
        assert elections <= 1, f"{elections} elections"
        return f"{elections} elections; {len(took)} writes, the slowest in {max(took):.1f} s"

    def _slower_disks(self):
        return self._slow_disks(6.0)

    def _hung_disk(self, *, is_leader=False, is_full=False):
        victim = self._home(is_leader=is_leader)
        others = [node for node in self._lab.nodes if node.name != victim.name]
        if is_full:
            victim.faults.fill_disk()
            for _ in range(FILLING_WRITES):
                others[0].run(["sh", "-c", "head -c 1000000 /dev/urandom >/etc/kvorum/filling"])
            others[0].run(["rm", "/etc/kvorum/filling"])
        else:
            victim.faults.hang_disk()
        took = self._endure(120, self._lab.nodes)
        self._require_problem(others[0], "store-full" if is_full else "store-slow")
        wait_for(lambda: self._cluster.manager().name != victim.name, "another leader")
        return f"{len(took)} writes through all nodes, the slowest in {max(took):.1f} s"

    def _hung_leader(self):
        return self._hung_disk(is_leader=True)

    def _full_disk(self):
        return self._hung_disk(is_full=True)

    def _full_leader(self):
        return self._hung_disk(is_leader=True, is_full=True)

    def _wrong_clock(self):
        victim = self._cluster.manager()
        user = f"u{secrets.token_hex(3)}@pve"
        for text in ("first", "second", "third"):
            victim.run(["kvorum", "store", "put", "dated"], stdin=text)
        versions = self._cli(victim, "store", "log", "dated")
        victim.run(["kvorum", "user", "create", user])
        victim.faults.shift_clock(YEAR_S)
        assert int(victim.run(["date", "+%s"]).stdout) > time.time() + YEAR_S - 60, "the clock did not jump"
        self._endure(30 / self._share, self._lab.nodes)
        victim.run(["kvorum", "user", "password", user, "--password-file", "-"], stdin="correct horse")
        self._require_problem(next(node for node in self._lab.nodes if node.name != victim.name), "clock-offset")
        victim.faults.shift_clock(0)
        self._endure(15 / self._share, self._lab.nodes)
        assert self._cli(victim, "store", "log", "dated") == versions, "the history has changed"
        self._lab.start_gateways()
        for node in self._lab.nodes:
            self._require_login(node, user, "correct horse")
        return "the history is whole, and a password that was set meanwhile works on every node"

    def _old_data(self):
        victim, began = self._put_back_old_data()
        wait_for(lambda: self._read(victim, "since") == "the copy", f"{victim.name} to catch up")
        took_s = time.monotonic() - began
        self._require_problem(self._cluster.manager(), "store-lost-entries")
        # The cluster now depends on the repaired replica.
        self._cluster.wait_well()
        spared = (victim.name, self._cluster.home().name)
        third = next(node for node in self._lab.nodes if node.name not in spared)
        third.kill()
        self._endure(20 / self._share, [self._cluster.home(), victim])
        return f"caught up {took_s:.1f} s after power-on"

    # The guests' node dies. They must come back once, at the latest when the other fault has ended.

    def _death_on_slow_disks(self):
        victim = self._home(is_leader=False)
        for node in self._lab.nodes:
            node.faults.delay_syncs(2.0)
        time.sleep(10)
        return self._fail_over(victim, ends_after_s=None)

    def _death_with_hung_disk(self):
        victim = self._home(is_leader=False)
        self._cluster.manager().faults.hang_disk()
        time.sleep(5)
        return self._fail_over(victim, ends_after_s=30)

    def _death_with_full_disk(self):
        victim = self._home(is_leader=False)
        self._cluster.manager().faults.fill_disk()
        return self._fail_over(victim, ends_after_s=30)

    def _death_with_wrong_clock(self):
        victim = self._home(is_leader=False)
        self._cluster.manager().faults.shift_clock(YEAR_S)
        return self._fail_over(victim, ends_after_s=None)

    def _death_with_old_data(self):
        self._put_back_old_data()
        return self._fail_over(self._cluster.home(), ends_after_s=None)

    def _fail_over(self, victim, *, ends_after_s):
        began = time.monotonic()
        victim.kill()

        def have_moved():
            if ends_after_s and time.monotonic() > began + ends_after_s:
                for node in self._lab.nodes:
                    node.faults.clear()
            return all(self._cluster.watch.where(sid) - {victim.name} for sid in SIDS)

        wait_for(have_moved, "the guests elsewhere", max_wait_s=240)
        ending = f" (the other fault ends after {ends_after_s} s)" if ends_after_s else ""
        return f"the guests run elsewhere after {time.monotonic() - began:.1f} s{ending}"

    # Steps

    def _home(self, *, is_leader):
        """Move the guests to the leader or away from it, and return their node."""
        leader = self._cluster.manager()
        if (self._cluster.home().name == leader.name) != is_leader:
            others = (node for node in self._lab.nodes if node.name != leader.name)
            self._cluster.move(leader if is_leader else next(others))
            self._cluster.wait_well()
        return self._cluster.home()

    def _endure(self, seconds, nodes):
        """Write through each node in turn while no keeper may pause its guests. Return how long the writes took."""
        boots = self._cluster.boots()
        leases = self._cluster.leases()
        took = []
        end = time.monotonic() + seconds * self._share
        for node in cycle(nodes):
            began = time.monotonic()
            if began > end and len(took) >= len(nodes):
                break
            with node.popen(["sh", "-c", f"echo {began} >/etc/kvorum/written"], stderr=subprocess.PIPE) as writer:
                done_at = None
                while done_at is None or time.monotonic() < began + 1:
                    done_at = done_at or (None if writer.poll() is None else time.monotonic())
                    for name, lease in self._cluster.leases().items():
                        held = lease.phase == LIVE and lease.incarnation == leases[name].incarnation
                        assert held or name not in [node.name for node in nodes], f"{name}: {lease.cause}"
                    time.sleep(0.05)
                assert writer.returncode == 0, f"{node.name}: {writer.stderr.read().decode()}"
            took.append(done_at - began)
            assert self._read(node, "written") == f"{began}\n", f"a write through {node.name} was lost"
        ended = time.monotonic()
        wait_for(lambda: self._cluster.has_stamped_since(ended), "a stamp of each guest")
        assert self._cluster.boots() == boots, "a guest was restarted"
        return took

    def _put_back_old_data(self):
        """Give a follower without guests its data from before some writes. Return it, and when it was powered on."""
        busy = (self._home(is_leader=True).name,)
        victim = next(node for node in self._lab.nodes if node.name not in busy)
        data = victim.layout.disk / "var/lib/kvorum"
        copy = victim.layout.directory / "old-data"
        victim.kill()
        subprocess.run(["cp", "-a", data, copy], check=True)
        self._start(victim)
        self._cluster.wait_well()
        victim.run(["sh", "-c", "for n in $(seq 300); do echo $n >/etc/kvorum/since; done"])
        victim.run(["kvorum", "store", "put", "since"], stdin="the copy")
        victim.kill()
        shutil.rmtree(data)
        copy.rename(data)
        began = time.monotonic()
        self._start(victim)
        return victim, began

    def _start(self, node):
        node.start()
        self._cluster.array.mount(node)

    def _cli(self, node, *words):
        return node.run(["kvorum", *words, "-o", "json"]).stdout

    def _read(self, node, path):
        return node.run(["cat", f"/etc/kvorum/{path}"], is_checked=False).stdout

    def _term(self):
        return int(json.loads(self._cli(self._lab.nodes[0], "cluster", "status"))["term"])

    def _require_problem(self, node, kind):
        def is_reported():
            return f'"{kind}"' in node.run(["kvorum", "health", "-o", "json"], is_checked=False).stdout

        try:
            wait_for(is_reported, kind, max_wait_s=60)
        except Timeout:
            raise AssertionError(f"health does not report {kind}") from None

    def _require_login(self, node, user, password):
        curl = ["curl", "--silent", "--insecure", "--fail"]
        api = "https://127.0.0.1:8006/api2/json"
        form = f"username={user}&password={password}"
        ticket = json.loads(node.run([*curl, "--data", "@-", f"{api}/access/ticket"], stdin=form).stdout)["data"]
        node.run([*curl, "--header", "@-", f"{api}/version"], stdin=f"Cookie: PVEAuthCookie={ticket['ticket']}")
