"""Raft transport over TCP with mutual TLS, with I/O done on the Raft thread.

A thread handoff waits for the GIL, which costs more than the message. The Raft thread therefore receives in `poll` and
writes directly. While it is busy with a slow disk or a snapshot, a backup thread takes over so that connections neither
time out nor fill up. Only the holder of `_io` accesses connections. Sends never block; excess data goes to a bounded
queue.

Both peers dial, because addresses can change, and they keep one connection. Nodes not allowed by `set_peers` are
disconnected after the handshake, before any data is read.

With several cluster links there is one connection on each. A node sends on one of them and receives on all. Raft sees a
change of link, in either direction, as a reconnect, because messages may have been lost.
"""

import contextlib
import logging
import os
import select
import threading
import weakref
from collections import deque
from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass, field
from enum import Enum, auto

import msgspec

from kvorum import epochs
from kvorum.listening import listen_tcp

from .connection import READ, ConnectionFailed, ConnectionStage, PeerConnection
from .credentials import Credentials
from .frames import HELLO, epoch_of, frame
from .messages import AnyMessage, decode, encode, unknown_type
from .routes import Peer, Route, choose
from .transport_interface import Outgoing, RaftTransport, node_named
from .types import Address, Links, LinkStatus, Options

log = logging.getLogger(__name__)

_MAX_HANDSHAKES = 64
# Minimum interval between log messages about the same peer.
_LOG_INTERVAL_S = 30.0
_REDIAL_MAX_S = 2.0
_PAUSE_BYTES = 32 * 2**20
# How long the Raft thread may go without polling before the backup thread takes over, and that thread's poll timeout.
_BACKUP_AFTER_S = 0.1
_BACKUP_POLL_S = 0.05
# Interval between deadline and keepalive checks.
_CHECK_INTERVAL_S = 0.05
# A connection is suspect after this many missed keepalives.
_MAX_MISSED_KEEPALIVES = 3
# Handshake timeout when replacing a suspect connection. It is short because it blocks further attempts.
_REDIAL_HANDSHAKE_S = 1.0
# Every Nth dial uses the full timeout for high-latency peers. The rest are short, to reconnect quickly.
_LONG_DIAL_EVERY = 4


class ConnectionEvent(Enum):
    """A change in a connection's state."""

    up = auto()
    # Lost for a reason that does not show whether the peer is running.
    down = auto()
    # Closed by the peer, as happens when its process exits.
    closed = auto()


@dataclass(slots=True)
class Inbox:
    """Received messages and connection events, in order, that have not yet been delivered to Raft."""

    items: deque[tuple[str, AnyMessage | ConnectionEvent, int]] = field(default_factory=deque)
    size_bytes: int = 0


class TlsTransport(RaftTransport):
    def __init__(
        self, *, uid: str, bind: Address, credentials: Credentials, options: Options, clock: Callable[[], float]
    ) -> None:
        """Create the transport and bind its listening socket. Raises OSError."""
        super().__init__()
        self._uid = uid
        self._bind = bind
        self._credentials = credentials
        self._options = options
        self._now = clock
        self._peers: dict[str, Peer] = {}
        self._links: dict[int, PeerConnection] = {}
        self._inbox = Inbox()
        self._outbox: deque[tuple[str, bytes]] = deque()
        # Replaced atomically, because other threads read it without `_io`.
        self._up: dict[str, PeerConnection] = {}
        # Other threads replace `_wanted_peers` and `_wanted_links`, and then set `_is_changed`.
        self._wanted_peers: Mapping[str, Sequence[Address]] = {}
        self._wanted_links = self._cluster_links = Links()
        self._is_changed = False
        self._route_count = 0
        self._is_stopping = False
        self._logged: dict[str, float] = {}
        self._paused: set[PeerConnection] = set()
        # Connections with buffered TLS data, which epoll does not report.
        self._unread: set[PeerConnection] = set()
        self._looked_at = float("-inf")
        self._epoll = select.epoll()
        self._bell = _Waker()
        self._listeners = {0: listen_tcp(bind.host, bind.port)}
        self._epoll.register(self._listeners[0].fileno(), READ)
        self._epoll.register(self._bell.fileno(), READ)
        self._io = threading.Lock()
        self._is_raft_waiting = False
        self._polled_at = clock()
        self._absence = threading.Event()
        self._thread = threading.Thread(target=self._backup_loop, name="raft-io", daemon=True)

    # Raft thread interface

    def start(self) -> None:
        self._polled_at = self._now()
        self._thread.start()

    def wake(self) -> None:
        self._bell.ring()

    def poll(self, timeout_s: float) -> None:
        """Wait on the Raft thread for input, a wakeup or the timeout, then deliver the received messages."""
        self._take_io()
        try:
            deadline = self._now() + min(timeout_s, self._poll_timeout())
            # Keepalives do not end the wait. They come from every peer, and a Raft tick costs far more than reading one.
            while not self._is_stopping and self._round(0.0 if self._inbox.items else timeout_s):
                if self._inbox.items or (timeout_s := deadline - self._now()) <= 0:
                    break
        finally:
            self._polled_at = self._now()
            self._io.release()
        self._deliver()

    def _take_io(self) -> None:
        if not self._io.acquire(blocking=False):
            self._is_raft_waiting = True
            self._bell.ring()
            self._io.acquire()
            self._is_raft_waiting = False

    def transmit(self, uid: str, message: Outgoing) -> bool:
        link = self._up.get(uid)
        if link is None:
            return False
        payload = encode(message)
        if len(payload) > self._options.max_frame_bytes:
            log.error("dropping an oversized message of %d bytes to %s", len(payload), uid)
            return False
        if link.queued_bytes + len(payload) > self._options.queue_bytes:
            return False
        self._outbox.append((uid, frame(payload)))
        if self._io.acquire(blocking=False):
            try:
                self._take_outbox(self._now())
            finally:
                self._io.release()
        else:
            self._bell.ring()
        return True

    def backlog_bytes(self, uid: str) -> int:
        link = self._up.get(uid)
        return link.queued_bytes if link is not None else 0

    def heard_at(self, uid: str) -> float | None:
        link = self._up.get(uid)
        return link.heard_at if link is not None else None

    def set_peers(self, peers: Mapping[str, Sequence[Address]]) -> None:
        self._wanted_peers = dict(peers)
        self._is_changed = True
        self._bell.ring()

    def set_links(self, links: Links) -> None:
        """Set the additional cluster links. They admit no peer that `set_peers` does not. Thread-safe."""
        self._wanted_links = links
        self._is_changed = True
        self._bell.ring()

    def link_status(self) -> dict[str, dict[int, LinkStatus]]:
        """Return the state of each link that this node shares with each peer. Thread-safe."""
        return {
            uid: {
                number: LinkStatus(
                    is_up=(link := route.link) is not None and not link.is_stalled,
                    is_active=link is not None and self._up.get(uid) is link,
                )
                for number, route in peer.routes.copy().items()
                if route.addresses
            }
            for uid, peer in self._peers.copy().items()
        }

    def _deliver(self) -> None:
        items = self._inbox.items
        for _ in range(len(items)):
            uid, item, size = items.popleft()
            self._inbox.size_bytes -= size
            node = node_named(uid)
            match item:
                case ConnectionEvent.up:
                    self._onNodeConnected(node)
                case ConnectionEvent.closed:
                    self.on_closed(node)
                    self._onNodeDisconnected(node)
                case ConnectionEvent.down:
                    self._onNodeDisconnected(node)
                case message:
                    self._onMessageReceived(node, message)

    def destroy(self) -> None:
        """Stop the transport (pysyncobj interface). Idempotent."""
        if self._is_stopping:
            return
        self._is_stopping = True
        self._absence.set()
        if self._thread.is_alive() and self._thread is not threading.current_thread():
            self._thread.join(5.0)
        with self._io:
            for link in [*self._links.values()]:
                link.close()
            for listener in self._listeners.values():
                listener.close()
            self._epoll.close()

    # Backup I/O thread

    def _backup_loop(self) -> None:
        # Sleep until the Raft thread has left the connections unchecked for a whole keepalive interval.
        while not self._absence.wait(max(_BACKUP_AFTER_S, self._looked_at + self._options.keepalive_s - self._now())):
            while (
                not self._is_stopping
                and not self._is_raft_waiting
                and self._now() - self._polled_at > _BACKUP_AFTER_S
                and self._io.acquire(blocking=False)
            ):
                try:
                    self._round(_BACKUP_POLL_S)
                except Exception:
                    log.exception("raft I/O failed")
                finally:
                    self._io.release()

    # The methods below require `_io`.

    def _round(self, timeout_s: float) -> bool:
        """Run one iteration of the I/O loop, logging any exception. Return whether only peers' sockets woke it."""
        try:
            return self._do_round(timeout_s)
        except Exception:
            # An error with one peer must not break the other connections.
            log.exception("raft I/O failed")
            return False

    def _do_round(self, timeout_s: float) -> bool:
        if self._is_changed:
            self._is_changed = False
            self._take_links()
            self._take_peers()
        self._take_outbox(self._now())
        self._resume()
        events = self._epoll.poll(0.0 if self._unread else min(timeout_s, self._poll_timeout()))
        now = self._now()
        for descriptor, mask in events:
            if descriptor == self._bell.fileno():
                self._bell.hush()
            elif (link := self._links.get(descriptor)) is not None:
                self._advance(link, mask, now)
            else:
                for number, listener in self._listeners.items():
                    if descriptor == listener.fileno():
                        self._accept(number, now)
        for link in [link for link in self._unread if not link.is_paused]:
            self._advance(link, READ, now)
        if now - self._looked_at >= _CHECK_INTERVAL_S:
            self._looked_at = now
            self._check_connections(now)
        return bool(events) and all(descriptor in self._links for descriptor, _ in events)

    def _poll_timeout(self) -> float:
        """Return the poll timeout, which is longer when all peers are connected and only keepalives are due."""
        is_settled = len(self._up) == len(self._peers) and len(self._links) == self._route_count
        return self._options.keepalive_s / 2 if is_settled else _CHECK_INTERVAL_S

    def _take_links(self) -> None:
        """Listen on this node's address on each link, and close what belonged to a previous address."""
        before = self._cluster_links
        after = self._wanted_links
        for number in [number for number, address in before.own.items() if after.own.get(number) != address]:
            if (listener := self._listeners.pop(number, None)) is not None:
                self._epoll.unregister(listener.fileno())
                listener.close()
            for link in [link for link in self._links.values() if link.number == number]:
                self._drop(link)
        self._cluster_links = after
        for number in after.own.keys() - self._listeners.keys():
            try:
                # The link's interface may come up later than this daemon.
                self._listeners[number] = listen_tcp(after.own[number].host, after.own[number].port, may_be_absent=True)
            except OSError as error:
                log.error("cannot listen on link %d at %s: %s", number, after.own[number].host, error)
                continue
            self._epoll.register(self._listeners[number].fileno(), READ)

    def _take_peers(self) -> None:
        wanted = self._wanted_peers
        links = self._cluster_links
        for uid in [uid for uid in self._peers if uid not in wanted]:
            for route in self._peers[uid].routes.values():
                self._close_route(route)
            del self._peers[uid]
        for uid, addresses in wanted.items():
            peer = self._peers.setdefault(uid, Peer())
            known = links.peers.get(uid, {})
            peer.routes.setdefault(0, Route()).addresses = tuple(addresses)
            for number in peer.routes.keys() - {0, *links.own}:
                del peer.routes[number]
            for number in links.own:
                # A route without an address still accepts connections, since this node's log may be behind.
                route = peer.routes.setdefault(number, Route())
                before = route.addresses
                route.addresses = (known[number],) if number in known else ()
                if before and before != route.addresses:
                    self._close_route(route)
            if not links.own and (link := peer.routes[0].link) is not None:
                link.is_stalled = False
        self._route_count = sum(bool(route.addresses) for one in self._peers.values() for route in one.routes.values())

    def _close_route(self, route: Route) -> None:
        for link in (route.link, route.dialling):
            if link is not None:
                self._drop(link)

    def _take_outbox(self, now: float) -> None:
        touched: dict[PeerConnection, None] = {}
        while self._outbox:
            uid, data = self._outbox.popleft()
            link = self._up.get(uid)
            if link is not None:
                link.queue(data)
                touched[link] = None
        for link in touched:
            self._advance(link, 0, now)

    def _resume(self) -> None:
        """Resume reading from paused connections once the Raft thread has caught up."""
        if self._paused and self._inbox.size_bytes < _PAUSE_BYTES // 2:
            for link in self._paused:
                link.is_paused = False
                self._watch(link)
            self._paused.clear()

    def _check_connections(self, now: float) -> None:
        """Enforce timeouts, send keepalives and dial disconnected peers."""
        self._collect_keepalives(now)
        for link in list(self._links.values()):
            if link.stage is not ConnectionStage.up:
                if now > link.deadline:
                    self._fail(link, ConnectionFailed(f"timed out ({link.stage.name})"), now)
            elif now - link.heard_at > self._options.link_timeout_s and not link.is_paused:
                self._fail(link, ConnectionFailed("keepalive timeout"), now)
            elif now - link.sent_at > self._options.keepalive_s and not link.queued_bytes:
                link.queue(HELLO)
                self._advance(link, 0, now)
        for uid, peer in self._peers.items():
            if len(peer.routes) > 1:
                self._check_links(uid, peer, now)
            for number, route in peer.routes.items():
                is_wanted = route.link is None or self._needs_replacing(route.link, now)
                if not is_wanted and route.dialling is not None and route.dialling.stage is not ConnectionStage.hello:
                    # The old connection has recovered. Cancel the new one only before our hello, after which the peer
                    # uses it.
                    self._drop(route.dialling)
                if is_wanted and route.dialling is None and route.addresses and now >= route.dial_at:
                    self._dial(uid, number, route, now)

    def _collect_keepalives(self, now: float) -> None:
        """Read the keepalives that did not wake this thread, and date them by their arrival."""
        for link in [link for link in self._links.values() if now - link.heard_at > self._options.keepalive_s]:
            if link.has_hidden_keepalive():
                arrived_at = now - link.silent_s()
                self._advance(link, READ, now)
                link.heard_at = min(link.heard_at, arrived_at)

    def _is_suspect(self, link: PeerConnection, now: float) -> bool:
        return now - link.heard_at > _MAX_MISSED_KEEPALIVES * self._options.keepalive_s and not link.is_paused

    def _needs_replacing(self, link: PeerConnection, now: float) -> bool:
        """Return whether a connection keeps losing packets, or is suspect and has lost some since it fell silent.

        After a partition, TCP backoff can stall it for as long again as the outage lasted. A new connection works
        immediately. Without loss the peer is only slow, and a handshake from every node would slow it further.
        """
        if link.is_retransmitting():
            link.lost_at = now
        else:
            link.delivered_at = now
        # If only large packets are lost, the sender still hears keepalives, and the receiver loses nothing.
        is_stuck = now - link.delivered_at > (_MAX_MISSED_KEEPALIVES - 1) * self._options.keepalive_s
        return is_stuck or (link.lost_at > link.heard_at and self._is_suspect(link, now))

    def _dial(self, uid: str, number: int, route: Route, now: float) -> None:
        address = route.addresses[route.dials % len(route.addresses)]
        route.dials += 1
        self._plan_dial(uid, route, now)
        own = self._cluster_links.own.get(number, self._bind).host
        source = own if own not in ("", "0.0.0.0", "::") else ""  # noqa: S104
        # Count full rounds, so that every address gets the long timeout.
        is_patient = (route.dials // len(route.addresses)) % _LONG_DIAL_EVERY == 0
        max_wait_s = self._options.dial_timeout_s if is_patient else self._options.redial_s
        try:
            link = PeerConnection.dial(
                address, self._credentials, self._options, uid=uid, source=source, now=now, max_wait_s=max_wait_s
            )
        except (OSError, ValueError, OverflowError) as error:
            self._log_limited(uid, logging.INFO, f"cannot dial {uid} at {address.host}: {error}", now)
            return
        if route.link is not None:
            link.handshake_s = _REDIAL_HANDSHAKE_S
        link.number = number
        route.dialling = link
        self._links[link.fileno()] = link
        self._epoll.register(link.fileno(), link.watched)

    def _plan_dial(self, uid: str, route: Route, now: float) -> None:
        """Schedule the next dial, staggered between the two peers and with backoff after rejections."""
        pause = min(self._options.redial_s * 2**route.refusals, _REDIAL_MAX_S)
        route.dial_at = now + pause * (1.0 if self._uid < uid else 1.7)

    def _accept(self, number: int, now: float) -> None:
        while True:
            try:
                sock, address = self._listeners[number].accept()
            except BlockingIOError:
                return
            except OSError as error:
                log.warning("cannot accept: %s", error)
                return
            if sum(link.uid is None for link in self._links.values()) >= _MAX_HANDSHAKES:
                sock.close()
                self._log_limited("", logging.WARNING, f"too many concurrent handshakes; rejecting {address[0]}", now)
                continue
            try:
                link = PeerConnection(sock, self._credentials, self._options, uid=None, now=now)
            except OSError as error:
                sock.close()
                self._log_limited(str(address[0]), logging.INFO, f"{address[0]}: {error}", now)
                continue
            link.number = number
            self._links[link.fileno()] = link
            self._epoll.register(link.fileno(), link.watched)

    def _advance(self, link: PeerConnection, events: int, now: float) -> None:
        if self._links.get(link.fileno()) is not link:
            return
        try:
            was_shaking = link.stage in (ConnectionStage.connecting, ConnectionStage.handshake)
            payloads = link.advance(events, now)
            if was_shaking and link.stage is ConnectionStage.hello:
                self._require_peer(link)
                link.greet(self.epoch)
                payloads = link.advance(READ, now)
            for payload in payloads:
                self._receive(link, payload, now)
        except ConnectionFailed as error:
            self._fail(link, error, now)
        except (ValueError, msgspec.DecodeError) as error:
            self._fail(link, ConnectionFailed(f"invalid message: {error}", is_refusal=True), now)
        else:
            if self._links.get(link.fileno()) is link:
                self._watch(link)
                (self._unread.add if link.has_more else self._unread.discard)(link)

    def _require_peer(self, link: PeerConnection) -> None:
        if link.uid not in self._peers:
            raise ConnectionFailed(f"node {link.uid} is not a member", is_refusal=True)

    def _receive(self, link: PeerConnection, payload: bytes, now: float) -> None:
        if link.stage is ConnectionStage.hello:
            self._require_epoch(link, payload)
            self._bring_up(link, now)
            return
        if payload and link.stage is ConnectionStage.up:
            assert link.uid is not None
            try:
                message = decode(payload)
            except msgspec.DecodeError:
                # Dropping the link would cost this node its quorum during a rolling upgrade.
                if not unknown_type(payload):
                    raise
                self._log_limited(
                    "unknown type", logging.WARNING, f"ignoring a message of unknown type from node {link.uid}", now
                )
                return
            if (peer := self._peers[link.uid]).inbound is not link:
                self._follow(link.uid, peer, link, now)
            self._put(link.uid, message, len(payload))
            if self._inbox.size_bytes > _PAUSE_BYTES:
                link.is_paused = True
                self._paused.add(link)

    def _require_epoch(self, link: PeerConnection, payload: bytes) -> None:
        """Validate the hello frame and reject a peer from another epoch. A higher epoch supersedes this replica."""
        epoch = epoch_of(payload)
        if epoch is None:
            raise ConnectionFailed("invalid hello frame", is_refusal=True)
        if epoch > self.epoch:
            assert link.uid is not None
            self.superseded_by = (link.uid, epoch)
            self._bell.ring()
            raise ConnectionFailed(
                f"the peer is in epoch {epochs.text(epoch)}, but this node is in epoch {epochs.text(self.epoch)}",
                is_refusal=True,
            )
        if epoch < self.epoch:
            rival = ", from a separate recovery" if epochs.are_rivals(epoch, self.epoch) else ""
            raise ConnectionFailed(
                f"the peer is in epoch {epochs.text(epoch)}{rival}, and this cluster was recovered as epoch "
                f"{epochs.text(self.epoch)}: run 'kvorum cluster rejoin' on it",
                is_refusal=True,
            )

    def _bring_up(self, link: PeerConnection, now: float) -> None:
        """Activate a connection, resolving duplicates.

        If both peers dialled simultaneously, the lower uid's connection wins. Otherwise the newer wins, as the old one
        is dead.
        """
        uid = link.uid
        assert uid is not None
        route = self._peers[uid].routes[link.number]
        old = route.link
        if old is not None:
            dialler, old_dialler = (self._uid if one.is_dialled else uid for one in (link, old))
            # Break ties only for simultaneous dials. A later dial means that the old connection is dead on the
            # dialler's side.
            if dialler > old_dialler and now - old.up_at < self._options.keepalive_s * 2:
                raise ConnectionFailed("duplicate connection")
            self._drop(old)
        if route.dialling is link:
            route.dialling = None
        link.stage = ConnectionStage.up
        link.up_at = now
        link.working_since = now
        route.link = link
        route.refusals = 0
        if uid not in self._up:
            self._send_on(uid, link)
        log.info("%s is connected%s", uid, self._on_link(link))

    def _send_on(self, uid: str, link: PeerConnection) -> None:
        """Make `link` the connection for messages to a peer, and report that to Raft as a new connection."""
        if uid in self._up:
            self._put(uid, ConnectionEvent.down, 0)
            if self._up[uid] is not link:
                log.info("switching to link %d for %s", link.number, uid)
        self._up = {**self._up, uid: link}
        self._put(uid, ConnectionEvent.up, 0)

    def _check_links(self, uid: str, peer: Peer, now: float) -> None:
        """Update the health of a peer's connections and switch to another if it is better."""
        connections = peer.connections(self._cluster_links.order_for(uid))
        for link in connections:
            link.is_stalled = self._is_suspect(link, now) or link.is_retransmitting()
            if link.is_stalled:
                link.working_since = now
        current = self._up.get(uid)
        if (best := choose(connections, current, now)) is not None and best is not current:
            self._send_on(uid, best)

    def _follow(self, uid: str, peer: Peer, link: PeerConnection, now: float) -> None:
        """Handle the first message on a connection that the peer has switched to."""
        before = peer.inbound
        peer.inbound = link
        if before is None:
            return
        current = self._up[uid]
        order = self._cluster_links.order_for(uid)
        # A peer leaves a preferred link only if it has failed, which this node may not have noticed yet.
        is_avoided = (uid, link.number) in self._cluster_links.avoided
        if current is before and order.index(link.number) > order.index(before.number) and not is_avoided:
            before.working_since = now
            link.is_stalled = False
            current = link
        self._send_on(uid, current)

    def _on_link(self, link: PeerConnection) -> str:
        return f" on link {link.number}" if self._cluster_links.own else ""

    def _put(self, uid: str, item: AnyMessage | ConnectionEvent, size: int) -> None:
        self._inbox.size_bytes += size
        self._inbox.items.append((uid, item, size))

    def _fail(self, link: PeerConnection, error: ConnectionFailed, now: float) -> None:
        peer = self._peers.get(link.uid or "")
        if peer is not None:
            route = peer.routes[link.number]
            if error.is_refusal or link.stage is ConnectionStage.hello:
                route.refusals += 1
            # After a failed TCP connect, keep the retry time that was set when dialling started.
            if link.stage is not ConnectionStage.connecting:
                self._plan_dial(link.uid or "", route, now)
        who = (link.uid or "an unauthenticated client") + self._on_link(link)
        self._log_limited(
            who, logging.WARNING if error.is_refusal else logging.INFO, f"disconnected from {who}: {error}", now
        )
        self._drop(link, ConnectionEvent.closed if error.is_close else ConnectionEvent.down)

    def _drop(self, link: PeerConnection, fate: ConnectionEvent = ConnectionEvent.down) -> None:
        if self._links.pop(link.fileno(), None) is not None:
            with contextlib.suppress(OSError):
                self._epoll.unregister(link.fileno())
        link.close()
        self._paused.discard(link)
        self._unread.discard(link)
        if link.uid is None or (peer := self._peers.get(link.uid)) is None:
            return
        route = peer.routes[link.number]
        if route.dialling is link:
            route.dialling = None
        if route.link is link:
            route.link = None
        if self._up.get(link.uid) is not link:
            return
        order = self._cluster_links.order_for(link.uid)
        if (spare := choose(peer.connections(order), None, self._now())) is not None:
            self._send_on(link.uid, spare)
        else:
            self._up = {uid: one for uid, one in self._up.items() if one is not link}
            peer.inbound = None
            self._put(link.uid, fate, 0)

    def _watch(self, link: PeerConnection) -> None:
        if link.interest != link.watched:
            link.watched = link.interest
            self._epoll.modify(link.fileno(), link.watched)

    def _log_limited(self, about: str, level: int, text: str, now: float) -> None:
        if now - self._logged.get(about, float("-inf")) > _LOG_INTERVAL_S:
            self._logged[about] = now
            if len(self._logged) > 1000:
                self._logged.clear()
            log.log(level, "%s", text)


class _Waker:
    """An eventfd that wakes the polling thread.

    Wakeups are coalesced, so queue work before `ring` and check for it after `hush`.
    """

    def __init__(self) -> None:
        self._descriptor = os.eventfd(0, os.EFD_NONBLOCK | os.EFD_CLOEXEC)
        self._is_ringing = False
        # Close only on finalization, so that a late wakeup cannot write to a reused descriptor.
        weakref.finalize(self, os.close, self._descriptor)

    def fileno(self) -> int:
        return self._descriptor

    def ring(self) -> None:
        if not self._is_ringing:
            self._is_ringing = True
            os.eventfd_write(self._descriptor, 1)

    def hush(self) -> None:
        # Drain before clearing the flag, or a wakeup could be lost.
        with contextlib.suppress(BlockingIOError):
            os.eventfd_read(self._descriptor)
        self._is_ringing = False
