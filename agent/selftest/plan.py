"""Decides which guests a self-test runs, and where. Pure."""

from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field

from kvorum.errors import InvalidInput, NotFound, Refused

CONTENT = {"vm": "images", "ct": "rootdir"}
# The content types that can hold each guest type's image, best first, with the file's extension.
IMAGE_CONTENT = {"vm": {"import": ".raw", "iso": ".img"}, "ct": {"vztmpl": ".tar.gz"}}
CHECK_TIMEOUT_S, CHECK_TIMEOUT_MAX_S = 300, 86400


@dataclass(frozen=True, slots=True, kw_only=True)
class Spec:
    """What the user asked for. An empty selection means all."""

    nodes: tuple[str, ...] = ()
    storages: tuple[str, ...] = ()
    backup_storages: tuple[str, ...] = ()
    guest_type: str = ""
    failover_node: str = ""
    check_timeout_s: int = CHECK_TIMEOUT_S


@dataclass(frozen=True, slots=True)
class Node:
    name: str
    is_online: bool = True
    is_witness: bool = False
    acceleration: str = ""


@dataclass(frozen=True, slots=True)
class Storage:
    id: str
    content: frozenset[str]
    is_shared: bool = False
    # Empty for all nodes.
    nodes: frozenset[str] = frozenset()
    # Why the test leaves this storage out.
    skip_reason: str = ""
    # The mistake in its section of storage.cfg.
    error: str = ""

    def offers(self, content: str, node: str) -> bool:
        is_usable = not self.skip_reason and not self.error
        return is_usable and content in self.content and (not self.nodes or node in self.nodes)


@dataclass(frozen=True, slots=True)
class Case:
    """One test guest, the storages that it is backed up to, and the node that it migrates to, if any."""

    guest_type: str
    node: str
    storage: str
    backup_storages: tuple[str, ...] = ()
    target: str = ""


@dataclass(frozen=True, slots=True)
class Omission:
    """Something that the test cannot check. `is_error` means that a fault is the reason."""

    name: str
    reason: str
    node: str = ""
    storage: str = ""
    is_error: bool = False


@dataclass(slots=True)
class Plan:
    nodes: list[Node]
    storages: Sequence[Storage]
    cases: list[Case] = field(default_factory=list)
    omissions: list[Omission] = field(default_factory=list)
    drill: Case | None = None

    def image_places(self, guest_type: str, node: str) -> list[tuple[str, str]]:
        """Return the storages and content types that can hold a guest's image on a node, local storages first."""
        return [
            (storage.id, content)
            for storage in sorted(self.storages, key=lambda one: one.is_shared)
            for content in [one for one in IMAGE_CONTENT[guest_type] if storage.offers(one, node)][:1]
        ]


def make_plan(spec: Spec, nodes: Sequence[Node], storages: Sequence[Storage], *, here: str) -> Plan:
    """Plan a test that runs on node `here`. Raises InvalidInput, NotFound or Refused."""
    _validate(spec, nodes, {storage.id: storage for storage in storages})
    plan = Plan([], storages)
    for node in nodes:
        if spec.nodes and node.name not in spec.nodes:
            continue
        if not node.is_online:
            plan.omissions.append(Omission("node", "the node is offline", node.name, is_error=True))
        elif node.is_witness:
            plan.omissions.append(Omission("node", "a witness runs no guests", node.name))
        else:
            plan.nodes.append(node)
    for_guests = [one for one in storages if not spec.storages or one.id in spec.storages]
    for_backups = [one for one in storages if not spec.backup_storages or one.id in spec.backup_storages]
    types = [spec.guest_type] if spec.guest_type else list(CONTENT)
    for node in plan.nodes:
        _add_cases(
            plan, node.name, types, for_guests, [one.id for one in for_backups if one.offers("backup", node.name)]
        )
    used = {one for case in plan.cases for one in (case.storage, *case.backup_storages)}
    for one in storages:
        is_wanted = (one in for_guests and (one.error or one.content & {CONTENT[name] for name in types})) or (
            one in for_backups and "backup" in one.content
        )
        if one.id not in used and (is_wanted or one.id in spec.storages):
            reason = one.error or one.skip_reason or "no test guest can use it on the selected nodes"
            plan.omissions.append(Omission("storage", reason, storage=one.id, is_error=bool(one.error)))
    if spec.failover_node:
        plan.drill = _plan_drill(spec.failover_node, nodes, for_guests, here)
    return plan


def _validate(spec: Spec, nodes: Sequence[Node], storages: Mapping[str, Storage]) -> None:
    if spec.guest_type not in ("", *CONTENT):
        raise InvalidInput(f"invalid guest type {spec.guest_type[:40]!r}", field="guest_type", remedy="use vm or ct")
    if not 0 < spec.check_timeout_s <= CHECK_TIMEOUT_MAX_S:
        raise InvalidInput(f"the timeout must be 1 to {CHECK_TIMEOUT_MAX_S} s", field="check_timeout_seconds")
    if unknown := {*spec.nodes, spec.failover_node} - {"", *(node.name for node in nodes)}:
        raise NotFound(f"node {min(unknown)[:64]!r} does not exist", remedy="see 'kvorum node list'")
    if unknown := {*spec.storages, *spec.backup_storages} - storages.keys():
        raise NotFound(f"storage {min(unknown)[:64]!r} does not exist", remedy="see 'kvorum storage list'")
    for name in spec.storages:
        if not storages[name].content & set(CONTENT.values()) and not storages[name].error:
            remedy = "select a storage for backups with --backup-storage"
            raise InvalidInput(f"storage '{name}' cannot hold guests", field="storages", remedy=remedy)
    for name in spec.backup_storages:
        if "backup" not in storages[name].content:
            raise InvalidInput(f"storage '{name}' cannot hold backups", field="backup_storages")


def _add_cases(plan: Plan, node: str, types: Sequence[str], storages: Sequence[Storage], backups: list[str]) -> None:
    """Add a node's guests. Each is backed up, and each backup storage is used, without trying every combination."""
    names = [one.name for one in plan.nodes]
    # Migrating to the next node in a ring makes every node a source and a target.
    others = names[names.index(node) + 1 :] + names[: names.index(node)]
    for guest_type in types:
        content = CONTENT[guest_type]
        usable = [one for one in storages if one.offers(content, node)]
        if not usable or not plan.image_places(guest_type, node):
            missing = " or ".join(IMAGE_CONTENT[guest_type]) if usable else content
            plan.omissions.append(Omission(guest_type, f"no storage for this check allows the content {missing}", node))
            continue
        for number, storage in enumerate(usable):
            share = backups[number :: len(usable)] or backups[:1]
            target = next((other for other in others if storage.offers(content, other)), "")
            plan.cases.append(Case(guest_type, node, storage.id, tuple(share), target if guest_type == "vm" else ""))


def _plan_drill(name: str, nodes: Sequence[Node], storages: Sequence[Storage], here: str) -> Case:
    if name == here:
        raise Refused(f"{name} runs the test, so the drill cannot reset it", remedy="run the test on another node")
    if len(nodes) < 3 or not all(node.is_online for node in nodes):
        raise Refused("a failover drill needs at least three members, all of them online")
    hosts = [node.name for node in nodes if not node.is_witness]
    if name not in hosts:
        raise Refused(f"{name} is a witness and cannot run the drill's VM")
    for one in storages:
        if one.is_shared and one.offers("images", name) and sum(one.offers("images", host) for host in hosts) > 1:
            return Case("vm", name, one.id)
    raise Refused(f"a failover drill needs a storage for VM disks that {name} shares with another node")
