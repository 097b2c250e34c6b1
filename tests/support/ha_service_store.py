"""An in-memory store of a three-node cluster, for tests of HaService."""

from typing import Any

import msgspec

from clusterfs.client import Listing
from ha.fencing import self_tests
from ha.keeper.incidents import Incident
from ha.leases import NORMAL
from ha.runtime.incident_publisher import STATUS_KEY, KeeperReport
from kvorum.errors import AlreadyExists, NotFound, StaleVersion
from kvorum.v1 import replica_pb2, status_pb2, store_pb2

NAMES = ("n1", "n2", "n3")


class Store:
    """The store client subset used by agent and manager."""

    def __init__(self) -> None:
        self.index = 10
        self.entries: dict[str, store_pb2.Entry] = {}
        self.reasons: list[str] = []
        self.ages = dict.fromkeys(NAMES, 0.5)
        self.connected = set(NAMES)
        # From `agent.metrics.publisher`, by node.
        self.loads: dict[str, bytes] = {}
        # Fence self-test results, by reporting node.
        self.proofs: dict[str, bytes] = {}

    def put(self, path: str, content: bytes | str) -> store_pb2.Entry:
        self.index += 1
        data = content.encode() if isinstance(content, str) else content
        self.entries[path] = store_pb2.Entry(path=path, content=data, version=self.index, placement=self.index)
        return self.entries[path]

    def text(self, path: str) -> str:
        return self.entries[path].content.decode()

    async def get(self, path: str, **_more: Any) -> store_pb2.Entry:
        if path not in self.entries:
            raise NotFound(path)
        return self.entries[path]

    async def get_at(self, path: str, **_more: Any) -> store_pb2.GetEntryResponse:
        return store_pb2.GetEntryResponse(entry=await self.get(path) if path else None, applied_index=self.index)

    async def list(self, path: str = "", **_more: Any) -> Listing:
        below = [self.entries[name] for name in sorted(self.entries) if name.startswith(f"{path}/")]
        return Listing(tuple(below), self.index)

    async def write(
        self,
        path: str,
        content: bytes,
        *,
        expected_version: int | None = None,
        absent: bool = False,
        reason: str = "",
        **_more: Any,
    ) -> store_pb2.Entry:
        there = self.entries.get(path)
        if absent and there is not None:
            raise AlreadyExists(path)
        if expected_version and (there is None or there.version != expected_version):
            raise StaleVersion(path)
        self.reasons.append(reason)
        return self.put(path, content)

    async def status(self) -> replica_pb2.GetReplicaStatusResponse:
        members = [
            replica_pb2.Member(uid=f"u-{name}", name=name, voter=True, connected=name in self.connected)
            for name in NAMES
        ]
        return replica_pb2.GetReplicaStatusResponse(active=True, quorate=True, ready=True, members=members)

    async def list_leases(self) -> replica_pb2.ListLeasesResponse:
        terms = replica_pb2.LeaseTerms(
            pause_after_ms=int(NORMAL.pause_after_s * 1000), takeover_after_ms=int(NORMAL.takeover_after_s * 1000)
        )
        leases = [
            replica_pb2.Lease(uid=f"u-{name}", incarnation=1, renewal=4, age_seconds=age_s, terms=terms)
            for name, age_s in self.ages.items()
        ]
        return replica_pb2.ListLeasesResponse(leases=leases, leader=True, quorate=True)

    async def list_status(self, *, prefix: str, **_more: Any) -> status_pb2.ListStatusResponse:
        if prefix == self_tests.STATUS_KEY:
            reported = {name: status_pb2.StatusValue(key=prefix, value=value) for name, value in self.proofs.items()}
            nodes = [status_pb2.NodeStatus(node=name, values=[value]) for name, value in reported.items()]
            return status_pb2.ListStatusResponse(nodes=nodes)
        if prefix != STATUS_KEY:
            values = {
                name: status_pb2.StatusValue(key=f"{prefix}{name}", value=load) for name, load in self.loads.items()
            }
            nodes = [status_pb2.NodeStatus(node=name, values=[value]) for name, value in values.items()]
            return status_pb2.ListStatusResponse(nodes=nodes)
        records = (Incident(kind="paused", cause="the lease is 8 s old", time=1000.0, number=1),)
        shown = KeeperReport(
            phase="live",
            cause="",
            profile="normal",
            tolerates_s=8.0,
            takeover_after_s=18.018,
            watchdog="none: nothing resets this host",
            records=records,
        )
        value = status_pb2.StatusValue(key=STATUS_KEY, value=msgspec.json.encode(shown))
        odd = status_pb2.StatusValue(key=STATUS_KEY, value=b"[1]")
        nodes = [status_pb2.NodeStatus(node="n1", values=[value]), status_pb2.NodeStatus(node="n2", values=[odd])]
        return status_pb2.ListStatusResponse(nodes=nodes)
