"""`POST /nodes/{node}/storage/{storage}/content/{volume}`: copies a volume."""

from gateway.call import Call
from gateway.errors import invalid_parameters
from gateway.handlers.shared_parameters import NODE, NODE_PATH, STORAGE, TASK
from gateway.operation import HandlingNode, Operation
from gateway.schema import Value, text
from kvorum.ids import node_resource
from kvorum.v1 import volume_copy_pb2 as pb


async def copy(call: Call) -> Value:
    source, target = _volid(call, "volume"), _volid(call, "target")
    if not source.startswith(f"{call.text('storage')}:"):
        raise invalid_parameters({"volume": f"the volume is not on storage '{call.text('storage')}'"})
    request = pb.CopyVolumeRequest(
        node=node_resource(call.text("node")),
        volid=source,
        target=target,
        target_node=call.text("target_node") and node_resource(call.text("target_node")),
    )
    return (await call.agent.ask(request)).task


def _volid(call: Call, name: str) -> str:
    volume = call.text(name)
    return volume if ":" in volume.partition("/")[0] else f"{call.text('storage')}:{volume}"


OPERATIONS = (
    Operation(
        method="POST",
        path="/nodes/{node}/storage/{storage}/content/{volume...}",
        summary="Copy a guest volume",
        handler=copy,
        rpc="VolumeCopyService/CopyVolume",
        parameters={
            **NODE_PATH,
            "storage": STORAGE,
            "volume": text("Volume ID, with or without the storage prefix", max_length=600),
            "target": text("Volume ID of the copy. Without a prefix, it is on the same storage", max_length=600),
            "target_node": NODE.as_optional(),
        },
        result=TASK,
        place=HandlingNode.named,
    ),
)
