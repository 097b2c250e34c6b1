"""`kvorum node updates`, `changelog`, `versions`, `reboot-required` and `repository`: a node's Debian packages."""

import rich_click as click

from kvorum.cli import live_names
from kvorum.cli._printing import print_result
from kvorum.cli._synonyms import SynonymGroup
from kvorum.cli.escaping import printable
from kvorum.cli.output import output_option
from kvorum.cli.progress import finish
from kvorum.cli.session import Session

node_argument = click.argument("name", default="", shell_complete=live_names.nodes)
node_option = click.option("--node", default="", shell_complete=live_names.nodes, help="Default: the connected node.")


@click.command()
@node_argument
@click.option("--refresh", is_flag=True, help="Download the package lists first. That also happens once a day.")
@output_option
@click.pass_obj
def updates(session: Session, name: str, refresh: bool, output: str) -> None:
    """List a node's available updates. NAME defaults to the connected node.

    \b
    Example:
      kvorum node updates n2 --refresh
    """
    api = session.client.system
    if refresh:
        finish(session, api.refresh(name), wait=True, output="table")
    packages = api.updates(name)
    rows = (
        {
            "package": one.name,
            "installed": one.old_version,
            "available": "" if one.action == "remove" else one.version,
            "action": one.action,
            "security": one.security,
            "reboot": one.needs_reboot,
        }
        for one in packages
    )

    def print_reboot_reasons() -> None:
        for reason in api.reboot_reasons(name):
            click.echo(f"reboot required: {printable(reason)}", err=True)

    print_result(
        output,
        packages,
        rows=rows,
        columns=("package", "installed", "available", "action", "security", "reboot"),
        text=print_reboot_reasons,
    )


@click.command()
@click.argument("package")
@click.option("--version", default="", help="Default: the version that an update would install.")
@node_option
@click.pass_obj
def changelog(session: Session, package: str, version: str, node: str) -> None:
    """Print a package's changelog.

    \b
    Example:
      kvorum node changelog qemu-system-x86
    """
    click.echo(session.client.system.changelog(package, version=version, node=node), nl=False)


@click.command()
@node_argument
@output_option
@click.pass_obj
def versions(session: Session, name: str, output: str) -> None:
    """List the versions of the packages that matter for guests. NAME defaults to the connected node."""
    found = session.client.system.versions(name)
    rows = [{"package": one.name, "version": one.old_version, "state": one.state} for one in found.packages]
    running = f"running: Kvorum {found.running_version}, kernel {found.running_kernel}"
    print_result(output, found, rows=rows, columns=("package", "version", "state"), notes=[running])


@click.command("reboot-required")
@node_argument
@output_option
@click.pass_obj
def reboot_required(session: Session, name: str, output: str) -> None:
    """Show whether a node needs a reboot, and why. NAME defaults to the connected node."""
    reasons = session.client.system.reboot_reasons(name)
    print_result(
        output,
        {"required": bool(reasons), "reasons": reasons},
        lines=[f"yes: {printable('; '.join(reasons))}" if reasons else "no"],
    )


@click.group(cls=SynonymGroup)
def repository() -> None:
    """List, add, enable and disable a node's apt repositories."""


@repository.command("list")
@node_option
@output_option
@click.pass_obj
def list_repositories(session: Session, node: str, output: str) -> None:
    """List the entries of apt's source files."""
    found = session.client.system.repositories(node)
    lists = ("types", "uris", "suites", "components")
    entries = [(file.path, index, one) for file in found.files for index, one in enumerate(file.repositories)]
    rows = (
        {"file": path, "index": index, "enabled": one.enabled} | {name: ",".join(getattr(one, name)) for name in lists}
        for path, index, one in entries
    )
    problems = [(file.path, file.error) for file in found.files] + [(path, one.warning) for path, _, one in entries]
    notes = (printable(f"warning: {path}: {problem}") for path, problem in problems if problem)
    print_result(output, found, rows=rows, columns=("file", "index", "enabled", *lists), notes=notes)


@repository.command("add")
@click.argument("handle")
@node_option
@click.pass_obj
def _add_repository(session: Session, handle: str, node: str) -> None:
    """Add Debian's component contrib or non-free-firmware.

    \b
    Example:
      kvorum node repository add contrib
    """
    session.client.system.add_repository(handle, node=node)
    click.echo(f"{handle} is enabled")


def _add_switch(verb: str) -> None:
    example = f"kvorum node repository {verb} /etc/apt/sources.list.d/debian.sources 1"

    @repository.command(verb, help=f"{verb.title()} the entry at INDEX in FILE.\n\n\b\nExample:\n  {example}")
    @click.argument("file")
    @click.argument("index", type=click.IntRange(0, 1 << 20))
    @click.option("--digest", default="", help="Fail if the files have changed since 'list -o json' gave this digest.")
    @node_option
    @click.pass_obj
    def switch(session: Session, file: str, index: int, digest: str, node: str) -> None:
        session.client.system.set_repository(file, index, enabled=verb == "enable", digest=digest, node=node)
        click.echo(f"{verb}d entry {index} of {file}")


_add_switch("enable")
_add_switch("disable")

PACKAGE_COMMANDS = (updates, changelog, versions, reboot_required, repository)
