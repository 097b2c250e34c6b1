"""A VM's cloud-init data."""

from gateway.handlers.shared_parameters import TASK
from gateway.rpc_operation import rpc_operation
from gateway.schema import many, record, text

_PATH = "/nodes/{node}/qemu/{vmid}/cloudinit"

OPERATIONS = (
    rpc_operation(
        "GET",
        _PATH,
        "VmService/GetCloudInit",
        "List the cloud-init settings",
        result=many(record({"key": text(), "value": text()})),
        respond=lambda response: [{"key": key, "value": value} for key, value in sorted(response.settings.items())],
    ),
    rpc_operation("PUT", _PATH, "VmService/RegenerateCloudInit", "Regenerate the cloud-init drive", result=TASK),
    rpc_operation(
        "GET",
        f"{_PATH}/dump",
        "VmService/GetCloudInit",
        "Show a generated cloud-init document",
        parameters={"type": text(choices=("user", "network", "meta"))},
        result=text().source("document"),
    ),
)
