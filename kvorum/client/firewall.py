"""Client for FirewallService. Firewalls are named `cluster`, `nodes/NODE`, `guests/VMID` or `vnets/VNET`."""

from collections.abc import Mapping
from typing import TYPE_CHECKING, Any

from kvorum.v1 import firewall_pb2 as pb
from kvorum.v1.firewall_pb2_grpc import FirewallServiceStub

if TYPE_CHECKING:
    from kvorum.client.connection import Connection


class FirewallApi:
    def __init__(self, connection: "Connection") -> None:
        self._call = connection.call
        self._stub = FirewallServiceStub(connection.channel)

    def get(self, name: str) -> pb.GetFirewallResponse:
        """Return a firewall's file. `kvorum.firewall.document.FirewallFile` parses and edits it."""
        return self._call(self._stub.GetFirewall, pb.GetFirewallRequest(name=name))

    def update(self, name: str, content: bytes, *, expected_version: int, rollback_seconds: int = 0) -> list[str]:
        """Replace the file and return its warnings. With `rollback_seconds`, call `confirm` in time to keep it."""
        request = pb.UpdateFirewallRequest(
            name=name, content=content, expected_version=expected_version, rollback_seconds=rollback_seconds
        )
        return list(self._call(self._stub.UpdateFirewall, request).warnings)

    def create_entry(self, name: str, section: str, fields: Mapping[str, str], **options: Any) -> list[str]:
        """Add an entry and return the file's warnings. `options` are further fields of CreateFirewallEntryRequest."""
        request = pb.CreateFirewallEntryRequest(name=name, section=section, fields=fields, **options)
        return list(self._call(self._stub.CreateFirewallEntry, request).warnings)

    def update_entry(self, name: str, section: str, key: str, fields: Mapping[str, str], **options: Any) -> list[str]:
        """Change an entry, or the options with the section `options` and an empty key."""
        request = pb.UpdateFirewallEntryRequest(name=name, section=section, key=key, fields=fields, **options)
        return list(self._call(self._stub.UpdateFirewallEntry, request).warnings)

    def delete_entry(self, name: str, section: str, key: str, **options: Any) -> list[str]:
        request = pb.DeleteFirewallEntryRequest(name=name, section=section, key=key, **options)
        return list(self._call(self._stub.DeleteFirewallEntry, request).warnings)

    def confirm(self, name: str) -> None:
        self._call(self._stub.ConfirmFirewall, pb.ConfirmFirewallRequest(name=name))

    def revert(self, name: str) -> None:
        """Undo an unconfirmed change without waiting for its rollback."""
        self._call(self._stub.RevertFirewall, pb.RevertFirewallRequest(name=name))

    def status(self, name: str) -> pb.GetFirewallStatusResponse:
        return self._call(self._stub.GetFirewallStatus, pb.GetFirewallStatusRequest(name=name))

    def explain(self, name: str, direction: str, **packet: str) -> pb.ExplainPacketResponse:
        """Return the verdict on a packet, described by the fields of ExplainPacketRequest."""
        request = pb.ExplainPacketRequest(name=name, direction=direction, **packet)
        return self._call(self._stub.ExplainPacket, request)

    def log(self, name: str) -> list[str]:
        return list(self._call(self._stub.GetFirewallLog, pb.GetFirewallLogRequest(name=name)).lines)
