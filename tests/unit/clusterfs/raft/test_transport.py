"""Only members with a certificate from the cluster CA may connect. Nothing is read before authentication."""

import contextlib
import select
import socket
import ssl
import struct
import threading
import time
import uuid
from collections.abc import Callable
from pathlib import Path

import msgspec
import pytest

from clusterfs.raft import Address, TlsFiles
from clusterfs.raft.consensus import Consensus
from clusterfs.raft.credentials import PROTOCOL
from clusterfs.raft.frames import HELLO, FrameReader, FrameTooLong, frame
from clusterfs.raft.messages import AnyMessage, OutOfBand, decode, encode
from clusterfs.raft.transport import ConnectionEvent

from support.counting import count_calls
from support.ports import free_port
from support.raft_cluster import Authority, Cluster, until


class Stranger:
    """A raw TLS client."""

    def __init__(
        self, address: Address, tls: TlsFiles | None, *, protocol: str = PROTOCOL, version: ssl.TLSVersion | None = None
    ):
        context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
        context.check_hostname = False
        context.verify_mode = ssl.CERT_NONE
        context.set_alpn_protocols([protocol])
        if version is not None:
            context.maximum_version = version
        if tls is not None:
            context.load_cert_chain(tls.certificate, tls.key)
        self.sock = context.wrap_socket(socket.create_connection((address.host, address.port), timeout=5))

    def is_turned_away(self, data: bytes = b"") -> bool:
        """Send a hello and `data`; True if the server closes without replying."""
        try:
            self.sock.sendall(struct.pack(">I", 0) + data)
            return self.sock.recv(1) == b""
        except OSError:
            return True
        finally:
            self.sock.close()


@pytest.fixture
def single(cluster: Cluster) -> Address:
    (uid,) = cluster.found(1)
    cluster.leader()
    return cluster.addresses[uid]


def test_a_member_that_says_hello_is_answered(single: Address, cluster: Cluster) -> None:
    """Control case for the rejections below."""
    friend = str(uuid.uuid4())
    (replica,) = cluster.replicas.values()
    replica.allow_peer(friend, Address("127.0.0.1", free_port()))
    tls = cluster.authority.node(friend)
    until(lambda: not Stranger(single, tls).is_turned_away(), what="a welcome")


def test_keepalives_cause_no_raft_ticks(single: Address, cluster: Cluster, monkeypatch: pytest.MonkeyPatch) -> None:
    """Each node gets them from every other, so a large cluster would spend its idle time on ticks."""
    friend = str(uuid.uuid4())
    (replica,) = cluster.replicas.values()
    replica.allow_peer(friend, Address("127.0.0.1", free_port()))
    tls = cluster.authority.node(friend)
    until(lambda: not Stranger(single, tls).is_turned_away(), what="a welcome")
    with Stranger(single, tls).sock as link:
        link.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        ticks, begin = count_calls(monkeypatch, Consensus, "_onTick"), time.monotonic()
        for _ in range(200):
            link.sendall(struct.pack(">I", 0))
            time.sleep(0.002)
        # Timers cause up to 30 ticks a second.
        assert len(ticks) < 10 + 40 * (time.monotonic() - begin)


def test_a_keepalive_wakes_nobody_but_the_end_of_a_frame_does(single: Address, cluster: Cluster) -> None:
    friend = str(uuid.uuid4())
    ((uid, replica),) = cluster.replicas.items()
    replica.allow_peer(friend, Address("127.0.0.1", free_port()))
    tls, transport, received = cluster.authority.node(friend), replica._transport, []
    replica.listen(lambda _uid, payload: received.append(payload), lambda _connected: None)
    until(lambda: not Stranger(single, tls).is_turned_away(), what="a welcome")
    until(lambda: friend not in transport._up)
    with Stranger(single, tls).sock as peer:
        peer.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        peer.sendall(HELLO)
        until(lambda: friend in transport._up)
        link, message = transport._up[friend], frame(encode(OutOfBand(b"x")))
        peer.sendall(message)
        until(lambda: received)
        transport._take_io()
        try:
            peer.sendall(HELLO)
            until(link.has_hidden_keepalive)
            assert not select.select([link], [], [], 0.1)[0]
            arrived_before = transport._now() - 0.05
            link.heard_at -= 1
            transport._collect_keepalives(transport._now())
            assert arrived_before - 1 < link.heard_at < arrived_before
            for part in (message[:-1], message[-1:]):
                peer.sendall(part)
                assert select.select([link], [], [], 5)[0]
                transport._advance(link, select.EPOLLIN, transport._now())
        finally:
            transport._io.release()
        until(lambda: received == [b"x", b"x"], what=f"{uid} to get the split frame")


@pytest.mark.parametrize("who", ["nobody", "another CA", "unknown node", "user", "two nodes"])
def test_non_member_is_rejected(who: str, single: Address, cluster: Cluster, tmp_path: Path) -> None:
    ca, member = cluster.authority, next(iter(cluster.replicas))
    tls = {
        "nobody": lambda: None,
        "another CA": lambda: Authority(tmp_path / "other", "test").node(member),
        "unknown node": lambda: ca.node(str(uuid.uuid4())),
        "user": lambda: ca.issue("kvorum://user/root@pam"),
        "two nodes": lambda: ca.issue("kvorum://node/"),
    }[who]()
    try:
        stranger = Stranger(single, tls)
    except OSError:
        return
    assert stranger.is_turned_away(frame(b"\x81\xa4type\xa0"))


def test_tls_1_2_is_rejected(single: Address, cluster: Cluster) -> None:
    tls = cluster.authority.node(str(uuid.uuid4()))
    with pytest.raises(OSError, match=r"(?i)version|protocol|reset|eof"):
        Stranger(single, tls, version=ssl.TLSVersion.TLSv1_2)


def test_plaintext_connection_is_closed(single: Address) -> None:
    with socket.create_connection((single.host, single.port), timeout=5) as sock:
        sock.sendall(b"\x00\x00\x00\x05hello, replica")
        try:
            answer = sock.recv(1000)
        except ConnectionError:
            answer = b""
        # The handshake may fail with a TLS alert (content type 21).
        assert answer == b"" or answer[0] == 21


def test_invalid_message_disconnects_member_and_replica_continues(single: Address, cluster: Cluster) -> None:
    friend = str(uuid.uuid4())
    (replica,) = cluster.replicas.values()
    replica.allow_peer(friend, Address("127.0.0.1", free_port()))
    tls = cluster.authority.node(friend)
    until(lambda: not Stranger(single, tls).is_turned_away(), what="a welcome")
    for nonsense in (frame(b"\x80\x04K\x01."), frame(msgspec.msgpack.encode({"type": "whisper"})), b"\xff\xff\xff\xff"):
        stranger = Stranger(single, tls)
        stranger.sock.sendall(struct.pack(">I", 0) + nonsense)
        stranger.sock.settimeout(5)
        received = b""
        with pytest.MonkeyPatch.context():
            try:
                while chunk := stranger.sock.recv(1000):
                    received += chunk
            except ConnectionError:
                pass
        stranger.sock.close()
    assert replica.propose(b"still here", deadline_s=5) == 1


def test_a_message_from_a_newer_release_keeps_the_link(single, cluster, caplog):
    friend = str(uuid.uuid4())
    (replica,) = cluster.replicas.values()
    replica.allow_peer(friend, Address("127.0.0.1", free_port()))
    tls = cluster.authority.node(friend)
    until(lambda: not Stranger(single, tls).is_turned_away(), what="a welcome")
    with Stranger(single, tls).sock as sock:
        sock.sendall(struct.pack(">I", 0) + frame(msgspec.msgpack.encode({"type": "future"})))
        until(lambda: "message of unknown type" in caplog.text, what="a warning")
        assert "invalid message" not in caplog.text
        assert sock.recv(1)


def test_server_with_another_nodes_certificate_is_rejected(cluster: Cluster) -> None:
    """An impostor listens at n2's address."""
    uids = sorted(str(uuid.uuid4()) for _ in range(2))
    cluster.founders = {uid: cluster.address(uid) for uid in uids}
    cluster.start(uids[0])
    impostor = str(uuid.uuid4())
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    tls = cluster.authority.node(impostor)
    context.load_cert_chain(tls.certificate, tls.key)
    context.set_alpn_protocols([PROTOCOL])
    received = b""
    with socket.create_server((cluster.addresses[uids[1]].host, cluster.addresses[uids[1]].port)) as server:
        server.settimeout(10)
        sock, _ = server.accept()
        try:
            with context.wrap_socket(sock, server_side=True) as secured:
                secured.settimeout(5)
                secured.sendall(struct.pack(">I", 0))
                received = secured.recv(100)
        except OSError:
            pass
    assert received == b""
    assert cluster.replicas[uids[0]].status().members[uids[1]] is False


def test_a_replica_listens_on_its_own_address_only(single: Address) -> None:
    with pytest.raises(ConnectionRefusedError):
        socket.create_connection(("127.0.0.2", single.port), timeout=2)


def test_broken_link_reconnects(cluster: Cluster) -> None:
    first, second = cluster.found(2)
    cluster.leader()
    transport = cluster.replicas[first]._transport
    assert transport is not None
    for _ in range(3):
        link = transport._up[second]
        assert link._tls is not None
        with contextlib.suppress(OSError):  # if both sides dialled, this duplicate link may already be closed
            link._tls.shutdown(socket.SHUT_RDWR)
        until(lambda old=link: transport._up.get(second, old) is not old, timeout_s=10)
    until(lambda: all(cluster.replicas[first].status().members.values()), timeout_s=10)


def test_silent_link_is_replaced_before_timeout(cluster: Cluster) -> None:
    """Simulates TCP retransmission backoff after a partition."""
    cluster.with_options(link_timeout_s=60.0, keepalive_s=0.1)
    first, second = cluster.found(2)
    cluster.leader()
    ends = []
    for one, other in ((first, second), (second, first)):
        transport = cluster.replicas[one]._transport
        assert transport is not None
        ends.append((transport, other, transport._up[other]))
        # Neither side reads from the link or closes it.
        transport._up[other].has_hidden_keepalive = lambda: False
        transport._up[other].is_retransmitting = lambda: True
        transport._epoll.modify(transport._up[other].fileno(), 0)
    for transport, other, silent in ends:
        until(lambda t=transport, o=other, s=silent: t._up.get(o, s) is not s, timeout_s=15, what="another link")
    cluster.replicas[cluster.leader()].propose(b"x", deadline_s=5)


def test_link_silent_only_for_higher_uid_is_replaced_without_close(cluster: Cluster) -> None:
    """After a partition, TCP may recover much sooner in one direction."""
    cluster.with_options(link_timeout_s=60.0, keepalive_s=0.1)
    low, high = sorted(cluster.found(2))
    cluster.leader()
    lower, higher = (cluster.replicas[uid]._transport for uid in (low, high))
    assert lower is not None and higher is not None
    dial = higher._dial
    # Make sure the active link was dialled by the lower UID.
    higher._dial = lambda *_: None  # type: ignore[method-assign]
    while not (low in higher._up and high in lower._up and lower._up[high].is_dialled):
        if high in lower._up and (tls := lower._up[high]._tls) is not None and not lower._up[high].is_dialled:
            with contextlib.suppress(OSError):
                tls.shutdown(socket.SHUT_RDWR)
        time.sleep(0.05)
    time.sleep(0.5)
    reported: list[object] = []
    for one in (lower, higher):

        def put(uid: str, item: AnyMessage | ConnectionEvent, size: int, tell: Callable[..., None] = one._put) -> None:
            reported.append(item)
            tell(uid, item, size)

        one._put = put  # type: ignore[method-assign]
    higher._dial = dial  # type: ignore[method-assign]
    silent = higher._up[low]
    silent.has_hidden_keepalive = lambda: False
    # This side's own retransmission succeeds before the silence is long enough for a new connection.
    silent.is_retransmitting = lambda: silent.lost_at <= silent.heard_at
    higher._epoll.modify(silent.fileno(), 0)
    until(lambda: higher._up.get(low, silent) is not silent, timeout_s=15, what="another link")
    until(lambda: not lower._up[high].is_dialled, timeout_s=15, what="another link of the lower one's")
    assert ConnectionEvent.closed not in reported
    cluster.replicas[cluster.leader()].propose(b"x", deadline_s=5)


def test_a_connection_that_delivers_only_keepalives_is_replaced(cluster):
    """A full queue or a wrong MTU drops large packets only, so the sender still hears its peer."""
    cluster.with_options(link_timeout_s=60.0, keepalive_s=0.1)
    first, second = cluster.found(2)
    cluster.leader()
    sender = cluster.replicas[first]._transport
    until(lambda: len(sender._links) == 1 and second in sender._up)
    (lossy := sender._up[second]).is_retransmitting = lambda: True
    until(lambda: sender._up.get(second, lossy) is not lossy, timeout_s=15, what="another link")


def test_a_peer_that_is_only_slow_is_not_dialled_again(cluster):
    """Its kernel still acknowledges. Handshakes from every other node would keep an overloaded node from recovering."""
    cluster.with_options(link_timeout_s=60.0, keepalive_s=0.1)
    first, second = cluster.found(2)
    cluster.leader()
    waiting, slow = (cluster.replicas[uid]._transport for uid in (first, second))
    until(lambda: len(waiting._links) == len(slow._links) == 1 and second in waiting._up)
    route = waiting._peers[second].routes[0]
    slow._take_io()
    try:
        dials, begin = route.dials, waiting._now()
        until(lambda: waiting._looked_at > begin + 1.0)
        assert route.dials == dials
    finally:
        slow._io.release()


def test_links_stay_up_while_raft_thread_is_busy(cluster: Cluster) -> None:
    """As during a snapshot load: a backup thread sends keepalives for several link timeouts."""
    silence_s = 0.8
    cluster.with_options(link_timeout_s=silence_s, keepalive_s=0.1)
    cluster.found(3)
    leader, busy = cluster.leader(), cluster.follower()
    transport, consensus = cluster.replicas[leader]._transport, cluster.replicas[busy]._consensus
    assert transport is not None and consensus is not None
    is_over = threading.Event()
    begin, link = transport._now(), transport._up[busy]
    consensus.call_soon(lambda: is_over.wait(60) and None)
    try:
        until(lambda: (transport.heard_at(busy) or 0.0) > begin + 3 * silence_s, what="a sign of life")
        assert transport._up[busy] is link
    finally:
        is_over.set()


def test_an_oversized_frame_is_refused_from_its_length_alone() -> None:
    with pytest.raises(FrameTooLong):
        FrameReader(1000).feed(struct.pack(">I", 1001))


def test_frames_are_reassembled_from_any_split() -> None:
    payloads = [b"a", b"b" * 300, b"c" * 7]
    stream = b"".join(map(frame, payloads)) + struct.pack(">I", 0)
    for size in (1, 2, 3, 5, 64, 1000):
        reader = FrameReader(1000)
        found = [p for start in range(0, len(stream), size) for p in reader.feed(stream[start : start + size])]
        assert found == [*payloads, b""]


@pytest.mark.parametrize(
    "payload", [b"", b"\x80", b"\x90", msgspec.msgpack.encode({"type": "forward", "commands": "x"})]
)
def test_only_our_messages_decode(payload: bytes) -> None:
    with pytest.raises(msgspec.DecodeError):
        decode(payload)


def test_wire_format_is_msgpack_not_pickle(cluster: Cluster, monkeypatch: pytest.MonkeyPatch) -> None:
    """Every payload sent by a cluster decodes as msgpack and not as pickle."""
    import pickletools

    from clusterfs.raft import transport

    sent: list[bytes] = []

    def recording(payload: bytes) -> bytes:
        sent.append(payload)
        return frame(payload)

    monkeypatch.setattr(transport, "frame", recording)
    cluster.found(3)
    follower = cluster.follower()
    cluster.replicas[follower].propose(b"x", deadline_s=5)
    newcomer = str(uuid.uuid4())
    cluster.start(newcomer, joining=True)
    cluster.replicas[follower].add_member(newcomer, cluster.address(newcomer), deadline_s=10)
    kinds = {msgspec.msgpack.decode(payload)["type"] for payload in sent}
    assert {"append_entries", "append_reply", "forward", "forwarded", "request_vote", "change_member"} <= kinds
    for payload in sent:
        with pytest.raises(Exception):  # noqa: B017
            list(pickletools.genops(payload))
    for path in cluster.directory.rglob("*"):
        if path.is_file() and path.name in ("log", "snapshot"):
            assert b"pysyncobj" not in path.read_bytes().lower() and b"\x80\x02" not in path.read_bytes()[:2]
