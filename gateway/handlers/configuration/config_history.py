"""`/cluster/history` and a guest's `history`: earlier versions of configuration files."""

from typing import Any

from gateway.message_json import message_schema, message_value
from gateway.operation import Operation
from gateway.rpc_operation import rpc_operation
from gateway.schema import Schema, Value, integer, many, text
from kvorum.v1 import config_history_pb2 as pb

_PATH = text("Path in the cluster store, such as storage.cfg", max_length=255)


def _versions(response: Any) -> Value:
    return [message_value(version) for version in response.versions]


def _listing(route: str, method: str, summary: str, **parameters: Schema) -> Operation:
    result = many(message_schema(pb.ConfigVersion.DESCRIPTOR))
    return rpc_operation(
        "GET", route, f"ConfigHistoryService/{method}", summary, parameters=parameters, result=result, respond=_versions
    )


OPERATIONS = (
    _listing("/nodes/{node}/qemu/{vmid}/history", "ListGuestVersions", "List the versions of a VM's config"),
    _listing("/nodes/{node}/lxc/{vmid}/history", "ListGuestVersions", "List the versions of a container's config"),
    _listing("/cluster/history/files", "ListVersionedFiles", "List the cluster's configuration files"),
    _listing("/cluster/history/versions", "ListFileVersions", "List the versions of a file", path=_PATH),
    rpc_operation(
        "POST",
        "/cluster/history/restore",
        "ConfigHistoryService/RestoreFileVersion",
        "Restore a version of a file",
        parameters={
            "path": _PATH,
            "index": integer("The version to restore", minimum=1, maximum=2**53),
            "latest-index": integer("Fail unless this is the newest version", optional=True, minimum=1, maximum=2**53),
        },
    ),
)
