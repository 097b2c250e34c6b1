"""Reports faulty cluster links, guests that run without their config, and a quorum that one failure would end."""

from collections import Counter
from collections.abc import Iterator, Mapping, Sequence

from agent.events.detector import ClusterEvent, Kind
from agent.guests.context import OperationContext
from agent.membership.core import running_guests
from agent.membership.link_monitor import LinkMonitor, LinkPath
from agent.membership.probe import Failure
from agent.membership.view import Membership, MembershipView, require_quorum
from agent.store.edit import load
from agent.store.reader import GuestStore
from kvorum.config.options.node import NODE, node_config_path
from kvorum.errors import NotFound
from kvorum.ids import Vmid
from kvorum.node import AGENT_PORT

from .check import Check, Result
from .model import CLUSTER, Finding, Notify, Severity, guest_label, sentence

STRAY = "guest-without-config"
SCAN_S = 300.0
# A listed guest cannot be started, so its end must be noticed soon.
SUSPECT_S = 3.0


def of_link(view: MembershipView, path: LinkPath, failure: Failure) -> Finding:
    here = view.names.get(view.self_uid, "")
    there = view.names.get(path.uid, "")
    between = f"Cluster link {path.number} from {here} to {there}"
    if failure is Failure.large_packets:
        kind = "link-mtu"
        cause = f"{between} carries small packets, but loses full-size ones."
        remedy = "Raise the MTU of the switch ports on that link, or lower that of the nodes' interfaces."
    else:
        kind = "link-blocked"
        cause = f"{between} carries the config store, but no calls between the agents."
        remedy = f"Allow TCP port {AGENT_PORT} from {path.source} to {path.address}."
    # One problem for each link, however many pairs of nodes have it.
    return Finding(kind, str(path.number), Severity.warning, CLUSTER, cause, remedy, here)


def of_quorum(view: MembershipView, domains: Mapping[str, str]) -> Iterator[Finding]:
    """Yield the single failures that would end the quorum. `domains` has the failure domains by node name."""
    voters = [member for member in view.members if member.is_voter]
    online = [member for member in voters if view.is_online(member)]
    spare = len(online) - (len(voters) // 2 + 1)
    if not view.is_quorate or spare < 0 or len(voters) == 1:
        return
    if spare == 0:
        offline = ", ".join(member.name for member in voters if member not in online)
        cause = f"One more failure loses quorum: {len(online)} of {len(voters)} voters are online."
        remedy = sentence(f"Bring back {offline}, or add a node" if offline else "Add a third node or a witness")
        severity = Severity.warning if offline else Severity.notice
        yield Finding("quorum-at-risk", "", severity, CLUSTER, cause, remedy, notify=Notify.never)
    elif len({domains.get(member.name, "") for member in view.members}) > 1:
        for domain, count in Counter(domains.get(member.name, "") for member in online).items():
            if domain and count > spare:
                cause = f"A failure of {domain} loses quorum: it has {count} of the {len(online)} online voters."
                remedy = "Add a node or a witness in another failure domain."
                yield Finding("quorum-at-risk", domain, Severity.notice, CLUSTER, cause, remedy, notify=Notify.never)


def of_stray(node: str, sid: str, owner: str) -> Finding:
    kind, _, vmid = sid.partition(":")
    where = f"its config is on {owner}" if owner else "the cluster has no config for it"
    cause = f"{guest_label(kind, vmid)} runs on {node}, but {where}. It cannot be managed, or started elsewhere."
    remedy = f"Shut it down from inside, or put its config in nodes/{node}/{'qemu-server' if kind == 'vm' else 'lxc'}."
    return Finding(STRAY, vmid, Severity.error, f"nodes/{node}", cause, remedy, node)


def stray_node(problems: Mapping[str, Finding], vmid: Vmid) -> str:
    """Return the node that runs a guest without having its config, or ""."""
    found = problems.get(f"{STRAY}/{vmid}")
    return found.node if found is not None else ""


class LinkCheck(Check):
    name = "links"

    def __init__(self, membership: Membership, monitor: LinkMonitor) -> None:
        super().__init__()
        self._membership = membership
        self._monitor = monitor
        monitor.on_change = self.wake.set

    async def run(self, previous: Sequence[Finding]) -> Result:
        found = (of_link(self._membership.view, path, why) for path, why in self._monitor.faults.items())
        return Result(list({one.id: one for one in found}.values()))


class QuorumCheck(Check):
    name = "quorum"

    def __init__(self, membership: Membership, store: GuestStore) -> None:
        super().__init__()
        self._membership = membership
        self._store = store

    def on_members(self) -> None:
        self.wake.set()

    def on_path(self, path: str) -> None:
        if path.startswith("nodes/") and path.endswith(f"/{NODE.path}"):
            self.wake.set()

    async def run(self, previous: Sequence[Finding]) -> Result:
        view = self._membership.view
        domains = {
            member.name: NODE.parse((await load(self._store, node_config_path(member.name)))[0]).text("failure-domain")
            for member in view.members
        }
        return Result(list(of_quorum(view, domains)))


class StrayCheck(Check):
    """Finds guests that run on this node although their config is elsewhere or gone."""

    name = "strays"

    def __init__(self, membership: Membership, host: OperationContext) -> None:
        super().__init__()
        self._membership = membership
        self._host = host

    def on_event(self, event: ClusterEvent) -> None:
        if event.kind is Kind.guest and event.action in ("moved", "deleted"):
            self.wake.set()

    async def run(self, previous: Sequence[Finding]) -> Result:
        own = {file.sid for file in await self._host.inventory.of_node(self._host.node())}
        suspects = [sid for sid in await running_guests() if sid not in own]
        if not suspects:
            return Result([], SCAN_S)
        # A report blocks starts, so it must not come from an old copy of the store or a migration that has just ended.
        require_quorum(await self._membership.refresh())
        await self._host.inventory.catch_up()
        owners = {sid: await self._owner(sid) for sid in suspects if not self._is_busy(sid)}
        running = await running_guests()
        view = await self._membership.refresh()
        # After a rename, the configs move before the agent adopts the name.
        here = view.names.get(view.self_uid, "")
        strays = [sid for sid, owner in owners.items() if owner != here and sid in running and not self._is_busy(sid)]
        return Result([of_stray(here, sid, owners[sid]) for sid in strays], SUSPECT_S)

    async def _owner(self, sid: str) -> str:
        try:
            file = await self._host.inventory.find(_vmid(sid))
        except NotFound:
            return ""
        return file.node if file.sid == sid else ""

    def _is_busy(self, sid: str) -> bool:
        return self._host.is_migrating(_vmid(sid)) or self._host.queue.holder(_vmid(sid)) is not None


def _vmid(sid: str) -> Vmid:
    return Vmid(int(sid.partition(":")[2]))
