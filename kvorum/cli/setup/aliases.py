"""`kvorum aliases`: the symlinks that provide Proxmox VE's commands and `/etc/pve`.

They are not installed by default, because they would shadow the real ones on a Proxmox VE host.
"""

import sys
from pathlib import Path

import rich_click as click

from kvorum.cli.setup.alias_translation import translate as translate  # noqa: PLC0414 - released here
from kvorum.cli.setup.guest_aliases import VERBS as VERBS  # noqa: PLC0414 - released here
from kvorum.errors import AlreadyExists
from kvorum.node import MOUNT

# Where Proxmox VE has each command. Tools that log in over SSH call these paths.
_DIRECTORIES = {
    **dict.fromkeys(("ha-manager", "pct", "pve-firewall", "pvesm", "pveum", "qm", "qmrestore"), "usr/sbin"),
    **dict.fromkeys(("pveam", "pveceph", "pvecm", "pvenode", "pvesh", "pvesr", "pveversion", "vzdump"), "usr/bin"),
}
PROGRAMS = frozenset(_DIRECTORIES)


@click.command()
@click.argument("directory", required=False, type=click.Path(path_type=Path, file_okay=False, exists=True))
@click.option("--system", is_flag=True, help="Use Proxmox VE's paths in /usr/sbin and /usr/bin, and add /etc/pve.")
@click.option("--root", default="/", type=click.Path(path_type=Path, file_okay=False, exists=True),
              help="Root directory for --system.")  # fmt: skip
@click.option("--remove", is_flag=True, help="Remove the aliases.")
def aliases(directory: Path | None, system: bool, root: Path, remove: bool) -> None:
    """Install aliases for Proxmox VE commands.

    Creates the symlinks qm, qmrestore, pct, pvesm, pveum, pveam, pvesh, pvecm, pveceph, pvenode, pvesr,
    pve-firewall, ha-manager, vzdump and pveversion, in DIRECTORY or at their usual paths. Nothing is created if another
    file has one of the names.

    \b
    Examples:
      kvorum aliases --system
      qm create 100 --memory 512 --scsi0 local:4
      kvorum aliases --system --remove
    """
    if system == (directory is not None):
        raise click.UsageError("specify either DIRECTORY or --system")
    program = Path(sys.argv[0]).absolute()
    links = {(directory or root / _DIRECTORIES[name]) / name: program for name in sorted(PROGRAMS)}
    if system:
        links[root / "etc/pve"] = MOUNT
    ours = [link for link, target in links.items() if _leads_to(link, target)]
    if remove:
        for link in ours:
            link.unlink()
        click.echo(f"removed {len(ours)} aliases")
        return
    if strange := [link for link in links if link not in ours and (link.is_symlink() or link.exists())]:
        raise AlreadyExists(f"{strange[0]} already exists", remedy="move it away, or choose another directory")
    for link in links.keys() - ours:
        link.parent.mkdir(parents=True, exist_ok=True)
        link.symlink_to(links[link])
    click.echo(f"installed {', '.join(map(str, links))}")


def _leads_to(link: Path, target: Path) -> bool:
    # The package's program has two paths, and either may have made the link.
    return link.is_symlink() and (link.readlink() == target or link.resolve() == target.resolve())
