"""A cluster of modelled nodes that run the real runner and steps. Any call to the store or a node may crash its agent."""

import random
from collections import Counter
from dataclasses import dataclass
from types import SimpleNamespace

from agent.update import transitions
from agent.update.plan import NodeRecord, Options, Plan, parse
from agent.update.readiness import ClusterFacts, RunningGuest
from agent.update.runner import Runner, edit_plan
from agent.update.steps import PendingPackages, Placement, Waiting
from kvorum.errors import KvorumError, NoQuorum, NotFound, OutcomeUnknown, StaleVersion, TaskFailed, Unreachable

TICK_S = 5


class Crash(BaseException):
    pass


@dataclass
class Guest:
    node: str
    is_ha: bool = False
    is_container: bool = False
    is_pinned: bool = False
    is_running: bool = True
    lock: str = ""
    returns_to: str = ""
    stops: int = 0
    retry_at: int = 0


class Store:
    def __init__(self, cluster, node=None):
        self.cluster, self.node = cluster, node

    def _fault(self):
        if self.node:
            self.node.fault()
        if not self.cluster.is_quorate:
            raise NoQuorum

    async def get(self, path, *, linearizable=False):
        self._fault()
        if not (versions := self.cluster.versions):
            raise NotFound(path)
        number = len(versions) if linearizable else self.cluster.random.randint(1, len(versions))
        return SimpleNamespace(content=versions[number - 1], version=number)

    async def write(self, path, content, *, expected_version=None, **_):
        self._fault()
        if (expected_version or 0) != len(self.cluster.versions):
            raise StaleVersion(path)
        self.cluster.versions.append(content)
        if self.node:
            self.node.fault(OutcomeUnknown("no answer"))
        return SimpleNamespace(version=len(self.cluster.versions))


class Node:
    def __init__(self, cluster, name):
        self.cluster, self.name = cluster, name
        self.state, self.boots, self.in_maintenance = "running", 0, False
        self.is_upgraded, self.needs_reboot, self.upgrade_needs_reboot = False, False, True
        self.is_broken, self.never_returns, self.fails_migrations, self.fails_shutdowns = False, False, False, False
        self.removed, self.problem, self.problem_after_boot, self.other_tasks = (), "", "", []
        self.package, self.kept, self.apt_does_nothing = "hello", (), False
        self.ceph_recovery = ""
        self.unit, self.runs = None, Counter()
        self.restart_agent()

    def restart_agent(self):
        async def ping(name):
            if name not in self.cluster.nodes:
                raise NotFound(f"node {name} does not exist", details={"non_member": name})
            if self.cluster.nodes[name].state == "off":
                raise Unreachable(f"node {name} is unreachable")

        async def on_end(plan):
            self.cluster.ended.append(plan)

        def clock():
            return self.cluster.now

        store = Store(self.cluster, self)
        self.runner = Runner(
            store=store, node=self, name=lambda: self.name, ping=ping, on_end=on_end, clock=clock, unix_time=clock
        )

    def fault(self, error=None):
        draw = self.cluster.random.random()
        if draw < self.cluster.fault_rate:
            raise Crash
        if draw < 2 * self.cluster.fault_rate:
            raise error or Unreachable("a service is restarting")

    def act(self, effect):
        self.fault()
        result = effect()
        self.fault()
        return result

    def guests(self):
        return {vmid: one for vmid, one in self.cluster.guests.items() if one.node == self.name and one.is_running}

    def target_for(self, guest):
        nodes = [one for one in self.cluster.nodes.values() if one is not self and one.state == "running"]
        return "" if guest.is_pinned else next((one.name for one in nodes if not one.in_maintenance), "")

    def log(self, line):
        pass

    def boot_id(self):
        return str(self.boots)

    async def system_state(self):
        return self.act(lambda: self.state)

    async def refresh(self, update_id):
        self.fault()

    async def pending(self):
        return PendingPackages(() if self.is_upgraded else (self.package,), self.removed, self.kept)

    async def upgrade(self, run_id, *, allow_removals):
        if self.unit is None or (self.unit.id != run_id and self.unit.state != "running"):
            self.act(lambda: self._start_apt(run_id))
        if self.unit.state == "running":
            raise Waiting("installing packages")
        if self.unit.state == "failed":
            raise TaskFailed("apt-get failed")

    def _start_apt(self, run_id):
        self.cluster.require_others_at_rest(self)
        self.runs[run_id] += 1
        assert self.runs[run_id] == 1
        self.unit = unit = SimpleNamespace(id=run_id, state="running")

        def finish():
            unit.state = "failed" if self.is_broken else "done"
            if not (self.is_broken or self.is_upgraded or self.apt_does_nothing):
                self.is_upgraded, self.needs_reboot = True, self.upgrade_needs_reboot
            self.restart_agent()

        self.cluster.later(finish)

    async def forget_upgrade(self):
        if self.unit and self.unit.state != "running":
            self.unit = None

    async def reboot_reasons(self):
        return ["new kernel"] if self.needs_reboot else []

    async def reboot(self):
        self.act(self._go_down)

    def _go_down(self):
        self.cluster.require_others_at_rest(self)
        assert not self.guests()
        assert self.state == "running"
        self.state = "stopping"

        def off():
            self.state, self.unit = "off", None
            if not self.never_returns:
                self.cluster.later(self.boot)

        self.cluster.later(off)

    def boot(self):
        self.state, self.boots, self.needs_reboot, self.problem = (
            "starting",
            self.boots + 1,
            False,
            self.problem_after_boot,
        )
        self.restart_agent()
        self.cluster.later(lambda: setattr(self, "state", "running"))

    async def health(self):
        return self.act(lambda: {"storage tank": self.problem, "time": "never worked"})

    async def facts(self):
        self.fault()
        others = [one for one in self.cluster.nodes.values() if one is not self]
        return ClusterFacts(
            node=self.name,
            others=tuple(one.name for one in others),
            offline=tuple(one.name for one in others if one.state == "off"),
            hosts=tuple(one.name for one in others),
            keeps_quorum=2 * sum(one.state != "off" for one in others) > len(others) + 1,
            ha_guests=sum(one.is_ha and one.is_running for one in self.cluster.guests.values()),
            in_maintenance=self.in_maintenance,
            ceph_recovery=self.ceph_recovery,
        )

    async def running(self):
        return list(self.guests())

    async def forecast(self, facts, options):
        self.fault()
        return [
            RunningGuest(vmid, one.is_container, one.is_ha, one.lock, self.target_for(one), "it has a PCI device")
            for vmid, one in self.guests().items()
        ]

    async def placements(self, vmids):
        guests = {vmid: self.cluster.guests[vmid] for vmid in vmids}
        return [
            Placement(vmid, one.node, one.lock, one.is_ha, one.returns_to == self.name, self._move_error(one))
            for vmid, one in guests.items()
        ]

    def _move_error(self, guest):
        return "the migration failed" if guest.retry_at > self.cluster.now else ""

    async def old_qemu(self):
        return [] if self.boots else list(self.guests())

    async def set_maintenance(self, *, enabled):
        self.act(lambda: setattr(self, "in_maintenance", enabled))

    async def migrate(self, source, vmids, options):
        origin = self.cluster.nodes[source]
        guests = [self.cluster.guests[vmid] for vmid in vmids]
        moves = [(one, self.name if origin is not self else self.target_for(one)) for one in guests if not one.is_ha]
        return self.act(lambda: self.cluster.move(origin, moves))

    async def shut_down(self, vmids):
        def finish():
            for guest in (self.cluster.guests[vmid] for vmid in vmids[: 1 if self.fails_shutdowns else None]):
                guest.is_running, guest.stops = False, guest.stops + 1
            return "cannot stop a guest" if self.fails_shutdowns else ""

        return [self.act(lambda: self.cluster.start_task(self, finish))]

    async def start(self, vmids, *, in_maintenance):
        assert not any(self.cluster.guests[vmid].lock == "backup" for vmid in vmids)

        def finish():
            for vmid in vmids:
                self.cluster.guests[vmid].is_running = True

        return [self.act(lambda: self.cluster.start_task(self, finish))]

    async def task_error(self, upid):
        return self.act(lambda: self.cluster.tasks[int(upid)].error)

    async def cancel_migration(self, upid):
        pass

    def busy_with(self):
        own = ["migrateall" for task in self.cluster.tasks if task.node is self and task.error is None]
        return self.other_tasks + own


class Cluster:
    def __init__(self, size=3, guests=None, *, seed=0):
        self.random, self.fault_rate, self.now = random.Random(seed), 0.0, 0
        self.guests, self.versions, self.events, self.tasks, self.ended = guests or {}, [], [], [], []
        self.nodes = {f"n{number}": Node(self, f"n{number}") for number in range(1, size + 1)}
        self.homes = {vmid: guest.node for vmid, guest in self.guests.items()}

    @property
    def plan(self):
        return parse(self.versions[-1])

    @property
    def is_quorate(self):
        return 2 * sum(node.state != "off" for node in self.nodes.values()) > len(self.nodes)

    @property
    def boots(self):
        return [node.boots for node in self.nodes.values()]

    @property
    def is_restored(self):
        guests_are_home = all(one.is_running and one.node == self.homes[vmid] for vmid, one in self.guests.items())
        return guests_are_home and not any(node.in_maintenance for node in self.nodes.values())

    def require_others_at_rest(self, node):
        for other in self.nodes.values():
            assert other is node or (other.state == "running" and not (other.unit and other.unit.state == "running"))

    def later(self, effect):
        self.events.append((self.now + TICK_S * self.random.randint(1, 3), effect))

    def start_task(self, node, finish):
        self.tasks.append(task := SimpleNamespace(node=node, error=None))
        self.later(lambda: setattr(task, "error", finish() or ""))
        return str(len(self.tasks) - 1)

    def move(self, source, moves):
        for guest, _ in moves:
            assert not guest.lock
            guest.lock = "migrate"

        def finish():
            for guest, target in moves:
                guest.lock, guest.retry_at = "", self.now + 30 * source.fails_migrations
                if not source.fails_migrations:
                    assert self.nodes[target].state == "running"
                    guest.node, guest.stops = target, guest.stops + guest.is_container
            return "the migration failed" if source.fails_migrations else ""

        return self.start_task(source, finish)

    def _run_ha(self):
        for guest in (one for one in self.guests.values() if one.is_ha and one.is_running and not one.lock):
            node = self.nodes[guest.node]
            if guest.retry_at > self.now:
                continue
            if node.in_maintenance and (target := node.target_for(guest)):
                guest.returns_to = guest.returns_to or node.name
                self.move(node, [(guest, target)])
            elif guest.returns_to == guest.node:
                guest.returns_to = ""
            elif guest.returns_to and not self.nodes[guest.returns_to].in_maintenance:
                self.move(node, [(guest, guest.returns_to)])

    async def operate(self, transition, **arguments):
        return await edit_plan(Store(self), lambda now: transition(now, **arguments), reason="", now_s=self.now)

    async def start(self, **options):
        nodes = tuple(NodeRecord(name=name) for name in self.nodes)
        plan = Plan(id=str(len(self.versions)), user="root@pam", options=Options(**options), nodes=nodes)
        await self.operate(transitions.start, plan=plan)

    async def tick(self):
        self.now += TICK_S
        due, self.events = (
            [one for one in self.events if one[0] <= self.now],
            [one for one in self.events if one[0] > self.now],
        )
        for _, effect in due:
            effect()
        self._run_ha()
        for node in self.random.sample(list(self.nodes.values()), len(self.nodes)):
            try:
                if node.state != "off":
                    await node.runner.tick()
            except Crash:
                node.restart_agent()
            except KvorumError:
                pass

    async def run(self, until=lambda plan: False):
        """Tick until the condition holds or the update is no longer active, and return the plan."""
        for _ in range(5000):
            if not (plan := self.plan).is_active or until(plan):
                return plan
            await self.tick()
        raise AssertionError(f"the update is stuck: {self.plan}")
