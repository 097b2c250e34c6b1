"""`kvorum volume`: manage disks, ISO images, templates and backups."""

import hashlib
import sys
from pathlib import Path
from typing import TYPE_CHECKING, BinaryIO

import rich_click as click
from rich.console import Console
from rich.progress import BarColumn, DownloadColumn, Progress, TextColumn, TransferSpeedColumn

from kvorum.cli import live_names
from kvorum.cli._printing import print_result
from kvorum.cli._synonyms import SynonymGroup
from kvorum.cli.arguments import wait_option
from kvorum.cli.output import output_option
from kvorum.cli.progress import finish
from kvorum.cli.session import Session
from kvorum.cli.storages.volume_trash import trash
from kvorum.config.sizes import render_size
from kvorum.errors import InvalidInput, Refused

if TYPE_CHECKING:
    from kvorum.v1 import volume_pb2 as pb

_CONTENTS = {
    ".iso": "iso",
    ".img": "iso",
    **dict.fromkeys((".qcow2", ".vmdk", ".vhdx", ".ova", ".ovf"), "import"),
    ".raw": "import",
    **dict.fromkeys((".gz", ".xz", ".zst", ".bz2", ".tgz", ".tar"), "vztmpl"),
}

node_option = click.option(
    "--node", default="", shell_complete=live_names.nodes, help="Node name. Default: the connected node."
)


@click.group(cls=SynonymGroup)
def volume() -> None:
    """Manage disks, ISO images, templates and backups.

    \b
    Examples:
      kvorum volume list local
      kvorum volume upload local debian-12.iso
      kvorum volume upload local https://example.org/debian-12.qcow2
      kvorum volume download local:iso/debian-12.iso
    """


volume.add_command(trash)


@volume.command("list")
@click.argument("storage", shell_complete=live_names.storages)
@click.option(
    "--content",
    default="",
    metavar="KIND",
    help="Filter by content type: images, rootdir, iso, vztmpl, import, backup or snippets.",
)
@click.option("--vmid", default=0, help="Filter by guest ID.")
@node_option
@output_option
@click.pass_obj
def list_volumes(session: Session, storage: str, content: str, vmid: int, node: str, output: str) -> None:
    """List the volumes on STORAGE.

    \b
    Example:
      kvorum volume list local --content iso
    """
    found = session.client.volumes.list(storage, node=node, content=content, vmid=vmid)
    rows = (
        {
            "volume": one.volid,
            "content": one.content,
            "format": one.format,
            "size": render_size(one.size_bytes) if one.size_bytes else "",
            "guest": one.vmid or "",
        }
        for one in found
    )
    print_result(output, found, rows=rows, columns=("volume", "content", "format", "size", "guest"))


@volume.command()
@click.argument("storage", shell_complete=live_names.storages)
@click.argument("source", metavar="FILE|URL")
@click.option(
    "--content",
    default="",
    metavar="KIND",
    help="Content type: iso, vztmpl, import or snippets. Default: from the file extension.",
)
@click.option("--name", default="", help="File name on the storage. Default: the source name.")
@click.option("--overwrite", is_flag=True, help="Overwrite an existing volume.")
@click.option("--checksum", default="", metavar="ALGORITHM:HEX", help="Expected checksum, such as sha256:12ab...")
@click.option("--insecure", is_flag=True, help="Skip TLS certificate verification for a URL.")
@click.option(
    "--compression", type=click.Choice(("gz", "zst", "xz", "bz2", "lzo")), help="Decompress the file of a URL."
)
@node_option
@wait_option
@output_option
@click.pass_obj
def upload(
    session: Session,
    storage: str,
    source: str,
    content: str,
    name: str,
    overwrite: bool,
    checksum: str,
    insecure: bool,
    compression: str | None,
    node: str,
    wait: bool,
    output: str,
) -> None:
    """Upload a file to STORAGE, or have the node download a URL.

    \b
    Examples:
      kvorum volume upload local debian-12.iso
      kvorum volume upload local https://example.org/alpine.tar.gz --checksum sha256:9f86d0...
    """
    from kvorum.v1 import volume_pb2 as pb

    is_url = source.startswith(("http://", "https://"))
    if compression and not is_url:
        raise InvalidInput(
            "--compression applies only to a URL", field="--compression", remedy="decompress the file first"
        )
    name = name or source.partition("?")[0].rpartition("/")[2].removesuffix(f".{compression}" if compression else "")
    file = pb.VolumeFile(storage=storage, content=content or _content_of(name), file_name=name, overwrite=overwrite)
    file.checksum_algorithm, _, file.checksum = checksum.partition(":")
    if is_url:
        upid = session.client.volumes.fetch(source, file, node=node, insecure=insecure, compression=compression or "")
        finish(session, upid, wait=wait, output=output)
        return
    path = Path(source)
    try:
        with path.open("rb") as stream:
            file.size_bytes = path.stat().st_size
            if not checksum:
                # TLS protects the transfer. An end-to-end checksum also catches memory and disk corruption.
                file.checksum_algorithm, file.checksum = "sha256", hashlib.file_digest(stream, "sha256").hexdigest()
                stream.seek(0)
            volid = _send(session, stream, file, node=node)
    except OSError as error:
        raise InvalidInput(f"cannot read {path}: {error.strerror}", field="FILE") from error
    print_result(output, {"volid": volid}, lines=[volid])


@volume.command()
@click.argument("volid")
@click.argument("target")
@click.option("--target-node", default="", shell_complete=live_names.nodes, help="Node of the copy. Default: --node.")
@node_option
@wait_option
@output_option
@click.pass_obj
def copy(session: Session, volid: str, target: str, target_node: str, node: str, wait: bool, output: str) -> None:
    """Copy a guest volume to the new volume TARGET. A VM may be running.

    \b
    Example:
      kvorum volume copy local:100/vm-100-disk-0.qcow2 shared:101/vm-101-data.raw
    """
    upid = session.client.volumes.copy(volid, target, node=node, target_node=target_node)
    finish(session, upid, wait=wait, output=output)


@volume.command()
@click.argument("volid")
@click.argument("target", default="", metavar="[FILE]")
@click.option("--overwrite", is_flag=True, help="Overwrite an existing file.")
@node_option
@click.pass_obj
def download(session: Session, volid: str, target: str, overwrite: bool, node: str) -> None:
    """Download a volume to FILE (- for standard output).

    \b
    Example:
      kvorum volume download local:iso/debian-12.iso
    """
    if target == "-":
        for answer in session.client.volumes.download(volid, node=node):
            sys.stdout.buffer.write(answer.data)
        return
    path = Path(target or volid.rpartition("/")[2])
    if path.is_dir():
        path /= volid.rpartition("/")[2]
    if path.exists() and not overwrite:
        raise Refused(f"{path} already exists", remedy="choose another file name or use --overwrite")
    part = path.with_name(f"{path.name}.part")
    try:
        with part.open("wb") as stream:
            _receive(session, stream, volid, node=node)
        part.replace(path)
    except OSError as error:
        raise Refused(f"cannot write {path}: {error.strerror}") from error
    finally:
        part.unlink(missing_ok=True)
    click.echo(str(path))


@volume.command()
@click.argument("volid")
@click.option("--yes", is_flag=True, help="Skip the confirmation prompt.")
@node_option
@wait_option
@output_option
@click.pass_obj
def remove(session: Session, volid: str, yes: bool, node: str, wait: bool, output: str) -> None:
    """Delete a volume that no guest config refers to.

    \b
    Example:
      kvorum volume remove local:iso/debian-12.iso
    """
    if not yes:
        click.confirm(f"Remove {volid} and all its data?", abort=True)
    finish(session, session.client.volumes.remove(volid, node=node), wait=wait, output=output)


def _content_of(name: str) -> str:
    """Infer the content type from a file extension. Raises InvalidInput if it is unknown."""
    found = _CONTENTS.get(Path(name).suffix.lower(), "")
    if not found:
        raise InvalidInput(
            f"cannot infer the content type of {name!r}",
            field="--content",
            remedy="specify it, for example with --content iso",
        )
    return found


def _bar() -> Progress:
    columns = (TextColumn("{task.description}"), BarColumn(), DownloadColumn(), TransferSpeedColumn())
    return Progress(*columns, console=Console(file=sys.__stderr__), transient=True, disable=not sys.stderr.isatty())


def _send(session: Session, stream: BinaryIO, file: "pb.VolumeFile", *, node: str) -> str:
    with _bar() as progress:
        bar = progress.add_task(file.file_name, total=file.size_bytes or None)
        return session.client.volumes.upload(
            stream, file, node=node, told=lambda sent: progress.update(bar, completed=sent)
        )


def _receive(session: Session, stream: BinaryIO, volid: str, *, node: str) -> None:
    with _bar() as progress:
        bar = progress.add_task(volid, total=None)
        for answer in session.client.volumes.download(volid, node=node):
            if answer.size_bytes:
                progress.update(bar, total=answer.size_bytes)
            stream.write(answer.data)
            progress.advance(bar, len(answer.data))
