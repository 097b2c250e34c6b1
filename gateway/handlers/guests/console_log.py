"""`/nodes/{node}/{qemu,lxc}/{vmid}/console-log`: the recorded output of a guest's first console."""

from gateway.rpc_operation import rpc_operation
from gateway.schema import integer, record, text

OPERATIONS = tuple(
    rpc_operation(
        "GET",
        f"/nodes/{{node}}/{kind}/{{vmid}}/console-log",
        "GuestService/GetGuestConsoleLog",
        "Read the end of the guest's console log",
        parameters={"tail": integer("Bytes to read; default: 65536", optional=True, minimum=1, maximum=1 << 20)},
        fields={"tail": "tail_bytes"},
        result=record({"data": text()}),
        respond=lambda response: {"data": response.content.decode(errors="replace")},
    )
    for kind in ("qemu", "lxc")
)
