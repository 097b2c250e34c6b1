"""Access rules of AcmeService."""

from collections.abc import Iterator
from typing import Any

from agent.access.authz.requirements import PerRequest, Requirement, any_of, perm
from agent.access.authz.rule import (
    AUTHENTICATED,
    CHANGES_CLUSTER,
    CHANGES_NODE,
    ROOT,
    SEES_CLUSTER,
    service,
    users,
    users_only,
)
from kvorum.acme import DIRECTORIES


def _directory(request: Any, _index: Any) -> Iterator[Requirement]:
    # The node connects to the URL, and can reach networks that the caller cannot.
    if request.directory not in ("", *DIRECTORIES.values()):
        yield any_of(perm("/", "Sys.AccessNetwork"), perm("/", "Sys.Audit", "Sys.Modify"))


_DIRECTORY = "none for Let's Encrypt; for another directory, Sys.AccessNetwork on /, or Sys.Audit and Sys.Modify on /"

RULES = service(
    "AcmeService",
    ListAcmeAccounts=users(AUTHENTICATED),
    GetAcmeAccount=ROOT,
    CreateAcmeAccount=ROOT,
    UpdateAcmeAccount=ROOT,
    DeleteAcmeAccount=ROOT,
    GetAcmeDirectory=users_only(PerRequest(_directory, _DIRECTORY)),
    GetAcmeSettings=users(SEES_CLUSTER),
    UpdateAcmeSettings=users_only(CHANGES_CLUSTER),
    ListAcmePlugins=users_only(CHANGES_CLUSTER),
    CreateAcmePlugin=users_only(CHANGES_CLUSTER),
    UpdateAcmePlugin=users_only(CHANGES_CLUSTER),
    DeleteAcmePlugin=users_only(CHANGES_CLUSTER),
    ListDnsProviders=users(AUTHENTICATED),
    OrderCertificate=users_only(CHANGES_NODE),
    RenewCertificate=users_only(CHANGES_NODE),
    RevokeCertificate=users_only(CHANGES_NODE),
)
