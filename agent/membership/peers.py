"""Mutual TLS channels to other nodes' agents.

The membership view resolves a node name to a UID and address, and the peer's certificate must contain that UID. With
several cluster links, the address is that on the link that the store currently uses.
Channels are cached and shared. Use one immediately and do not keep it, because it can be replaced. Callers must set
their own deadlines and handle retries.
"""

import logging
from contextlib import suppress
from dataclasses import dataclass

import grpc

from agent.background import Background
from agent.pki import key_files
from kvorum.errors import KvorumError, NotFound
from kvorum.node import AGENT_PORT, Pki
from kvorum.rpc import RESPONSE_MAX_BYTES

from .view import Member, Membership

log = logging.getLogger(__name__)

KEEPALIVE_S = 10
KEEPALIVE_TIMEOUT_S = 5
# Calls on a replaced channel, such as consoles, may continue for this long.
REPLACED_GRACE_S = 24 * 3600.0

CHANNEL_OPTIONS: list[tuple[str, str | int]] = [
    ("grpc.keepalive_time_ms", KEEPALIVE_S * 1000),
    ("grpc.keepalive_timeout_ms", KEEPALIVE_TIMEOUT_S * 1000),
    ("grpc.http2.max_pings_without_data", 0),
    # Ping idle connections too, or a stale connection to a restarted node would fail the next call.
    ("grpc.keepalive_permit_without_calls", 1),
    # Reconnect within a second or two of a node's return.
    ("grpc.initial_reconnect_backoff_ms", 200),
    ("grpc.max_reconnect_backoff_ms", 2000),
    # A new channel must not inherit the connection or the backoff of the one that it replaces.
    ("grpc.use_local_subchannel_pool", 1),
    ("grpc.enable_http_proxy", 0),
    ("grpc.max_receive_message_length", RESPONSE_MAX_BYTES),
]


@dataclass(frozen=True, slots=True)
class _CachedChannel:
    uid: str
    target: str
    reconnects: int
    channel: grpc.aio.Channel


class Peers:
    def __init__(
        self, membership: Membership, background: Background, *, pki: Pki | None = None, port: int = AGENT_PORT
    ) -> None:
        self._membership = membership
        self._background = background
        self._pki = pki or Pki()
        self._port = port
        self._open: dict[str, _CachedChannel] = {}

    def agent(self, node_name: str) -> grpc.aio.Channel:
        """Return the channel to a member's agent, which may be this node's. Raises NotFound for an unknown name."""
        member = self._membership.view.by_name(node_name)
        if member is None:
            raise NotFound(
                f"{node_name} is not a node of this cluster",
                remedy="see 'kvorum node list'",
                details={"non_member": node_name} if self._membership.view.members else {},
            )
        target = host_port(member.active_address, self._port)
        known = self._open.get(member.name)
        if known is not None:
            targets = [host_port(address, self._port) for address in (member.address, *member.extra_addresses)]
            if known.uid != member.uid or known.target not in targets:
                self._drop(member.name, grace_s=None)
            elif known.target != target or self._is_stale(known, member):
                self._drop(member.name, grace_s=REPLACED_GRACE_S)
            else:
                return known.channel
        ca, certificate, key = key_files.read(self._pki)
        channel = secure_channel(target, name=member.uid, ca=ca, certificate=certificate, key=key)
        self._open[member.name] = _CachedChannel(member.uid, target, self._membership.reconnects[member.uid], channel)
        return channel

    async def reach(self, node_name: str) -> grpc.aio.Channel:
        """Return a member's channel, refreshing the view unless it is online. Raises NotFound or Unreachable."""
        member = self._membership.view.by_name(node_name)
        if member is None:
            await self._membership.refresh()
        elif not member.is_connected:
            with suppress(KvorumError):
                await self._membership.refresh()
        return self.agent(node_name)

    def fallback_address(self, node_name: str) -> str:
        """Return the address at which a member reaches this node while link 0 is down between them, or ""."""
        return self._membership.view.own_address_towards(node_name)

    async def close(self) -> None:
        """Close all channels. Also called on leaving a cluster, since the next one uses different keys."""
        channels = [known.channel for known in self._open.values()]
        self._open.clear()
        for channel in channels:
            await channel.close()

    def _is_stale(self, known: _CachedChannel, member: Member) -> bool:
        """Return whether a call on the channel could fail although the node is back.

        After a power cut the old connection looks healthy until the next keepalive. After a failed attempt, gRPC rejects
        calls until its backoff has passed.
        """
        if known.reconnects != self._membership.reconnects[member.uid]:
            return True
        return member.is_connected and known.channel.get_state() is grpc.ChannelConnectivity.TRANSIENT_FAILURE

    def _drop(self, name: str, *, grace_s: float | None) -> None:
        stale = self._open.pop(name)
        self._background.start(f"close the channel to {name} at {stale.target}", stale.channel.close(grace_s))


def secure_channel(target: str, *, name: str, ca: bytes, certificate: bytes, key: bytes) -> grpc.aio.Channel:
    """Open a mutual TLS channel to `target` (`host:port`).

    The server certificate must be signed by `ca` and valid for `name`. Certificates and key are PEM.
    """
    credentials = grpc.ssl_channel_credentials(ca, key, certificate)
    options = [*CHANNEL_OPTIONS, ("grpc.ssl_target_name_override", name)]
    return grpc.aio.secure_channel(target, credentials, options=options)


def host_port(address: str, port: int) -> str:
    """Format an address and port as `10.0.0.1:8005` or `[fd00::1]:8005`."""
    return f"[{address}]:{port}" if ":" in address else f"{address}:{port}"
