"""Listing and downloading single files of a backup, whatever its format."""

import json
import os
from collections.abc import AsyncGenerator
from contextlib import aclosing
from typing import Any

from agent.guests.context import OperationContext
from agent.storage import Storages
from agent.tasks.inline import InlineHandle

from . import archives
from .defaults import default_tmpdir
from .incremental import container
from .incremental.tree import open_tree
from .output import output_of
from .scratch import Pipeline, Workspace, workspace
from .vm_files.sessions import VmFiles


async def list_files(context: OperationContext, vms: VmFiles, archive: str, path: bytes) -> Any:
    """Return the rows of `tar_stream.list_directory`."""
    if archives.archive_name(archive).type == "qemu":
        return json.loads(b"".join([data async for data in vms.request(archive, "list", path)]))
    storages, name = await context.storages(), os.fsdecode(path)
    async with workspace(InlineHandle(), await default_tmpdir(context)) as space:
        if tree := await open_tree(storages, space, archive):
            return await container.list_directory(tree, name)
        return json.loads(await output_of([*await _tar(storages, space, archive), space.worker("list_tar", path=name)]))


async def download(context: OperationContext, vms: VmFiles, archive: str, path: bytes) -> AsyncGenerator[bytes, None]:
    """Yield a file, or a directory as a tar archive."""
    storages, name = await context.storages(), os.fsdecode(path)
    async with workspace(InlineHandle(), await default_tmpdir(context)) as space:
        if archives.archive_name(archive).type == "qemu":
            source = vms.request(archive, "download", path)
        elif (tree := await open_tree(storages, space, archive)) is None:
            source = archives.extract(space, await _tar(storages, space, archive), name)
        elif await container.is_file(tree, name):
            source = container.read_file(tree, name)
        else:
            source = archives.extract(space, await container.as_archive(tree, name), name)
        async with aclosing(source) as chunks:
            async for data in chunks:
                yield data


async def _tar(storages: Storages, space: Workspace, archive: str) -> Pipeline:
    return [*await archives.reader(storages, space, archive), space.worker("relay_tar")]
