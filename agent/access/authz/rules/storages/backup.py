"""Access rules of BackupService and BackupJobService.

The service checks selected guests, the default storage, jobs and restored settings.
"""

from collections.abc import Iterator, Mapping
from types import SimpleNamespace
from typing import Any

from agent.access.authz import acl_paths as ask
from agent.access.authz import volumes
from agent.access.authz.guest_options import HOST_ACCESS, on_guest
from agent.access.authz.requirements import PerRequest, Principal, Requirement, all_of, any_of, perm
from agent.access.authz.rule import (
    AUTHENTICATED,
    CHANGES_CLUSTER,
    ROOT,
    SEES_CLUSTER,
    SEES_STORAGE,
    service,
    users,
)
from kvorum.config.backup import BACKUP_OPTIONS, COPY_JOB, parse_options
from kvorum.config.properties import split_list
from kvorum.config.user_cfg import parse_pool_name
from kvorum.ids import parse_vmid

from .storage import MANAGES_STORAGES

_READING = (
    "Datastore.Allocate on the backup's storage, or Datastore.AllocateSpace there and VM.Backup on its guest; "
    "Sys.Modify on / and VM.Config.Disk on /vms for a path"
)


def _created(request: Any, _index: Any) -> Iterator[Requirement]:
    options = parse_options({key: value for key, value in request.options.items() if key != "dumpdir"})
    if request.options.get("dumpdir"):
        # As for reading an archive by its path. Old archives in the directory may be pruned.
        yield from (HOST_ACCESS, perm("/vms", "VM.Config.Disk"), perm("/storage", "Datastore.Allocate"))
    if "storage" in options:
        yield perm(f"/storage/{options['storage']}", "Datastore.AllocateSpace")
    yield from (perm(f"/vms/{vmid}", "VM.Backup") for vmid in options.guests())
    if "storage" in options and options["prune-backups"]:
        yield perm(f"/storage/{options['storage']}", "Datastore.Allocate")
    # A default value counts too, because it overrides vzdump.conf.
    given = (BACKUP_OPTIONS[key] for key in options)
    if any(not one.privilege and (one.type != "boolean" or options.flag(one.name)) for one in given):
        yield HOST_ACCESS
    yield from (need for _, need in _needs_of_hooks(options))


def needs_of_job(options: Mapping[str, str], default_storage: str) -> Iterator[tuple[str, Requirement]]:
    """Yield what it takes, besides Sys.Modify, to create a job with these options or to change one that has them."""
    yield "storage", perm(f"/storage/{options.get('storage') or default_storage}", "Datastore.Allocate")
    if target := options.get("target"):
        yield "target", perm(f"/storage/{target}", "Datastore.Allocate")
    if pool := options.get("pool"):
        yield "pool", perm(f"/pool/{parse_pool_name(pool)}", "VM.Backup")
    yield from _needs_of_hooks(options)


def _needs_of_hooks(options: Mapping[str, str]) -> Iterator[tuple[str, Requirement]]:
    """Yield the permissions on the selected guests for a hook script or a host path."""
    for key in filter(options.get, ("script", "tmpdir")):
        paths = [f"/vms/{parse_vmid(word)}" for word in split_list(options.get("vmid", ""))]
        paths += [f"/pool/{parse_pool_name(options['pool'])}"] if options.get("pool") else []
        is_all = options.get("all", "0") != "0" or options.get("exclude")
        yield from ((key, perm(path, "VM.Config.Options")) for path in (["/vms"] if is_all or not paths else paths))


def _defaults(request: Any, _index: Any) -> Iterator[Requirement]:
    if request.storage:
        yield SEES_STORAGE


def _read(request: Any, index: Any) -> Iterator[Requirement]:
    if request.archive.startswith("/"):
        # The file may hold any guest's disks.
        yield from (HOST_ACCESS, perm("/vms", "VM.Config.Disk"))
    else:
        yield from volumes.read(SimpleNamespace(volid=request.archive), index)


def _restored(request: Any, index: Any) -> Iterator[Requirement]:
    yield from _read(request, index)
    new = on_guest(vmid := parse_vmid(request.vmid), request.pool, "VM.Allocate")
    yield any_of(new, perm(f"/vms/{vmid}", "VM.Backup")) if request.force else new


def _disk_restored(request: Any, index: Any) -> Iterator[Requirement]:
    yield from _read(request, index)
    yield perm(f"/vms/{parse_vmid(request.vmid)}", "VM.Config.Disk")
    yield perm(ask.storage, "Datastore.AllocateSpace")


def _verified(request: Any, index: Any) -> Iterator[Requirement]:
    yield from _read(request, index) if request.archive else [perm(ask.storage, "Datastore.Allocate")]


def _copied(request: Any, _index: Any) -> Iterator[Requirement]:
    options = parse_options(request.options, job_type=COPY_JOB)
    yield from (perm(f"/storage/{options[key]}", "Datastore.Allocate") for key in ("storage", "target"))


def _pruned(request: Any, _index: Any) -> Iterator[Requirement]:
    whole = perm(ask.storage, "Datastore.Allocate")
    own = all_of(perm(ask.storage, "Datastore.AllocateSpace"), perm(f"/vms/{request.vmid}", "VM.Backup"))
    yield any_of(whole, own) if request.vmid else whole


def _visible_marks(response: Any, principal: Principal) -> None:
    """Keep the backups of guests with VM.Audit or VM.Backup, or all with Datastore.Allocate on the storage."""
    may_see = principal.judge("VM.Audit", "VM.Backup", is_any_enough=True)
    for volid in list(response.marks):
        storage, _, name = volid.partition(":")
        owners = volumes.owners_of_backup(name, principal.acl_index)
        if not (principal.may(f"/storage/{storage}", "Datastore.Allocate") or any(map(may_see, owners))):
            del response.marks[volid]


def _visible_guests(response: Any, principal: Principal) -> None:
    """Keep the guests with VM.Audit."""
    may_see = principal.judge("VM.Audit")
    for index in reversed(range(len(response.guests))):
        if not may_see(f"/vms/{response.guests[index].vmid}"):
            del response.guests[index]


_READS = users(PerRequest(_read, _READING))
_MAY_PRUNE = PerRequest(
    _pruned, "Datastore.Allocate on the storage; for one guest, Datastore.AllocateSpace and VM.Backup"
)
_JOB = users(
    PerRequest(
        lambda _request, _index: [CHANGES_CLUSTER],
        "Sys.Modify on /; Datastore.Allocate on the job's storages; VM.Backup on its pool; VM.Config.Options on its "
        "guests for script and tmpdir",
    )
)
RULES = service(
    "BackupService",
    CreateBackup=users(
        PerRequest(
            _created,
            "VM.Backup on each guest and Datastore.AllocateSpace on the storage; Datastore.Allocate for prune-backups; "
            "Sys.Modify on / for bwlimit, ionice, performance, restore-test, cluster-config, script and tmpdir; "
            "VM.Config.Options on each guest for the last two; "
            "Sys.Modify on /, VM.Config.Disk on /vms and Datastore.Allocate on /storage for dumpdir",
        )
    ),
    RestoreBackup=users(PerRequest(_restored, f"VM.Allocate on /vms/{{vmid}}, or VM.Backup to overwrite; {_READING}")),
    RestoreBackupDisk=users(
        PerRequest(
            _disk_restored, f"VM.Config.Disk on /vms/{{vmid}}; Datastore.AllocateSpace on the storage; {_READING}"
        )
    ),
    GetBackupDefaults=users(PerRequest(_defaults, "Datastore.Audit or Datastore.AllocateSpace on a given storage")),
    GetBackupConfig=_READS,
    ListBackupFiles=_READS,
    DownloadBackupFile=_READS,
    VerifyBackups=users(PerRequest(_verified, _READING)),
    CopyBackups=users(PerRequest(_copied, "Datastore.Allocate on both storages")),
    TestBackup=users(all_of(CHANGES_CLUSTER, PerRequest(_read, _READING))),
    PlanPrune=users(SEES_STORAGE, prune=_visible_marks),
    PruneBackups=users(_MAY_PRUNE),
    RestoreClusterConfig=ROOT,
    PlanRebuild=ROOT,
    RebuildCluster=ROOT,
    ChangeRepositoryPassword=users(MANAGES_STORAGES),
) | service(
    "BackupJobService",
    ListBackupJobs=users(SEES_CLUSTER),
    CreateBackupJob=_JOB,
    UpdateBackupJob=_JOB,
    RunBackupJob=_JOB,
    DeleteBackupJob=users(CHANGES_CLUSTER),
    ListBackupCoverage=users(AUTHENTICATED, prune=_visible_guests),
)
