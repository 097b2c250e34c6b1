"""Client for GuestService. Long-running operations return a task UPID for use with `Client.tasks`.

Repeating a request with the same `idempotency_key` within a day returns the original task. With `validate_only`, a
method raises any validation error, changes nothing and returns an empty UPID.
"""

from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import suppress
from typing import TYPE_CHECKING

from kvorum.errors import AlreadyExists
from kvorum.ids import guest_resource, node_resource
from kvorum.v1 import clone_pb2, guest_facts_pb2
from kvorum.v1 import guest_pb2 as pb
from kvorum.v1.clone_pb2_grpc import CloneServiceStub
from kvorum.v1.guest_facts_pb2_grpc import GuestFactsServiceStub
from kvorum.v1.guest_pb2_grpc import GuestServiceStub

if TYPE_CHECKING:
    from kvorum.client.connection import Connection


_ID_ATTEMPTS = 100


def current_settings(guest: pb.Guest) -> dict[str, str]:
    """Return a guest's settings without its pending changes."""
    settings = dict(guest.config)
    for change in guest.pending:
        if change.HasField("current"):
            settings[change.key] = change.current
        else:
            settings.pop(change.key, None)
    return settings


class GuestApi:
    def __init__(self, connection: "Connection") -> None:
        self._call = connection.call
        self._stub = GuestServiceStub(connection.channel)
        self._clones = CloneServiceStub(connection.channel)
        self._facts = GuestFactsServiceStub(connection.channel)

    def list(
        self, *, node: str = "", kind: pb.GuestKind.ValueType = pb.GUEST_KIND_UNSPECIFIED
    ) -> pb.ListGuestsResponse:
        """List guests. `unreachable_nodes` names the nodes that did not respond."""
        request = pb.ListGuestsRequest(node=node_resource(node) if node else "", kind=kind)
        return self._call(self._stub.ListGuests, request)

    def each(
        self, *, node: str = "", kind: pb.GuestKind.ValueType = pb.GUEST_KIND_UNSPECIFIED, page_size: int = 200
    ) -> Iterator[pb.Guest]:
        """Iterate over guests in ID order, fetching pages as needed."""
        request = pb.ListGuestsRequest(node=node_resource(node) if node else "", kind=kind, page_size=page_size)
        while True:
            response = self._call(self._stub.ListGuests, request)
            yield from response.guests
            if not response.next_page_token:
                return
            request.page_token = response.next_page_token

    def search(self, query: str, *, limit: int = 0) -> Sequence[guest_facts_pb2.GuestMatch]:
        """Find the guests whose ID, name, tags, IP or MAC addresses, or notes contain every word of the query."""
        request = guest_facts_pb2.SearchGuestsRequest(query=query, limit=limit)
        return [*self._call(self._facts.SearchGuests, request).matches]

    def get(self, vmid: int) -> pb.Guest:
        return self._call(self._stub.GetGuest, pb.GetGuestRequest(name=guest_resource(vmid))).guest

    def next_id(self) -> int:
        return self._call(self._stub.GetNextGuestId, pb.GetNextGuestIdRequest()).vmid

    def _with_id(self, vmid: int, send: Callable[[int], str]) -> str:
        """Call `send` with `vmid`. For 0, use the next free ID, and retry if another client takes it first."""
        for _ in range(0 if vmid else _ID_ATTEMPTS):
            with suppress(AlreadyExists):
                return send(self.next_id())
        return send(vmid or self.next_id())

    def create(
        self,
        vmid: int,
        kind: pb.GuestKind.ValueType,
        config: Mapping[str, str],
        *,
        node: str = "",
        template: str = "",
        password: str = "",
        ssh_public_keys: str = "",
        start: bool = False,
        pool: str = "",
        idempotency_key: str = "",
        validate_only: bool = False,
    ) -> str:
        """Create a guest. With `vmid` 0 it gets a free ID, which is the subject of the returned task."""
        request = pb.CreateGuestRequest(
            pool=pool,
            kind=kind,
            node=node_resource(node) if node else "",
            config=dict(config),
            template=template,
            password=password,
            ssh_public_keys=ssh_public_keys,
            start=start,
            validate_only=validate_only,
        )

        def send(chosen: int) -> str:
            request.vmid = chosen
            return str(self._call(self._stub.CreateGuest, request, idempotency_key=idempotency_key).task)

        return self._with_id(vmid, send)

    def clone(
        self,
        vmid: int,
        new_vmid: int = 0,
        *,
        full: bool | None = None,
        snapshot: str = "",
        storage: str = "",
        image_format: str = "",
        node: str = "",
        name: str = "",
        description: str = "",
        pool: str = "",
        idempotency_key: str = "",
    ) -> str:
        """Clone a guest, to a free ID if `new_vmid` is 0. By default, only clones of a template are linked."""
        request = clone_pb2.CloneGuestRequest(
            name=guest_resource(vmid),
            full=full,
            snapshot=snapshot,
            storage=storage,
            format=image_format,
            target_node=node_resource(node) if node else "",
            display_name=name,
            description=description,
            pool=pool,
        )

        def send(chosen: int) -> str:
            request.new_vmid = chosen
            return str(self._call(self._clones.CloneGuest, request, idempotency_key=idempotency_key).task)

        return self._with_id(new_vmid, send)

    def make_template(self, vmid: int, *, idempotency_key: str = "") -> str:
        request = clone_pb2.MakeTemplateRequest(name=guest_resource(vmid))
        return str(self._call(self._clones.MakeTemplate, request, idempotency_key=idempotency_key).task)

    def unlock(self, vmid: int) -> None:
        """Remove a stale config lock. Raises Locked while a task is working on the guest."""
        self._call(self._stub.UnlockGuest, pb.UnlockGuestRequest(name=guest_resource(vmid)))

    def mount(self, vmid: int) -> str:
        """Lock a stopped container, and mount its volumes on its node. Return the task's UPID."""
        return str(self._call(self._stub.MountContainer, pb.MountContainerRequest(name=guest_resource(vmid))).task)

    def unmount(self, vmid: int) -> str:
        """Unmount a container's volumes and remove its lock. Return the task's UPID."""
        return str(self._call(self._stub.UnmountContainer, pb.UnmountContainerRequest(name=guest_resource(vmid))).task)

    def trim(self, vmid: int, *, root_only: bool = False) -> str:
        """Discard the unused blocks of a container's volumes. Return the task's UPID."""
        request = pb.TrimContainerRequest(name=guest_resource(vmid), root_only=root_only)
        return str(self._call(self._stub.TrimContainer, request).task)

    def update(
        self,
        vmid: int,
        config: Mapping[str, str],
        *,
        delete_keys: Sequence[str] = (),
        revert_keys: Sequence[str] = (),
        erase: bool = False,
        expected_version: int = 0,
        validate_only: bool = False,
    ) -> pb.Guest:
        request = pb.UpdateGuestRequest(
            name=guest_resource(vmid),
            config=dict(config),
            delete_keys=list(delete_keys),
            revert_keys=revert_keys,
            erase=erase,
            expected_version=expected_version,
            validate_only=validate_only,
        )
        return self._call(self._stub.UpdateGuest, request).guest

    def update_later(
        self,
        vmid: int,
        config: Mapping[str, str],
        *,
        delete_keys: Sequence[str] = (),
        expected_version: int = 0,
        idempotency_key: str = "",
    ) -> str:
        """Validate a config change now and queue a task that applies it. Return the task's UPID."""
        request = pb.UpdateGuestRequest(
            name=guest_resource(vmid),
            config=dict(config),
            delete_keys=list(delete_keys),
            expected_version=expected_version,
            as_task=True,
        )
        return self._call(self._stub.UpdateGuest, request, idempotency_key=idempotency_key).task

    def delete(
        self,
        vmid: int,
        *,
        purge: bool = False,
        free_unreferenced: bool = False,
        idempotency_key: str = "",
        validate_only: bool = False,
    ) -> str:
        request = pb.DeleteGuestRequest(
            name=guest_resource(vmid), purge=purge, free_unreferenced=free_unreferenced, validate_only=validate_only
        )
        return self._call(self._stub.DeleteGuest, request, idempotency_key=idempotency_key).task

    def start(self, vmid: int, *, idempotency_key: str = "") -> str:
        response = self._call(
            self._stub.StartGuest, pb.StartGuestRequest(name=guest_resource(vmid)), idempotency_key=idempotency_key
        )
        return response.task

    def shutdown(self, vmid: int, *, timeout_s: int = 0, force_stop: bool = False, idempotency_key: str = "") -> str:
        request = pb.ShutdownGuestRequest(name=guest_resource(vmid), timeout_seconds=timeout_s, force_stop=force_stop)
        return self._call(self._stub.ShutdownGuest, request, idempotency_key=idempotency_key).task

    def stop(self, vmid: int, *, idempotency_key: str = "") -> str:
        response = self._call(
            self._stub.StopGuest, pb.StopGuestRequest(name=guest_resource(vmid)), idempotency_key=idempotency_key
        )
        return response.task

    def reboot(self, vmid: int, *, timeout_s: int = 0, idempotency_key: str = "") -> str:
        request = pb.RebootGuestRequest(name=guest_resource(vmid), timeout_seconds=timeout_s)
        return self._call(self._stub.RebootGuest, request, idempotency_key=idempotency_key).task

    def reset(self, vmid: int, *, idempotency_key: str = "") -> str:
        response = self._call(
            self._stub.ResetGuest, pb.ResetGuestRequest(name=guest_resource(vmid)), idempotency_key=idempotency_key
        )
        return response.task

    def suspend(self, vmid: int, *, idempotency_key: str = "") -> str:
        response = self._call(
            self._stub.SuspendGuest, pb.SuspendGuestRequest(name=guest_resource(vmid)), idempotency_key=idempotency_key
        )
        return response.task

    def resume(self, vmid: int, *, idempotency_key: str = "") -> str:
        response = self._call(
            self._stub.ResumeGuest, pb.ResumeGuestRequest(name=guest_resource(vmid)), idempotency_key=idempotency_key
        )
        return response.task

    def send_keys(self, vmid: int, keys: Sequence[str]) -> None:
        """Send a key combination using QEMU key names, such as `["ctrl", "alt", "delete"]`."""
        self._call(self._stub.SendGuestKeys, pb.SendGuestKeysRequest(name=guest_resource(vmid), keys=keys))

    def migrate(
        self,
        vmid: int,
        target_node: str,
        *,
        with_local_disks: bool = False,
        bandwidth_limit: int = 0,
        restart: bool = False,
        target_storage: str = "",
        network: str = "",
        shutdown_timeout_s: int = 0,
        with_conntrack_state: bool = True,
        idempotency_key: str = "",
        validate_only: bool = False,
    ) -> str:
        """Start a migration and return its UPID.

        `bandwidth_limit` is in bytes per second (0: unlimited). `restart` stops a running container and starts it on
        the target.
        """
        request = pb.MigrateGuestRequest(
            name=guest_resource(vmid),
            target_node=node_resource(target_node),
            with_local_disks=with_local_disks,
            bandwidth_limit=bandwidth_limit,
            restart=restart,
            target_storage=target_storage,
            migration_network=network,
            without_conntrack_state=not with_conntrack_state,
            shutdown_timeout_seconds=shutdown_timeout_s,
            validate_only=validate_only,
        )
        return self._call(self._stub.MigrateGuest, request, idempotency_key=idempotency_key).task

    def console_log(self, vmid: int, *, tail_bytes: int = 0) -> bytes:
        request = pb.GetGuestConsoleLogRequest(name=guest_resource(vmid), tail_bytes=tail_bytes)
        return self._call(self._stub.GetGuestConsoleLog, request).content

    def container_interfaces(self, vmid: int) -> Sequence[pb.ContainerInterface]:
        request = pb.ListContainerInterfacesRequest(name=guest_resource(vmid))
        return self._call(self._stub.ListContainerInterfaces, request).interfaces
