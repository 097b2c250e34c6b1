"""Conversion between archive streams and the snapshots that Proxmox VE keeps on a Proxmox Backup Server.

`proxmox-backup-client` works on files and directories, so a guest's data passes through the scratch directory. Only
restored disks are streamed.
"""

import re
from collections.abc import Mapping

from agent.host.pipeline import Stage, run_pipeline
from agent.storage.drivers.pbs import PbsStorage
from agent.storage.filesystem import TAR_OPTIONS

from .scratch import Pipeline, Workspace

_FIREWALL, _TREE = "fw.conf", "root.pxar"
_IMAGE = re.compile(r"(drive-[a-z0-9-]+)\.img")


def _is_vm(name: str) -> bool:
    return name.startswith("backup/vm/")


async def store(driver: PbsStorage, space: Workspace, name: str, source: Pipeline) -> None:
    (directory := space.private / "upload").mkdir()
    if _is_vm(name):
        await space.guard_space(run_pipeline([*source, space.worker("split_vma", directory=directory)]))
    else:
        (tree := directory / _TREE).mkdir()
        # The config files are unpacked next to the tree, where the container's files cannot replace them.
        places = [r"--transform=s,^\./etc/vzdump/\(pct\.conf\|pct\.fw\)$,\1,S", rf"--transform=s,^\.,{tree.name},S"]
        command = ["tar", "--extract", "--file=-", "--ignore-zeros", f"--directory={directory}", *places, *TAR_OPTIONS]
        await space.guard_space(run_pipeline([*source, Stage(command)]))
    for path in [*directory.glob("*.fw")]:
        path.rename(directory / _FIREWALL)
    await driver.upload(name, sorted(directory.iterdir()))


async def inspect(driver: PbsStorage, space: Workspace, name: str) -> tuple[Mapping[str, bytes], Mapping[str, int]]:
    """Return a snapshot's config files and disk sizes, named as in an archive."""
    members, files, stem = await driver.members(name), {}, "qemu-server" if _is_vm(name) else "pct"
    for member, file in ((f"{stem}.conf", f"{stem}.conf"), (_FIREWALL, f"{stem}.fw")):
        if member in members:
            if not (path := space.private / member).exists():
                await driver.download(name, path)
            files[file] = path.read_bytes()
    return files, {match[1]: size for member, size in members.items() if (match := _IMAGE.fullmatch(member))}


async def reader(driver: PbsStorage, space: Workspace, name: str) -> Pipeline:
    if not _is_vm(name):
        await space.guard_space(driver.download(name, tree := space.private / _TREE))
        return [Stage(["tar", "--create", "--file=-", *TAR_OPTIONS, f"--directory={tree}", "."])]
    files, sizes = await inspect(driver, space, name)
    disks = {device: {"size": size} for device, size in sizes.items()}
    (members := space.private / "members").write_text("".join(f"{device}.img\n" for device in sizes))
    return [await driver.reader(name, members), space.worker("pack_vma", files=files, disks=disks, uuid="0" * 32)]
