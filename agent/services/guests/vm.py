"""VmService: suspend to disk, cloud-init and the QEMU monitor."""

# ruff: noqa: N802 - the methods are named by the proto

from functools import partial
from typing import Any

from agent.access.audit_log import note_change
from agent.access.authz.authorizer import current_authorizer
from agent.access.authz.guest_options import allocates
from agent.access.authz.requirements import Requirement, RootLogin
from agent.access.authz.rule import AUTHENTICATED, CHANGES_CLUSTER
from agent.cloudinit.documents import documents
from agent.guests import ballooning, cloudinit_drive, hibernate, monitor, usb
from agent.guests.inventory import GuestFile, GuestKind
from agent.hypervisors.kvm import monitor_commands
from agent.hypervisors.kvm.monitor_commands import Access
from agent.services.guest_rpc import GuestRpcService, GuestTask, guest_task
from agent.services.registry import Registry
from kvorum.config import GuestConfig
from kvorum.config.options import redact_file
from kvorum.errors import InvalidInput, Unsupported
from kvorum.v1 import vm_pb2 as pb
from kvorum.v1 import vm_pb2_grpc

_MONITOR_NEEDS: dict[Access, Requirement] = {
    Access.audit: AUTHENTICATED,
    Access.modify: CHANGES_CLUSTER,
    Access.root: RootLogin(),
}


def register(registry: Registry) -> None:
    vm_pb2_grpc.add_VmServiceServicer_to_server(VmService(registry.context, registry.guests), registry.server)
    registry.add_undo(hibernate.SETTLE_HIBERNATION, partial(hibernate.settle, registry.guests.host))
    registry.add_loop("ballooning", partial(ballooning.run, registry.guests.host))
    registry.add_loop("USB devices", partial(usb.run, registry.guests.host, registry.guests.vms))


class VmService(GuestRpcService, vm_pb2_grpc.VmServiceServicer):
    @guest_task
    async def HibernateVm(self, request: pb.HibernateVmRequest, context: Any, file: GuestFile) -> GuestTask:
        _require_vm(file)
        storage = request.storage or hibernate.state_storage(file, await self._host.storages())
        await current_authorizer().require([("the saved memory", allocates(storage))])
        return GuestTask("qmsuspend", lambda handle: hibernate.hibernate(self._host, handle, file.vmid, storage))

    @guest_task
    async def RegenerateCloudInit(
        self, request: pb.RegenerateCloudInitRequest, context: Any, file: GuestFile
    ) -> GuestTask:
        _require_vm(file)
        return GuestTask("qmconfig", lambda handle: cloudinit_drive.regenerate(self._host, handle, file.vmid))

    async def GetCloudInit(self, request: pb.GetCloudInitRequest, context: Any) -> pb.GetCloudInitResponse:
        file = await self.find(request.name)
        _require_vm(file)
        config = GuestConfig.load(redact_file(file.text))
        document = documents(file.vmid, config, {}).get(request.type or "user")
        if document is None:
            raise InvalidInput(
                f"invalid document type {request.type!r}", field="type", remedy="use user, network or meta"
            )
        settings = {key: value for key, value in config.items() if cloudinit_drive.SETTING.fullmatch(key)}
        return pb.GetCloudInitResponse(document=document.decode(), settings=settings)

    async def RunMonitorCommand(self, request: pb.RunMonitorCommandRequest, context: Any) -> Any:
        # Both this node and the owner record and check the command.
        note_change(monitor_commands.audit_text(request.command))
        command = monitor_commands.parse(request.command)
        await current_authorizer().require([(f"'{command.name}'", _MONITOR_NEEDS[command.access])])
        file = await self.find(request.name)
        _require_vm(file)
        try:
            response = await self.forward(file, request)
        except Unsupported as error:
            if error.remedy:  # the owner's own error
                raise
            raise Unsupported(
                f"node {file.node} runs an older release that has no QEMU monitor", remedy="update that node"
            ) from None
        if response is not None:
            return response
        output = await monitor.run_command(self._host, self._runtime.vms.monitor, file, command)
        return pb.RunMonitorCommandResponse(output=output)


def _require_vm(file: GuestFile) -> None:
    if file.kind is not GuestKind.vm:
        raise Unsupported(
            f"guest {file.vmid} is a container, and this operation needs a VM", remedy="check the guest ID"
        )
