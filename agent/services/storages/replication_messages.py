"""Conversion between replication's messages and their protobuf form."""

from agent.replication.plan import Snapshot, job_of
from agent.replication.protocol import Bases, Offer, OfferedVolume, Response, SetAside, StreamRequest
from kvorum.errors import InvalidInput
from kvorum.ids import Volid
from kvorum.v1 import replication_pb2 as pb


def offer_message(offer: Offer) -> pb.ReceiveReplicaRequest:
    request = pb.ReceiveReplicaRequest(
        id=offer.job_id,
        generation=offer.generation,
        snapshot=offer.snapshot,
        final=offer.is_final,
        migration_id=offer.migration_id,
    )
    for one in offer.volumes:
        snapshots = (pb.ZfsSnapshot(name=snapshot.name, guid=snapshot.guid) for snapshot in one.snapshots)
        request.volumes.add(volid=one.volid, snapshots=snapshots, quota_bytes=one.quota_bytes)
    return request


def parse_offer(request: pb.ReceiveReplicaRequest) -> Offer:
    if job_of(request.snapshot) != request.id or not request.volumes:
        raise InvalidInput("a replica needs volumes and a snapshot of its job", field="snapshot")
    volumes = []
    for one in request.volumes:
        if one.snapshots and one.snapshots[-1].name != request.snapshot:
            raise InvalidInput(f"the snapshots of {one.volid} do not end with {request.snapshot}", field="volumes")
        snapshots = tuple(Snapshot(snapshot.name, snapshot.guid) for snapshot in one.snapshots)
        volumes.append(OfferedVolume(Volid(one.volid), snapshots, one.quota_bytes))
    return Offer(request.id, request.generation, request.snapshot, tuple(volumes), request.final, request.migration_id)


def response_message(response: Response) -> pb.ReceiveReplicaResponse:
    match response:
        case Bases(by_volume):
            return pb.ReceiveReplicaResponse(bases=pb.ReplicaBases(snapshots=by_volume))
        case StreamRequest(volid, start, end, address, port):
            stream = pb.ReplicaStream(volid=volid, start=start, end=end, address=address, port=port)
            return pb.ReceiveReplicaResponse(stream=stream)
        case SetAside(volid, kept):
            return pb.ReceiveReplicaResponse(diverged=pb.DivergedVolume(volid=volid, kept_volid=kept))


def parse_response(message: pb.ReceiveReplicaResponse) -> Response | None:
    """Parse a response. Returns None for a step that only a newer version knows."""
    match message.WhichOneof("step"):
        case "bases":
            return Bases(dict(message.bases.snapshots))
        case "stream":
            stream = message.stream
            return StreamRequest(stream.volid, stream.start, stream.end, stream.address, stream.port)
        case "diverged":
            return SetAside(message.diverged.volid, message.diverged.kept_volid)
        case _:
            return None
