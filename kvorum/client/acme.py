"""Client for AcmeService: automatic ordering and renewal of the certificate on port 8006."""

import base64
from collections.abc import Mapping, Sequence
from typing import TYPE_CHECKING

from kvorum.ids import node_resource
from kvorum.v1 import acme_pb2 as pb
from kvorum.v1.acme_pb2_grpc import AcmeServiceStub

if TYPE_CHECKING:
    from kvorum.client.connection import Connection

# Includes the time that the ACME server takes to respond.
DIRECTORY_TIMEOUT_S = 60.0


class AcmeApi:
    """ACME accounts and certificate orders.

    `node` defaults to the connected node and `account` to `default`. Methods that start a task return its UPID.
    """

    def __init__(self, connection: "Connection") -> None:
        self._call = connection.call
        self._stub = AcmeServiceStub(connection.channel)

    def accounts(self) -> Sequence[str]:
        return self._call(self._stub.ListAcmeAccounts, pb.ListAcmeAccountsRequest()).names

    def account(self, account: str = "") -> pb.GetAcmeAccountResponse:
        """Return an ACME account. Raises NotFound."""
        return self._call(self._stub.GetAcmeAccount, pb.GetAcmeAccountRequest(name=account))

    def directory(self, directory: str = "") -> pb.GetAcmeDirectoryResponse:
        """Fetch an ACME directory's metadata, including its terms of service. Defaults to Let's Encrypt."""
        request = pb.GetAcmeDirectoryRequest(directory=directory)
        return self._call(self._stub.GetAcmeDirectory, request, timeout_s=DIRECTORY_TIMEOUT_S)

    def register(
        self,
        contact: Sequence[str],
        *,
        tos_url: str,
        account: str = "",
        directory: str = "",
        binding: tuple[str, str] = ("", ""),
    ) -> str:
        """Register an account, accepting the terms at `tos_url`. `binding` is an external account's key ID and key."""
        request = pb.CreateAcmeAccountRequest(
            name=account,
            directory=directory,
            contact=contact,
            tos_url=tos_url,
            binding_id=binding[0],
            binding_secret=binding[1],
        )
        return self._call(self._stub.CreateAcmeAccount, request).upid

    def unregister(self, account: str = "") -> str:
        request = pb.DeleteAcmeAccountRequest(name=account)
        return self._call(self._stub.DeleteAcmeAccount, request).upid

    def settings(self, node: str = "") -> pb.GetAcmeSettingsResponse:
        request = pb.GetAcmeSettingsRequest(node=_resource(node))
        return self._call(self._stub.GetAcmeSettings, request)

    def set_names(self, names: Sequence[str], *, account: str = "", node: str = "", plugin: str = "") -> None:
        """Set the domain names for the node's certificate. An empty list stops further orders.

        `plugin` is the DNS plugin that validates them. The default is http-01.
        """
        request = pb.UpdateAcmeSettingsRequest(node=_resource(node), account=account, names=names, plugin=plugin)
        self._call(self._stub.UpdateAcmeSettings, request)

    def order(self, node: str = "", *, force: bool = False) -> str:
        request = pb.OrderCertificateRequest(node=_resource(node), force=force)
        return self._call(self._stub.OrderCertificate, request).upid

    def renew(self, node: str = "", *, force: bool = False) -> str:
        request = pb.RenewCertificateRequest(node=_resource(node), force=force)
        return self._call(self._stub.RenewCertificate, request).upid

    def revoke(self, node: str = "") -> str:
        request = pb.RevokeCertificateRequest(node=_resource(node))
        return self._call(self._stub.RevokeCertificate, request).upid

    def plugins(self, *, with_data: bool = False) -> list[pb.AcmePlugin]:
        return list(self._call(self._stub.ListAcmePlugins, pb.ListAcmePluginsRequest(with_data=with_data)).plugins)

    def add_plugin(self, name: str, options: Mapping[str, str], data: str = "") -> None:
        """Add a DNS plugin. `options` needs `api`, and `data` is the provider's NAME=VALUE lines."""
        request = pb.CreateAcmePluginRequest(id=name, type="dns", options=options, data=_encode(data))
        self._call(self._stub.CreateAcmePlugin, request)

    def update_plugin(self, name: str, options: Mapping[str, str], data: str | None = None) -> None:
        """Change a DNS plugin. An empty value deletes an option."""
        request = pb.UpdateAcmePluginRequest(id=name, options=options, data=data and _encode(data))
        self._call(self._stub.UpdateAcmePlugin, request)

    def delete_plugin(self, name: str) -> None:
        self._call(self._stub.DeleteAcmePlugin, pb.DeleteAcmePluginRequest(id=name))

    def dns_providers(self) -> list[str]:
        return list(self._call(self._stub.ListDnsProviders, pb.ListDnsProvidersRequest()).names)


def _encode(data: str) -> str:
    return base64.b64encode(data.encode()).decode()


def _resource(node: str) -> str:
    return node_resource(node) if node else ""
