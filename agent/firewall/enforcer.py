"""Keeps this node's nftables rules in step with the firewall files, guest configs and cluster members."""

import asyncio
import contextlib
import logging
import time
from collections.abc import Collection, Mapping
from ipaddress import ip_address

import msgspec

from agent.context import AgentContext
from agent.guests.context import OperationContext
from agent.guests.inventory import GuestFile, GuestKind, parse_guest_path
from agent.host.netfilter import remove_connections
from agent.hypervisors.capabilities import Nic
from agent.tasks import warn
from kvorum import cluster_links
from kvorum.errors import ConfigError, KvorumError
from kvorum.firewall.document import FirewallFile
from kvorum.firewall.scope import CLUSTER, Scope
from kvorum.firewall.values import parse_addresses
from kvorum.ids import Vmid
from kvorum.node import AGENT_SOCKET, write_atomically

from . import files, other_firewalls
from .compiler import Compiled, Compiler, Inputs, LastValid, helpers_of
from .hidden_rules import hidden_rules
from .kernel import Kernel, read_interfaces
from .nftables import guest_mark
from .policy import GuestNic, filtered_nics
from .resolve import ResolvedFile
from .rollbacks import record

log = logging.getLogger(__name__)

RETRY_S = 2.0
# Finds new members and interfaces, which the store does not report.
CHECK_S = 10.0
# How long a hot-plugged NIC is filtered before its config line must exist.
PLUG_S = 60.0


class Enforcer:
    """The firewall's background loop, and its `NicHook`."""

    options = frozenset({"firewall"})

    def __init__(self, context: AgentContext, operation_context: OperationContext) -> None:
        self._context, self._host = context, operation_context
        directory = context.paths.tasks.with_name("firewall")
        self._kernel = Kernel(directory / "rules.nft", AGENT_SOCKET.with_name("firewall-sysctls.json"))
        self.guard = self._kernel.guard
        self._last_valid_file = directory / "last-valid.json"
        self._compiler = Compiler(self._read_last_valid())
        self._inputs = Inputs("", {})
        self._lock, self._changed = asyncio.Lock(), asyncio.Event()
        self._plugged: dict[tuple[str, str], tuple[GuestNic, float]] = {}
        # By scope and version of the rollback record, on this node's monotonic clock.
        self._deadlines: dict[tuple[Scope, int], float] = {}
        # The guests with a firewall file that may have tracked connections on this node. None until the first sync.
        self._local: set[int] | None = None
        self._addresses: Collection[str] = ()
        self.compiled = Compiled()
        # The node's options that the kernel refused.
        self.unapplied: list[str] = []
        # Why the last attempt to update the rules failed.
        self.error = ""

    async def run(self) -> None:
        while True:
            self._changed.clear()
            await self.try_sync()
            pause_s = RETRY_S if self.error or self._deadlines else CHECK_S if self._kernel.is_used else None
            with contextlib.suppress(TimeoutError):
                async with asyncio.timeout(pause_s):
                    await self._changed.wait()

    async def watch(self) -> None:
        """Wake `run` when a relevant file changes."""
        while True:
            with contextlib.suppress(KvorumError):
                is_first = True
                async for change in self._context.store.watch():
                    paths = (change.written.path, change.deleted, change.moved.path, change.moved.entry.path)
                    if is_first or any(map(self._is_relevant, paths)):
                        self._changed.set()
                    is_first = False
            await asyncio.sleep(RETRY_S)

    def _is_relevant(self, path: str) -> bool:
        if guest := parse_guest_path(path):
            return Scope("guest", str(guest[2])) in self._inputs.files
        if path.startswith(("sdn", cluster_links.PATH)) and self._inputs.files:
            return True
        return path.startswith(("firewall", "sdn/firewall")) or "/host.fw" in path

    async def plug(self, nic: Nic) -> None:
        """Load the NIC's rules before it carries traffic. Raises if they cannot be loaded."""
        line = ",".join([f"mac={nic.mac}", *(f"{name}={value}" for name, value in nic.options.items())])
        numbered = {int(nic.key.removeprefix("net")): line}
        self._plugged.pop((str(nic.vmid), nic.key), None)
        for filtered in filtered_nics(str(nic.vmid), numbered, is_container=nic.interface.startswith("veth")):
            self._plugged[str(nic.vmid), nic.key] = filtered, time.monotonic() + PLUG_S
            await self.sync()
            for problem in self.compiled.problems:
                if problem.path == Scope("guest", str(nic.vmid)).path:
                    warn(str(problem))

    async def unplug(self, vmid: Vmid, key: str | None) -> None:
        for plugged in [one for one in self._plugged if one[0] == str(vmid) and key in (None, one[1])]:
            del self._plugged[plugged]
        if key is None and str(vmid) in self._inputs.nics:
            await self._forget_connections({vmid})

    async def conflicts(self) -> list[str]:
        """Describe the other firewalls that drop guest traffic, if this one makes them see it."""
        found = await other_firewalls.find_conflicts() if self.compiled.nics or self.compiled.vnets else []
        return [f"{conflict}; {other_firewalls.REMEDY}" for conflict in found]

    def unconfirmed(self) -> dict[Scope, float]:
        """Return the firewalls that have an unconfirmed change, with the seconds until its rollback."""
        return {scope: max(0, deadline - time.monotonic()) for (scope, _), deadline in self._deadlines.items()}

    def hidden_rules(self, scope: Scope) -> dict[tuple[str, int], int]:
        """Return `hidden_rules` for a file, with this node's addresses."""
        inputs = self._inputs

        def resolve(own: Scope, names: ResolvedFile | None) -> ResolvedFile:
            file = FirewallFile(own, inputs.files.get(own, b""))
            return ResolvedFile(file, names, local_network=inputs.local_network, sdn=inputs.sdn)

        cluster = resolve(CLUSTER, None)
        return hidden_rules(cluster if scope == CLUSTER else resolve(scope, cluster))

    async def try_sync(self) -> None:
        """Run `sync`, and record a failure in `error`. The loaded rules stay in force."""
        try:
            await self.sync()
            self.error = ""
        except (KvorumError, OSError) as error:
            if str(error) != self.error and self._kernel.is_used:
                log.warning("cannot update the firewall: %s", error)
            self.error = str(error)

    async def sync(self) -> None:
        """Load the rules of the current configuration. Raises NoQuorum, CommandFailed or OSError."""
        async with self._lock:
            node = self._context.require_identity().name
            contents, rollbacks = await files.read_all(self._host.store)
            await self._roll_back_expired(rollbacks)
            guests = [
                guest
                for guest in (await self._host.inventory.all() if contents else ())
                if Scope("guest", str(guest.vmid)) in contents
            ]
            inputs = await self._read_inputs(contents, guests) if contents else Inputs(node, contents)
            if inputs != self._inputs:
                await asyncio.to_thread(self._compile, inputs)
            self.unapplied = await self._kernel.load(self.compiled.objects, self.compiled.sysctls)
            before, self._local = self._local, {guest.vmid for guest in guests if guest.node == node}
            await self._forget_connections(
                ({guest.vmid for guest in guests} if before is None else before) - self._local
            )

    async def _read_inputs(self, contents: Mapping[Scope, bytes], guests: Collection[GuestFile]) -> Inputs:
        identity, interfaces = self._context.require_identity(), await read_interfaces()
        self._addresses = interfaces.addresses
        nodes = (await self._context.store.status()).members
        members = ",".join(one.address for node in nodes for one in node.links or [node])
        try:
            sdn = await files.read_sdn_sets(self._host.store, contents.values())
        except ConfigError as error:
            log.warning("the firewall keeps its SDN sets: %s", error)
            sdn = self._inputs.sdn
        scope = Scope("node", identity.name)
        options = (await asyncio.to_thread(FirewallFile, scope, contents.get(scope, b""))).options
        return Inputs(
            identity.name,
            # A vnet that has the name of one of the node's own interfaces must not filter that.
            {one: text for one, text in contents.items() if one.level != "vnet" or one.id not in interfaces.not_vnets},
            self._nics(guests),
            parse_addresses(members),
            interfaces.subnet_of(identity.address),
            interfaces.altnames,
            sdn,
            await self._kernel.missing_helpers(helpers_of(options)),
        )

    async def _forget_connections(self, vmids: Collection[int]) -> None:
        """Remove the entries of guests that have left. They would be out of date on a return, and block the connection.

        A connection with the node itself still passes through it.
        """
        if vmids and self._kernel.is_used:
            own = {ip_address(address).packed for address in self._addresses}
            try:
                await asyncio.to_thread(remove_connections, {guest_mark(vmid) for vmid in vmids}, keep=own)
            except OSError as error:
                log.warning("cannot remove tracked connections: %s", error)

    def _compile(self, inputs: Inputs) -> None:
        known, before = set(self.compiled.problems), dict(self._compiler.last_valid)
        self.compiled, self._inputs = self._compiler.compile(inputs), inputs
        for problem in sorted(set(self.compiled.problems) - known):
            log.warning("%s", problem)
        if self._compiler.last_valid != before:
            # Most files refer to the same cluster file, so store each text once.
            texts: dict[bytes, int] = {}
            pairs = {
                path: [texts.setdefault(text, len(texts)) for text in pair]
                for path, pair in self._compiler.last_valid.items()
            }
            write_atomically(self._last_valid_file, msgspec.json.encode([list(texts), pairs]), mode=0o600)

    def _read_last_valid(self) -> LastValid:
        try:
            texts, pairs = msgspec.json.decode(
                self._last_valid_file.read_bytes(), type=tuple[list[bytes], dict[str, tuple[int, int]]]
            )
            return {path: (texts[own], texts[cluster]) for path, (own, cluster) in pairs.items()}
        except (OSError, msgspec.DecodeError, IndexError):
            return {}

    def _nics(self, guests: Collection[GuestFile]) -> dict[str, tuple[GuestNic, ...]]:
        nics = {}
        for guest in guests:
            vmid, is_container = str(guest.vmid), guest.kind is GuestKind.container
            nics[vmid] = filtered_nics(vmid, guest.config.numbered("net"), is_container=is_container)
        for (vmid, key), (nic, deadline) in list(self._plugged.items()):
            if time.monotonic() > deadline or vmid not in nics or any(one.key == key for one in nics[vmid]):
                del self._plugged[vmid, key]
            else:
                nics[vmid] += (nic,)
        return nics

    async def _roll_back_expired(self, rollbacks: Mapping[Scope, tuple[files.Rollback, int]]) -> None:
        now = time.monotonic()
        self._deadlines = {
            (scope, version): self._deadlines.get((scope, version), now + rollback.seconds)
            for scope, (rollback, version) in rollbacks.items()
        }
        for (scope, _), deadline in self._deadlines.items():
            if now >= deadline:
                log.warning("%s: rolling back an unconfirmed change", scope.path)
                if version := await files.roll_back(self._host.store, scope, *rollbacks[scope]):
                    await record(self._host.store, scope, version, time.time())
