"""Client for BackupService and BackupJobService. `archive` is a volume ID, or an absolute path on the node."""

import os
from collections.abc import Iterator, Mapping, Sequence
from typing import TYPE_CHECKING

from kvorum.ids import node_resource
from kvorum.v1 import backup_job_pb2 as job_pb
from kvorum.v1 import backup_pb2 as pb
from kvorum.v1.backup_job_pb2_grpc import BackupJobServiceStub
from kvorum.v1.backup_pb2_grpc import BackupServiceStub

if TYPE_CHECKING:
    from kvorum.client.connection import Connection

_READ_S = 3600.0


def _node(node: str) -> str:
    return node and node_resource(node)


class BackupApi:
    """Methods that start a task return its UPID. List backups with `volumes.list(storage, content="backup")`."""

    def __init__(self, connection: "Connection") -> None:
        self._call, self._stream = connection.call, connection.stream
        self._stub, self._jobs = BackupServiceStub(connection.channel), BackupJobServiceStub(connection.channel)

    def create(self, options: Mapping[str, str], *, node: str = "", idempotency_key: str = "") -> str:
        """Back up the node's guests that the vzdump options select. Returns an empty string if there are none."""
        request = pb.CreateBackupRequest(node=_node(node), options=options)
        return str(self._call(self._stub.CreateBackup, request, idempotency_key=idempotency_key).task)

    def defaults(self, *, node: str = "", storage: str = "") -> pb.GetBackupDefaultsResponse:
        request = pb.GetBackupDefaultsRequest(node=_node(node), storage=storage)
        return self._call(self._stub.GetBackupDefaults, request)

    def restore(
        self,
        archive: str,
        vmid: int,
        *,
        node: str = "",
        storage: str = "",
        force: bool = False,
        unique: bool = False,
        start: bool = False,
        pool: str = "",
        bytes_per_second: int = 0,
        config: Mapping[str, str] | None = None,
        ignore_unpack_errors: bool = False,
        live: bool = False,
        allow_damaged: bool = False,
        idempotency_key: str = "",
    ) -> str:
        request = pb.RestoreBackupRequest(
            node=_node(node),
            archive=archive,
            vmid=vmid,
            storage=storage,
            force=force,
            unique=unique,
            start=start,
            pool=pool,
            bytes_per_second=bytes_per_second,
            config=config,
            ignore_unpack_errors=ignore_unpack_errors,
            live=live,
            allow_damaged=allow_damaged,
        )
        return str(self._call(self._stub.RestoreBackup, request, idempotency_key=idempotency_key).task)

    def restore_disk(
        self,
        archive: str,
        disk: str,
        vmid: int,
        *,
        storage: str,
        bytes_per_second: int = 0,
        allow_damaged: bool = False,
    ) -> str:
        """Add one disk of a VM's backup to an existing VM, as an unused disk."""
        request = pb.RestoreBackupDiskRequest(
            archive=archive,
            disk=disk,
            vmid=vmid,
            storage=storage,
            bytes_per_second=bytes_per_second,
            allow_damaged=allow_damaged,
        )
        return str(self._call(self._stub.RestoreBackupDisk, request).task)

    def config(self, archive: str, *, node: str = "") -> str:
        request = pb.GetBackupConfigRequest(node=_node(node), archive=archive)
        return str(self._call(self._stub.GetBackupConfig, request, timeout_s=_READ_S).config)

    def files(self, archive: str, path: str = "/", *, node: str = "") -> list[pb.BackupFile]:
        request = pb.ListBackupFilesRequest(node=_node(node), archive=archive, path=os.fsencode(path))
        return list(self._call(self._stub.ListBackupFiles, request, timeout_s=_READ_S).files)

    def download(self, archive: str, path: str, *, node: str = "") -> Iterator[pb.DownloadBackupFileResponse]:
        """Stream a file from a backup, or a directory as a tar archive."""
        request = pb.DownloadBackupFileRequest(node=_node(node), archive=archive, path=os.fsencode(path))
        return self._stream(self._stub.DownloadBackupFile, request, timeout_s=24 * _READ_S)

    def verify(self, *, archive: str = "", storage: str = "", node: str = "") -> str:
        request = pb.VerifyBackupsRequest(node=_node(node), archive=archive, storage=storage)
        return str(self._call(self._stub.VerifyBackups, request).task)

    def test(self, archive: str, *, node: str = "", storage: str = "", command: str = "", timeout_s: int = 0) -> str:
        request = pb.TestBackupRequest(
            node=_node(node), archive=archive, storage=storage, command=command, timeout_seconds=timeout_s
        )
        return str(self._call(self._stub.TestBackup, request).task)

    def plan_prune(self, storage: str, retention: str = "", *, vmid: int = 0, node: str = "") -> dict[str, str]:
        request = pb.PlanPruneRequest(node=_node(node), storage=storage, retention=retention, vmid=vmid)
        return dict(sorted(self._call(self._stub.PlanPrune, request, timeout_s=_READ_S).marks.items()))

    def prune(self, storage: str, retention: str = "", *, vmid: int = 0, node: str = "") -> str:
        request = pb.PruneBackupsRequest(node=_node(node), storage=storage, retention=retention, vmid=vmid)
        return str(self._call(self._stub.PruneBackups, request, timeout_s=_READ_S).task)

    def restore_cluster_config(self, archive: str, *, automation: bool = False, node: str = "") -> str:
        request = pb.RestoreClusterConfigRequest(node=_node(node), archive=archive, automation=automation)
        return str(self._call(self._stub.RestoreClusterConfig, request).task)

    def plan_rebuild(
        self, storage: str, *, node: str = "", archive: str = "", nodes: Sequence[str] = (), target_storage: str = ""
    ) -> pb.PlanRebuildResponse:
        """Return what a rebuild would do with the guests that come to `node`, one of the `nodes` that take part."""
        request = pb.PlanRebuildRequest(
            node=_node(node), storage=storage, archive=archive, nodes=nodes, target_storage=target_storage
        )
        return self._call(self._stub.PlanRebuild, request, timeout_s=_READ_S)

    def rebuild(
        self,
        storage: str,
        step: str,
        *,
        node: str = "",
        archive: str = "",
        nodes: Sequence[str] = (),
        target_storage: str = "",
    ) -> str:
        """Run the step `settings`, `guests` or `automation` of a rebuild."""
        request = pb.RebuildClusterRequest(
            node=_node(node), storage=storage, archive=archive, nodes=nodes, target_storage=target_storage, step=step
        )
        return str(self._call(self._stub.RebuildCluster, request).task)

    def change_password(self, storage: str, password: str, *, node: str = "") -> str:
        """Change the password of a restic repository."""
        request = pb.ChangeRepositoryPasswordRequest(node=_node(node), storage=storage, password=password)
        return str(self._call(self._stub.ChangeRepositoryPassword, request).task)

    def copy(self, options: Mapping[str, str], *, node: str = "") -> str:
        """Copy backups to a second restic repository, with the options of a copy job."""
        return str(self._call(self._stub.CopyBackups, pb.CopyBackupsRequest(node=_node(node), options=options)).task)

    def jobs(self, job: str = "", *, job_type: str = "") -> list[job_pb.BackupJob]:
        """List the backup jobs, or with `job_type` the `verify` or `copy` jobs."""
        return list(self._call(self._jobs.ListBackupJobs, job_pb.ListBackupJobsRequest(id=job, type=job_type)).jobs)

    def create_job(self, job: str, options: Mapping[str, str], *, job_type: str = "") -> str:
        request = job_pb.CreateBackupJobRequest(id=job, options=options, type=job_type)
        return str(self._call(self._jobs.CreateBackupJob, request).id)

    def update_job(
        self, job: str, options: Mapping[str, str], *, delete: Sequence[str] = (), job_type: str = ""
    ) -> None:
        request = job_pb.UpdateBackupJobRequest(id=job, options=options, delete_keys=delete, type=job_type)
        self._call(self._jobs.UpdateBackupJob, request)

    def delete_job(self, job: str, *, job_type: str = "") -> None:
        self._call(self._jobs.DeleteBackupJob, job_pb.DeleteBackupJobRequest(id=job, type=job_type))

    def run_job(self, job: str, *, job_type: str = "", node: str = "") -> job_pb.RunBackupJobResponse:
        """Run a job now. Returns the task of each node that has a part in it."""
        request = job_pb.RunBackupJobRequest(id=job, type=job_type, node=_node(node))
        return self._call(self._jobs.RunBackupJob, request, timeout_s=60.0)

    def coverage(self) -> list[job_pb.BackupCoverage]:
        return list(self._call(self._jobs.ListBackupCoverage, job_pb.ListBackupCoverageRequest()).guests)
