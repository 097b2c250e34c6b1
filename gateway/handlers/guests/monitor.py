"""A VM's QEMU monitor."""

from gateway.call import Call
from gateway.handlers.shared_parameters import GUEST_PATH
from gateway.operation import HandlingNode, Operation
from gateway.rpc_operation import ask_guest
from gateway.schema import Value, text
from kvorum.errors import Refused
from kvorum.v1 import vm_pb2 as pb


async def run_command(call: Call) -> Value:
    request = pb.RunMonitorCommandRequest(command=call.text("command"))
    try:
        return (await ask_guest(call, "qemu", request)).output
    except Refused as error:
        if error.details.get("state") != "stopped":
            raise
        # Proxmox VE answers with text here, and scripts that poll every VM rely on it.
        return f"ERROR: {error.message}\n"


OPERATIONS = (
    Operation(
        method="POST",
        path="/nodes/{node}/qemu/{vmid}/monitor",
        summary="Run a QEMU monitor command",
        handler=run_command,
        rpc="VmService/RunMonitorCommand",
        privileges="Commands other than help and info need Sys.Modify on /; screendump and nmi need root@pam",
        parameters={**GUEST_PATH, "command": text("One command; 'help' lists them")},
        result=text(),
        place=HandlingNode.owner,
    ),
)
