"""Backup of the cluster's config files as a tar archive, and their restore into a new cluster."""

import asyncio
import io
import re
import tarfile
import time
from collections.abc import Mapping
from pathlib import Path

from agent.guests.context import OperationContext
from agent.guests.inventory import parse_guest_path
from agent.storage.config import PATH as STORAGE_CFG
from agent.store.edit import load
from agent.tasks import TaskHandle
from ha.config.resources import RESOURCES_CFG
from kvorum.config import SectionConfig
from kvorum.errors import InvalidInput, Refused

from . import archives
from .defaults import default_tmpdir
from .output import output_of
from .scratch import workspace
from .vma import damaged

# The cluster's identity, membership and run-time state. A rebuilt cluster has its own.
_NOT_ARCHIVED = re.compile(
    r"\..*|[^/]*\.(pem|pub)|corosync\.conf.*|nodes/[^/]+/(?!lxc/|qemu-server/|host\.fw$|config$).*|ha/(?![^/]*\.cfg$).*"
    r"|links\.json|priv/(lock|admissions|join-tokens|recoveries)(/.*)?|priv/(?!former-guests\.json)[^/]*\.(key|json)"
    r"|backup-results/running/.*"
)
# These act on guests or nodes as soon as they exist, so they are restored after the guests.
_AUTOMATION = re.compile(r"ha/.*|jobs\.cfg|replication\.cfg")
_FILE_MAX = 4 << 20


async def export(context: OperationContext, path: Path) -> None:
    # Require quorum, so that the copy of an isolated node never displaces a current one.
    await context.inventory.all(linearizable=True)
    entries = await context.store.list(recursive=True, with_content=True)

    def write() -> None:
        with tarfile.open(path, "w") as archive:
            for entry in entries:
                if entry.content and not _NOT_ARCHIVED.fullmatch(entry.path):
                    member = tarfile.TarInfo(entry.path)
                    member.size, member.mode, member.mtime = len(entry.content), 0o600, int(time.time())
                    archive.addfile(member, io.BytesIO(entry.content))

    await asyncio.to_thread(write)


def require_config_archive(archive: str) -> None:
    if not archive.rpartition("/")[2].startswith("vzdump-config-"):
        raise InvalidInput("this is not a configuration backup", field="archive", remedy="use vzdump-config-*")


async def read_archive(context: OperationContext, handle: TaskHandle, archive: str) -> dict[str, bytes]:
    require_config_archive(archive)
    async with workspace(handle, await default_tmpdir(context)) as space:
        source = await archives.reader(await context.storages(), space, archive)
        data = await output_of([*source, space.worker("relay_tar")])
    return await asyncio.to_thread(read_files, data)


def read_files(data: bytes) -> dict[str, bytes]:
    files = {}
    try:
        with tarfile.open(fileobj=io.BytesIO(data), mode="r:") as archive:
            for member in archive:
                if {"", ".", ".."} & set(member.name.split("/")) or member.size > _FILE_MAX or member.issparse():
                    raise damaged(f"invalid member {member.name[:80]!r}")
                if member.isreg() and (content := archive.extractfile(member)):
                    files[member.name] = content.read()
    except tarfile.TarError as error:
        raise damaged(str(error)) from error
    return files


def is_secret_of(path: str, storage: str) -> bool:
    return path.rpartition(".")[0].removesuffix(".master") in (f"priv/storage/{storage}", f"priv/ceph/{storage}")


async def settings_in(
    context: OperationContext, handle: TaskHandle, files: Mapping[str, bytes], *, automation: bool
) -> dict[str, bytes]:
    """Return the settings among an archive's files, or with `automation` the HA and job files."""
    nodes = {entry.path.rpartition("/")[2] for entry in await context.store.list("nodes")}
    found = {}
    # HA acts on a resource immediately, so its rules come first.
    for path, content in sorted(files.items(), key=lambda file: (file[0] == RESOURCES_CFG, file[0])):
        if parse_guest_path(path) or _NOT_ARCHIVED.fullmatch(path) or bool(_AUTOMATION.fullmatch(path)) != automation:
            continue
        if path.startswith("nodes/") and path.split("/")[1] not in nodes:
            handle.warn(f"skipped {path}: there is no such node")
        else:
            found[path] = content
    return found


async def restore(context: OperationContext, handle: TaskHandle, archive: str, *, automation: bool) -> None:
    """Overwrite the settings, or with `automation` the HA and job files. The archive's own storage stays as it is."""
    files = await read_archive(context, handle, archive)
    guests = {file.vmid for file in await context.inventory.all(linearizable=True)}
    if guests and not automation:
        raise Refused(
            "this cluster already has guests", remedy="use 'kvorum cluster rebuild', which overwrites nothing"
        )
    if source := SectionConfig.load((await load(context.store, STORAGE_CFG))[0]).find(archive.partition(":")[0]):
        files = {path: content for path, content in files.items() if not is_secret_of(path, source.id)}
        archived = SectionConfig.load(files.get(STORAGE_CFG, b""), STORAGE_CFG)
        files[STORAGE_CFG] = archived.without(source.id).with_section(source).to_bytes()
    handle.commit()
    for path, content in (await settings_in(context, handle, files, automation=automation)).items():
        if (await load(context.store, path))[0] != content:
            await context.store.write(path, content, parents=True, reason="restore the cluster configuration")
            handle.log(f"restored {path}")
    for node, _, vmid in filter(None, map(parse_guest_path, sorted(files))):
        if vmid not in guests:
            (handle.warn if automation else handle.log)(f"guest {vmid} of node {node} is not restored yet")
