"""Compilation of all firewall files for one node. A damaged file is replaced by its last readable version. No I/O."""

from collections.abc import Mapping
from dataclasses import dataclass, field, replace

from kvorum.config.problems import Problem
from kvorum.firewall.document import FirewallFile
from kvorum.firewall.scope import CLUSTER, CONNTRACK_LIMITS, Scope
from kvorum.firewall.values import Ranges, parse_rate_limit

from .nftables import Objects, base_objects, helper_objects, nic_objects, node_objects, vnet_objects
from .policy import Chains, GuestNic, NicPolicy, nic_policy, node_chains, vnet_chain
from .resolve import ResolvedFile
from .rules import Packet, Rule, contains, decide
from .sdn_sets import mentioned

# By path: a file's last undamaged content, and the cluster file with which it was undamaged.
LastValid = dict[str, tuple[bytes, bytes]]


@dataclass(frozen=True, slots=True)
class Inputs:
    node: str
    files: Mapping[Scope, bytes]
    # By VMID, for every guest in the cluster that has a firewall file: its rules are then in place wherever it starts.
    nics: Mapping[str, tuple[GuestNic, ...]] = field(default_factory=dict)
    members: Ranges = ()
    local_network: Ranges = ()
    # The interface of each alternative name.
    altnames: Mapping[str, str] = field(default_factory=dict)
    sdn: Mapping[str, Ranges] = field(default_factory=dict)
    # Connection tracking helpers that the kernel lacks.
    missing_helpers: frozenset[str] = frozenset()


@dataclass(slots=True)
class Compiled:
    """The rules to enforce. `objects` is empty if the datacenter firewall is off."""

    objects: Objects = field(default_factory=dict)
    node: Chains | None = None
    nics: dict[tuple[str, str], NicPolicy] = field(default_factory=dict)
    vnets: dict[str, tuple[Rule, ...]] = field(default_factory=dict)
    problems: list[Problem] = field(default_factory=list)
    # Values by their name in net.netfilter.
    sysctls: dict[str, str] = field(default_factory=dict)
    altnames: Mapping[str, str] = field(default_factory=dict)

    def why_inactive(self, scope: Scope) -> str:
        """Return why a firewall filters nothing, or an empty string if it is active."""
        if not self.objects:
            return "the datacenter firewall is off"
        if scope.level == "guest" and not any(vmid == scope.id for vmid, _ in self.nics):
            return "the guest's firewall is off, or none of its NICs has firewall=1"
        if scope.level == "vnet" and scope.id not in self.vnets:
            return "the vnet's firewall is off, or its name is that of another interface"
        return "the node's firewall is off" if scope.level == "node" and self.node is None else ""

    def explain(self, scope: Scope, direction: str, packet: Packet) -> Rule:
        """Return the rule that decides on a new connection. For a guest, the packet's interface is a key such as net0."""
        if reason := self.why_inactive(scope):
            return Rule("ACCEPT", reason)
        if scope.level == "vnet":
            return decide(self.vnets[scope.id], packet)
        if scope.level != "guest":
            if packet.interface == "lo":
                return Rule("ACCEPT", "built-in: loopback")
            packet = replace(packet, interface=self.altnames.get(packet.interface, packet.interface))
            return decide(self.node[direction], packet) if self.node else Rule("ACCEPT", "the node's firewall is off")
        key = packet.interface or "net0"
        policy = self.nics.get((scope.id, key))
        if policy is None:
            return Rule("ACCEPT", f"{key} does not have firewall=1")
        if direction == "out" and not contains(policy.addresses, packet.source):
            return Rule("DROP", f"IP filter of {key}")
        return decide(policy.chains[direction], packet)


@dataclass(frozen=True, slots=True)
class _GuestResult:
    inputs: object
    compiled: Compiled


class Compiler:
    """Compiles inputs, reusing the results for guests that have not changed."""

    def __init__(self, last_valid: LastValid | None = None) -> None:
        self.last_valid = last_valid or {}
        self._guests: dict[Scope, _GuestResult] = {}

    def compile(self, inputs: Inputs) -> Compiled:
        result = Compiled(altnames=inputs.altnames)
        cluster = self._resolve(CLUSTER, inputs, None, result)
        node = self._resolve(Scope("node", inputs.node), inputs, cluster, result)
        shared = cluster.content, inputs.local_network, inputs.sdn
        guests = {}
        for scope, content in inputs.files.items():
            if scope.level == "guest":
                key, known = (content, inputs.nics.get(scope.id), shared), self._guests.get(scope)
                if known is None or known.inputs != key:
                    known = _GuestResult(key, self._guest(scope, inputs, cluster))
                guests[scope] = known
                result.objects |= known.compiled.objects
                result.nics |= known.compiled.nics
                result.problems += known.compiled.problems
            elif scope.level == "vnet" and (vnet := self._resolve(scope, inputs, cluster, result)).is_on("enable"):
                result.vnets[scope.id] = vnet_chain(cluster, vnet)
        self._guests = guests
        self.last_valid = {
            scope.path: self.last_valid[scope.path] for scope in inputs.files if scope.path in self.last_valid
        }
        if not cluster.is_on("enable"):
            return Compiled(problems=result.problems)
        limit, lenient = parse_rate_limit(cluster.options["log_ratelimit"]), node.is_on("nf_conntrack_allow_invalid")
        result.objects |= base_objects([policy.nic.interface for policy in result.nics.values()], allow_invalid=lenient)
        result.objects |= vnet_objects(result.vnets, limit, allow_invalid=lenient)
        if node.is_on("enable"):
            result.node = node_chains(cluster, node, inputs.members, inputs.altnames)
            result.objects |= node_objects(result.node, limit, allow_invalid=lenient)
        _add_tracking(node, inputs, result)
        return result

    def _guest(self, scope: Scope, inputs: Inputs, cluster: ResolvedFile) -> Compiled:
        result = Compiled()
        guest = self._resolve(scope, inputs, cluster, result)
        for nic in inputs.nics.get(scope.id, ()) if guest.is_on("enable") else ():
            policy = result.nics[scope.id, nic.key] = nic_policy(cluster, guest, nic)
            result.objects |= nic_objects(policy, parse_rate_limit(cluster.options["log_ratelimit"]))
            if guest.is_on("macfilter") and not nic.mac:
                cause = f"{nic.key} has no MAC address in the guest's config, so macfilter is off"
                result.problems.append(Problem(scope.path, 0, cause, is_warning=True))
        if cluster.damage and result.nics:
            result.problems.append(Problem(scope.path, 0, f"new connections are blocked by {cluster.damage}"))
        return result

    def _resolve(self, scope: Scope, inputs: Inputs, cluster: ResolvedFile | None, result: Compiled) -> ResolvedFile:
        def resolve(own: Scope, content: bytes, names: ResolvedFile | None) -> ResolvedFile:
            return ResolvedFile(FirewallFile(own, content), names, local_network=inputs.local_network, sdn=inputs.sdn)

        file = resolve(scope, inputs.files.get(scope, b""), cluster)
        result.problems += [*file.errors, *file.warnings]
        if not file.damage:
            self.last_valid[scope.path] = file.content, cluster.content if cluster else b""
        elif scope.path in self.last_valid and not file.is_turned_off:
            result.problems.append(Problem(scope.path, 0, "its last readable version is in force", is_warning=True))
            content, cluster_content = self.last_valid[scope.path]
            file = resolve(scope, content, cluster)
            if file.damage and cluster:
                # One of its IP sets has an alias that the cluster file no longer defines.
                file = resolve(scope, content, resolve(CLUSTER, cluster_content, None))
        return file


def helpers_of(options: Mapping[str, str]) -> set[str]:
    return set(filter(None, options.get("nf_conntrack_helpers", "").split(",")))


def _add_tracking(node: ResolvedFile, inputs: Inputs, result: Compiled) -> None:
    """Add the node's connection tracking options, which also apply to its guests."""
    helpers = helpers_of(node.options)
    result.objects |= helper_objects(sorted(helpers - inputs.missing_helpers))
    for name in sorted(helpers & inputs.missing_helpers):
        result.problems.append(Problem(node.file.scope.path, 0, f"the kernel has no {name} helper", is_warning=True))
    result.sysctls = {name: node.options[name] for name in CONNTRACK_LIMITS if name in node.options}
    if size := result.sysctls.get("nf_conntrack_max"):
        # The hash table must grow with the limit. The kernel does not round a power of two.
        # It is allocated at once, with 8 bytes for each bucket.
        result.sysctls["nf_conntrack_buckets"] = str(1 << min(int(size).bit_length() - 1, 26))


def resolve_files(files: Mapping[Scope, bytes], sdn: Mapping[str, Ranges] | None = None) -> dict[Scope, ResolvedFile]:
    cluster = ResolvedFile(FirewallFile(CLUSTER, files.get(CLUSTER, b"")), sdn=sdn)
    others = {scope: content for scope, content in files.items() if scope != CLUSTER}
    return {CLUSTER: cluster} | {one: ResolvedFile(FirewallFile(one, text), cluster) for one, text in others.items()}


def check_files(files: Mapping[Scope, bytes], sdn: Mapping[str, Ranges] | None = None) -> list[Problem]:
    """Return the errors and warnings of these files, including references to names that do not exist."""
    return [problem for file in resolve_files(files, sdn).values() for problem in (*file.errors, *file.warnings)]


def check_references(contents: Mapping[str, bytes]) -> list[Problem]:
    """Return the problems of the firewall files among these store paths, assuming that the SDN sets exist."""
    files = {scope: content for path, content in contents.items() if (scope := Scope.of_path(path))}
    return check_files(files, dict.fromkeys(mentioned(files.values()), ()))


def check_file(content: bytes, path: str) -> list[Problem]:
    """Return the problems that show without other files: the datacenter's, and syntax errors of the rest."""
    scope = Scope.of_path(path)
    if scope is None:
        cause = "the file has no effect; name it after the cluster, a guest ID or a vnet, as in cluster.fw or 100.fw"
        return [Problem(path, 0, cause, is_warning=True)]
    if scope == CLUSTER:
        return check_references({path: content})
    file = FirewallFile(scope, content)
    return [*file.errors, *file.warnings]
