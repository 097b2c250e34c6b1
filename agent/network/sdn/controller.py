"""Keeps this node's vnets and fabrics in step with the applied SDN configuration."""

import asyncio
import contextlib
import logging
from collections.abc import Collection, Iterator

from agent.context import AgentContext
from agent.host.commands import run
from agent.hypervisors.capabilities import Nic
from agent.network import links, ports
from agent.network.host_files import HostFiles
from agent.references.renaming import read_as
from agent.store.edit import FileStore
from kvorum._internal import fabrics
from kvorum.config.sdn import Objects
from kvorum.errors import KvorumError, Refused
from kvorum.ids import Vmid

from . import addresses, dhcp, fabric_driver, fabric_plan, plan, routing, store
from .fabric_plan import Member
from .plan import Vnet

log = logging.getLogger(__name__)

RETRY_S = 2.0
# Restores deleted links, flushed NAT rules and a stopped dnsmasq, and follows the default route.
CHECK_S = 15.0


class Controller:
    """The SDN background loops, and the `NicHook` that assigns addresses."""

    options: frozenset[str] = frozenset()

    def __init__(self, context: AgentContext, files: FileStore) -> None:
        self._context, self._store = context, files
        self._host = HostFiles.of(context.paths)
        # Exists once this node has had a vnet or fabric.
        self._directory = self._host.state / "sdn"
        self._lock = asyncio.Lock()
        self._built: Objects | None = None
        self.vnets: dict[str, Vnet] = {}
        self.fabrics: list[Member] = []
        # By vnet, and by the name of a fabric.
        self.errors: dict[str, str] = {}
        # The interfaces that must forward IPv4 packets.
        self._forwarding: set[str] = set()

    async def watch(self) -> None:
        while True:
            with contextlib.suppress(KvorumError, OSError):
                is_first = True
                async for change in self._context.store.watch("sdn"):
                    if is_first or change.written.path.endswith((".json", fabrics.RUNNING)):
                        await self.sync()
                    is_first = False
            await asyncio.sleep(RETRY_S)

    async def repair(self) -> None:
        while True:
            await asyncio.sleep(CHECK_S)
            if self.vnets or self.fabrics or self.errors:
                with contextlib.suppress(KvorumError, OSError):
                    await self.sync()

    async def keep_forwarding(self) -> None:
        """Undo what ifupdown2 does at each reload: it turns forwarding off, and removes a fabric's addresses."""
        async for _ in links.changes(links.IPV4_OPTION_EVENTS | links.IPV4_ADDRESS_EVENTS):
            with contextlib.suppress(KvorumError, OSError):
                for name in self._forwarding:
                    links.enable_ipv4_forwarding(name)
                if self.fabrics and not self._lock.locked():
                    async with self._lock:
                        await fabric_driver.restore_links(
                            [one for one in self.fabrics if one.name.parent not in self.errors]
                        )

    async def ready(self) -> None:
        """Create the vnets if that has not happened since the agent started."""
        if self._built is None:
            with contextlib.suppress(KvorumError, OSError):
                await self.sync()

    async def plug(self, nic: Nic) -> None:
        if not _is_vnet(bridge := nic.options["bridge"]):
            return
        await self.ready()
        vnet = self.vnets.get(bridge)
        if vnet and vnet.subnets and vnet.zone.keys() & {"ipam", "dhcp"}:
            async with self._lock:
                known = await addresses.read(self._store)
                if addresses.assign(known, vnet, nic) == known:
                    return
                await addresses.edit(self._store, lambda current: addresses.assign(current, vnet, nic))
            await self.sync()

    async def unplug(self, vmid: Vmid, key: str | None) -> None:
        """Do nothing: a stopped guest keeps its addresses."""

    async def catch_up(self) -> None:
        """Wait until `vnets` and `errors` describe the latest applied configuration. Raises NoQuorum."""
        objects = await self._running(linearizable=True)
        if self._lock.locked() or objects != self._built or self.errors:
            await self.sync()

    async def _running(self, *, linearizable: bool = False) -> Objects:
        objects = await store.running(self._store, linearizable=linearizable)
        return objects | await store.running_fabrics(self._store)

    async def sync(self) -> None:
        """Build the applied configuration. A vnet's failure goes to `errors` and does not affect the others."""
        async with self._lock:
            node = self._context.require_identity()
            objects = await self._running()
            if not node.witness and any(settings.keys() & {"nodes", "protocol"} for settings in objects.values()):
                objects = await read_as(self._store, node.name, self._running)
            routed = {name: settings for name, settings in objects.items() if name.startswith(fabrics.PREFIX)}
            self.vnets = plan.vnets({name: objects[name] for name in objects.keys() - routed.keys()}, node.name)
            self.fabrics = fabric_plan.members(routed, node.name)
            if self.vnets or self.fabrics or self._directory.exists():
                self._host.require_host()
                self._directory.mkdir(parents=True, exist_ok=True)
                errors = await self._build()
                for name, message in errors.items() - self.errors.items():
                    log.warning("SDN %s: %s", name, message)
                self.errors = errors
            self._built = objects

    async def _build(self) -> dict[str, str]:
        errors: dict[str, str] = {}

        @contextlib.contextmanager
        def reporting(*names: str) -> Iterator[None]:
            try:
                yield
            except (KvorumError, OSError) as error:
                errors.update(dict.fromkeys(names, str(error)))

        # First, because a VXLAN zone's peers can be addresses of a fabric.
        with reporting(*(one.name.parent for one in self.fabrics)):
            applied = self._directory / "frr.applied"
            errors |= await fabric_driver.apply(self.fabrics, applied, await self._cluster_addresses())
        outdated = [name for name, vnet in self.vnets.items() if not _is_current(vnet)]
        removed = [path.name for path in links.SYSFS.iterdir() if _is_vnet(path.name) and path.name not in self.vnets]
        # Tear down first, because vnets can exchange tags and subnets.
        for name in filter(_is_vnet, (*outdated, *removed)):
            with reporting(name):
                await dhcp.ensure(self._directory / f"{name}.conf", "")
                await _tear_down(name, is_removed=name in removed)
        uplinks = routing.Uplinks()
        if any(vnet.routed for vnet in self.vnets.values()):
            uplinks = await routing.uplinks(self._context.require_identity().address)
        if outdated:
            rows = [row for row in await links.query("address", "show") if not _is_vnet(row["ifname"])]
            own = [f"{one['local']}/{one['prefixlen']}" for row in rows for one in row["addr_info"]]
            for name in outdated:
                with reporting(name):
                    await _set_up(self.vnets[name], own, uplinks.routers)
        active, known = (
            [one for name, one in self.vnets.items() if name not in errors],
            await addresses.read(self._store),
        )
        for vnet in active:
            with reporting(vnet.bridge):
                # A guest must not become the node's router.
                links.set_ipv6_option(vnet.bridge, "accept_ra", "0")
                if vnet.zone["type"] != "simple":
                    links.ignore_foreign_arp(vnet.bridge)
                hosts = [(one.mac, one.ip) for one in known if one.vnet == vnet.bridge]
                await dhcp.ensure(self._directory / f"{vnet.bridge}.conf", plan.dnsmasq_config(vnet, hosts))
        with reporting(*(vnet.bridge for vnet in active if vnet.routed)):
            await self._route(active, uplinks)
        return errors

    async def _cluster_addresses(self) -> set[str]:
        """Return the addresses that a fabric must leave alone, or none if this node is in no fabric."""
        members = (await self._context.store.status()).members if self.fabrics else ()
        return {address for one in members for address in (one.address, *(link.address for link in one.links))}

    async def _route(self, active: Collection[Vnet], uplinks: routing.Uplinks) -> None:
        script = plan.nat_script(plan.nat_rules(active, uplinks.interfaces))
        await run(["nft", "-f", "-"], input=script.encode(), timeout_s=60)
        routed = {vnet.bridge for vnet in active for cidr in vnet.routed if ":" not in cidr}
        self._forwarding = routed and routed | uplinks.interfaces[4]
        for name in self._forwarding:
            links.enable_ipv4_forwarding(name)
        if any(":" in cidr for vnet in active for cidr in vnet.routed):
            routing.enable_ipv6_forwarding(self.vnets)


def _is_vnet(name: str) -> bool:
    return links.attribute(name, "ifalias").startswith(plan.ALIAS)


def _is_current(vnet: Vnet) -> bool:
    needed = {"vlan": plan.zone_port, "qinq": plan.zone_port, "vxlan": plan.uplink}.get(vnet.zone["type"])
    is_connected = needed is None or ports.is_attached(needed(vnet.bridge))
    return is_connected and links.attribute(vnet.bridge, "ifalias") == vnet.alias


async def _tear_down(name: str, *, is_removed: bool) -> None:
    if is_removed and (users := [port for port, one in ports.guest_ports().items() if one["bridge"] == name]):
        raise Refused(f"it cannot be removed while {', '.join(users)} is attached")
    commands = [
        f"link del dev {one}" for one in (*plan.lower_links(name), plan.uplink(name))[::-1] if links.exists(one)
    ]
    commands.append(f"route flush table all dev {name} proto static")
    commands += [f"link set dev {name} alias {plan.ALIAS}", f"address flush dev {name} scope global"]
    await links.batch("ip", commands + ([f"link del dev {name}"] if is_removed else []))


async def _set_up(vnet: Vnet, host_addresses: list[str], routers: Collection[str]) -> None:
    name = vnet.bridge
    ip, bridge = plan.link_commands(vnet, host_addresses, routers)
    if not links.exists(name):
        option = "" if vnet.zone["type"] == "simple" else links.without_link_local()
        ip[:0] = [
            f"link add name {name} type bridge forward_delay 0",
            f"link set dev {name} alias {plan.ALIAS} {option}",
        ]
    elif not _is_vnet(name):
        raise Refused(f"this node already has an interface named {name}", remedy="use another name for the vnet")
    elif links.is_vlan_aware(name) != ("vlanaware" in vnet.settings):
        # Guests wait outside the bridge, so that their VLANs are never joined.
        ip[:0] = [f"link set dev {port} nomaster" for port in links.ports(name)]
        ip.insert(len(links.ports(name)), f"link set dev {name} type bridge vlan_filtering 0")
    guests = ports.guest_ports() if links.exists(name) else {}
    await links.batch("ip", ip)
    await links.batch("bridge", bridge)
    for lower in filter(links.exists, plan.lower_links(name)):
        # The node takes no part in the networks that pass through.
        links.set_ipv6_option(lower, "disable_ipv6", "1")
        links.ignore_foreign_arp(lower)
        await links.batch("ip", [f"link set dev {lower} up"])
    if "bridge" in vnet.zone:
        access = {} if vnet.stacked_tags else {"tag": vnet.settings["tag"]}
        await links.batch("ip", [f"link set dev {plan.uplink(name)} up"])
        await ports.attach(plan.zone_port(name), {"bridge": vnet.zone["bridge"], **access})
    await links.batch("ip", [f"link set dev {name} alias {vnet.alias}"])
    if any(options["bridge"] == name for options in guests.values()) and (problems := await ports.reattach(guests)):
        raise Refused("; ".join(problems))
