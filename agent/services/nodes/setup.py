"""SetupService: the facts that the set-up page shows about a node that is in no cluster."""

# ruff: noqa: N802 - the methods are named by the proto

import asyncio
import json
from typing import Any

from google.protobuf.timestamp_pb2 import Timestamp

from agent.host.commands import run
from agent.membership.core import MembershipContext
from agent.rpc.gateway_socket import served_fingerprint
from agent.services.registry import Registry
from ha.keeper import processes
from kvorum.v1 import setup_pb2 as pb
from kvorum.v1 import setup_pb2_grpc

TIMEOUT_S = 10.0


class SetupService(setup_pb2_grpc.SetupServiceServicer):
    def __init__(self, core: MembershipContext) -> None:
        self._core = core

    async def GetSetupState(self, request: pb.GetSetupStateRequest, context: object) -> pb.GetSetupStateResponse:
        return pb.GetSetupStateResponse(needed=self._core.needs_setup, fingerprint=served_fingerprint(self._core.paths))

    async def GetSetupHost(self, request: pb.GetSetupHostRequest, context: object) -> pb.GetSetupHostResponse:
        self._core.require_no_cluster()
        links = json.loads((await run(["ip", "-json", "address"], timeout_s=TIMEOUT_S)).stdout)
        return pb.GetSetupHostResponse(
            name=self._core.host_name(),
            addresses=usable_addresses(links),
            running_guests=await asyncio.to_thread(processes.running_guests),
            time=Timestamp(seconds=int(self._core.now().timestamp())),
        )


def usable_addresses(links: list[dict[str, Any]]) -> list[pb.GetSetupHostResponse.Address]:
    """Return the addresses in the output of `ip -json address` that can be a node's address, IPv4 first."""
    found = [
        pb.GetSetupHostResponse.Address(address=one["local"], interface=link["ifname"], dynamic=one.get("dynamic"))
        # Unused bridges such as lxcbr0 are down, and should not be the preselected choice.
        for link in sorted(links, key=lambda link: link.get("operstate") == "DOWN")
        for one in link.get("addr_info", ())
        if one.get("scope") == "global" and not one.keys() & {"temporary", "tentative", "dadfailed"}
    ]
    return sorted(found, key=lambda one: ":" in one.address)


def register(registry: Registry) -> None:
    setup_pb2_grpc.add_SetupServiceServicer_to_server(SetupService(registry.core), registry.server)
