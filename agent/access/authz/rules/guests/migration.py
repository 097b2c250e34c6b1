"""Access rules of MigrationService."""

from collections.abc import Iterator
from typing import Any

from agent.access.authz import acl_paths as ask
from agent.access.authz.permissions import AclIndex
from agent.access.authz.requirements import PerRequest, Requirement, RootLogin, perm
from agent.access.authz.rule import NODES, service, users
from kvorum.config.properties import split_list


def _migration(request: Any, _acl_index: AclIndex) -> Iterator[Requirement]:
    yield perm(ask.guest, "VM.Migrate")
    for pair in split_list(request.target_storage):
        if pair != "1":
            yield perm(ask.guest, "VM.Config.Disk")
            yield perm(f"/storage/{pair.rpartition(':')[2]}", "Datastore.AllocateSpace")
    if request.force or request.migration_network:
        yield RootLogin()


MIGRATE_GUEST = users(
    PerRequest(
        _migration,
        "VM.Migrate on /vms/{vmid}; to change storages, VM.Config.Disk there and Datastore.AllocateSpace on each target; "
        "a login as root@pam to force the move or choose a network",
    )
)

RULES = service(
    "MigrationService",
    PrepareMigration=NODES,
    CheckMigration=NODES,
    GetMigrationCpu=NODES,
    SendMigrationVolume=NODES,
    SendMigrationConnections=NODES,
    TunnelMigration=NODES,
    FinishMigration=NODES,
    AbortMigration=NODES,
)
