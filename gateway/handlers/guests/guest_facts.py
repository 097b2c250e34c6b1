"""Guest search, the addresses of a node's guests, and a VM's screenshot and memory use."""

import base64

from gateway.message_json import message_schema, message_value
from gateway.rpc_operation import rpc_operation
from gateway.schema import integer, many, record, text
from kvorum.v1 import guest_facts_pb2 as pb

_VM = "/nodes/{node}/qemu/{vmid}"

OPERATIONS = (
    rpc_operation(
        "GET",
        "/cluster/search",
        "GuestFactsService/SearchGuests",
        "Find guests by name, tag, IP address, MAC address or notes",
        parameters={
            "query": text("Words that must all occur", max_length=200),
            "limit": integer("Default: 50", optional=True, minimum=1, maximum=1000),
        },
        privileges="The response keeps the guests with VM.Audit",
        result=many(message_schema(pb.GuestMatch.DESCRIPTOR)),
        respond=lambda response: [message_value(one) for one in response.matches],
    ),
    rpc_operation(
        "GET",
        "/nodes/{node}/guest-addresses",
        "GuestFactsService/ListGuestAddresses",
        "List the configured and reported IP addresses of a node's guests",
        privileges="The response keeps the guests with VM.Audit; a guest agent's addresses need VM.GuestAgent.Audit",
        result=many(message_schema(pb.GuestAddresses.DESCRIPTOR)),
        respond=lambda response: [message_value(one) for one in response.guests],
    ),
    rpc_operation(
        "GET",
        f"{_VM}/screenshot",
        "GuestFactsService/GetVmScreenshot",
        "Get an image of a running VM's display",
        result=record(
            {"png": text("Base64-encoded PNG file").source("png", lambda png: base64.b64encode(png).decode())}
        ),
    ),
    rpc_operation(
        "GET",
        f"{_VM}/memory",
        "GuestFactsService/GetVmMemory",
        "Get the memory use that a VM's balloon driver reports",
        result=message_schema(pb.GetVmMemoryResponse.DESCRIPTOR),
        respond=message_value,
    ),
)
