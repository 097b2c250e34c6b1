"""The root command: lazy loading of subcommands, error output and stable exit codes."""

import gc
import os
import sys
from importlib import import_module
from keyword import iskeyword
from pathlib import Path

import rich_click as click
from click.exceptions import Abort, ClickException

from kvorum.cli.escaping import protect_terminal
from kvorum.cli.live_names import context_names
from kvorum.cli.session import Session
from kvorum.errors import InvalidInput, KvorumError

# The sections of `kvorum --help`. The summaries are listed here so that help does not import the commands.
_SECTIONS = {
    "Guests": {
        "vm": "Create and manage virtual machines.",
        "ct": "Create and manage containers.",
        "guest": "Manage both VMs and containers.",
        "mapping": "Name PCI and USB devices for passthrough.",
    },
    "Cluster": {
        "cluster": "Create, join, leave and recover a cluster.",
        "node": "Manage cluster nodes.",
        "doctor": "Check a node and suggest fixes.",
        "selftest": "Check the cluster with temporary guests.",
        "network": "Manage a node's bridges, bonds and VLANs.",
        "sdn": "Manage cluster-wide guest networks.",
        "firewall": "Manage the datacenter, node and guest firewalls.",
        "ha": "Manage high availability.",
        "certificate": "Manage HTTPS certificates (port 8006).",
    },
    "Storage": {
        "storage": "Configure storage and show its usage.",
        "disk": "Inspect, wipe and replace a node's disks.",
        "ceph": "Set up and manage Ceph on the nodes.",
        "backup": "Back up and restore guests.",
        "replication": "Replicate ZFS volumes to other nodes.",
        "volume": "Manage disks, ISO images, templates and backups.",
        "image": "Download container templates and cloud images.",
        "import": "Import a Proxmox VE configuration or an OVA.",
    },
    "Access": {
        "user": "Manage users, passwords and second factors.",
        "group": "Manage user groups.",
        "role": "Manage roles (named sets of privileges).",
        "acl": "Grant roles to users, groups and API tokens.",
        "pool": "Manage resource pools.",
        "token": "Manage API tokens.",
        "realm": "Manage authentication realms.",
        "session": "List and revoke login sessions.",
    },
    "Monitoring": {
        "health": "List and acknowledge the cluster's problems.",
        "task": "List, follow and cancel tasks.",
        "watch": "Watch guests, tasks, nodes or HA resources.",
        "event": "Stream cluster events.",
        "notification": "Manage notification targets and matchers.",
        "metric-server": "Send metrics to InfluxDB and Graphite.",
        "audit": "List, export and verify the audit log.",
    },
    "Configuration": {
        "get": "List objects or export them as manifests.",
        "diff": "Preview the changes that apply would make.",
        "apply": "Apply YAML manifests to the cluster.",
        "config": "Validate the cluster's config files.",
        "store": "Read and edit the replicated config files.",
    },
    "Client and tools": {
        "login": "Log in to a remote cluster.",
        "context": "Manage saved cluster connections.",
        "api": "Call a REST API endpoint by its path.",
        "lab": "Run a test cluster in namespaces on this machine.",
        "completion": "Print a shell completion script.",
        "aliases": "Install aliases for Proxmox VE commands.",
    },
}
_SUMMARIES = {name: summary for section in _SECTIONS.values() for name, summary in section.items()}

# The subpackage that holds each command's module.
_PACKAGES = {
    "guests": "vm ct guest mapping",
    "nodes": "cluster node doctor selftest certificate",
    "networking": "network sdn firewall",
    "availability": "ha",
    "storages": "storage backup replication volume image",
    "access": "user group role acl pool token realm",
    "monitoring": "health task watch event notification audit",
    "configuration": "get diff apply config store",
    "setup": "login context completion aliases",
}
_MODULES = {name: f"{package}.{name}" for package, names in _PACKAGES.items() for name in names.split()}
_MODULES |= {"session": "access.logins", "import": "storages.imports", "metric-server": "monitoring.metric_server"}
_MODULES |= {"ceph": "storages._ceph", "disk": "storages._disk"}

EXIT_CODES = {
    "INVALID_INPUT": 2,
    "CONFIG_ERROR": 2,
    "NOT_FOUND": 3,
    "ALREADY_EXISTS": 4,
    "REFUSED": 4,
    "FENCED": 4,
    "HISTORY_GONE": 3,
    "STALE_VERSION": 4,
    "LOCKED": 4,
    "BUSY": 4,
    "NO_QUORUM": 5,
    "DISK_FULL": 5,
    "PERMISSION_DENIED": 6,
    "UNAUTHENTICATED": 6,
    "UNREACHABLE": 7,
    "TIMEOUT": 8,
    "OUTCOME_UNKNOWN": 8,
    "TASK_FAILED": 9,
    "CANCELLED": 10,
}


class LazyGroup(click.RichGroup):
    """A command group that imports each subcommand on first use, because gRPC is slow to import."""

    _is_listing = False

    def list_commands(self, ctx: click.Context) -> list[str]:
        return list(_SUMMARIES)

    def get_command(self, ctx: click.Context, cmd_name: str) -> click.Command | None:
        if self._is_listing:
            return click.RichCommand(name=cmd_name, help=_SUMMARIES[cmd_name])
        if cmd_name in _MODULES:
            module = import_module(f"kvorum.cli.{_MODULES[cmd_name]}")
            command = getattr(module, f"{cmd_name}_" if iskeyword(cmd_name) else cmd_name.replace("-", "_"))
        else:
            from importlib.metadata import entry_points

            points = [point for point in entry_points(group="kvorum.commands") if point.name == cmd_name]
            if not points:
                return None
            command = points[0].load()
        assert isinstance(command, click.Command)
        return command

    def format_help(self, ctx: click.RichContext, formatter: click.RichHelpFormatter) -> None:  # type: ignore[override]
        _preset_click_version()
        self._is_listing = True
        try:
            super().format_help(ctx, formatter)
        finally:
            self._is_listing = False


def _preset_click_version() -> None:
    """Set `click.__version__` from its dist-info directory name. rich-click reads it, and click's own lookup is slow."""
    import click as plain

    found = list(Path(plain.__file__).parent.parent.glob("click-*.dist-info"))
    if len(found) == 1:
        vars(plain).setdefault("__version__", found[0].stem.removeprefix("click-"))


@click.group(
    cls=LazyGroup,
    context_settings={"help_option_names": ["-h", "--help"]},
    panels=[click.RichCommandPanel(title, commands=list(section)) for title, section in _SECTIONS.items()],
)
@click.option("-c", "--connect", "target", default="", envvar="KVORUM_CONNECT", metavar="ADDRESS",
              help="Nodes to connect to, as comma-separated HOST[:PORT]. Default: the local node.")  # fmt: skip
@click.option("--credentials", default="", envvar="KVORUM_CREDENTIALS", metavar="FILE",
              help="Credentials file for remote access, from 'kvorum cluster credentials'.")  # fmt: skip
@click.option("--context", default="", envvar="KVORUM_CONTEXT", metavar="NAME", shell_complete=context_names,
              help="Context to use, from 'kvorum context list'. Default: the current one.")  # fmt: skip
@click.option(
    "--timeout", "timeout_s", default=15.0, show_default=True, metavar="SECONDS", help="Timeout for each API call."
)
@click.version_option(package_name="kvorum", prog_name="kvorum")
@click.pass_context
def root(ctx: click.Context, target: str, credentials: str, context: str, timeout_s: float) -> None:
    """Cluster manager for virtual machines and containers.

    \b
    Examples:
      kvorum cluster init home      create a cluster on this node
      kvorum cluster token          create a join token for another node
      kvorum guest list             list VMs and containers
      kvorum vm migrate 100 n2      live-migrate a VM to node n2
      kvorum login n1,n2,n3         log in from another machine

    \b
    Exit codes:
      0 success         3 not found   6 permission denied     9 task failed
      1 error           4 refused     7 unreachable          10 cancelled
      2 invalid input   5 no quorum   8 timeout             130 interrupted
    """
    ctx.obj = Session(target=target, credentials=credentials, context=context, timeout_s=timeout_s)
    ctx.call_on_close(ctx.obj.close)


def main() -> None:
    """Run `kvorum` or one of its aliases, and exit with a code listed in the root command's help."""
    # Imported modules are never garbage, and scanning them repeatedly costs about 5% of startup time.
    gc.set_threshold(100_000)
    protect_terminal()
    try:
        left = root.main(_alias_arguments(), prog_name="kvorum", standalone_mode=False)
        # Outside standalone mode, click returns a command's exit code instead of exiting.
        _fast_exit(left if isinstance(left, int) else 0)
    except Abort:
        click.echo("interrupted", err=True)
        sys.exit(130)
    except ClickException as error:
        error.show()
        sys.exit(error.exit_code)
    except KvorumError as error:
        print_error(error)
        sys.exit(EXIT_CODES.get(error.reason, 1))
    except OSError as error:  # from a user-supplied file or standard output
        print_error(KvorumError(f"{error.filename}: {error.strerror}" if error.filename else str(error.strerror)))
        sys.exit(1)
    except Exception as error:
        # Values that protobuf cannot encode: out-of-range numbers and invalid UTF-8.
        if isinstance(error, UnicodeEncodeError) or (isinstance(error, ValueError) and "out of range" in str(error)):
            print_error(InvalidInput(f"invalid argument: {error}", remedy="check the numbers and names in the command"))
            sys.exit(EXIT_CODES["INVALID_INPUT"])
        _finish_dry_run(error)


def _fast_exit(code: int) -> None:
    """Exit without gRPC's teardown, which takes a sixth of a short command's run time."""
    sys.stdout.flush()
    sys.stderr.flush()
    if "grpc" in sys.modules:
        os._exit(code)
    sys.exit(code)


def _alias_arguments() -> list[str] | None:
    """Return the arguments that run the alias by which the program was invoked, or None."""
    name = sys.argv[0].rpartition("/")[2]
    if name == "kvorum" or name.endswith(".py"):
        return None
    from kvorum.cli.setup.aliases import PROGRAMS

    return ["api", "pve", "--", name, *sys.argv[1:]] if name in PROGRAMS else None


def _finish_dry_run(error: Exception) -> None:
    """Report a successful `--dry-run`. Re-raise any other exception."""
    from kvorum.client.dry_run import Tried

    if not isinstance(error, Tried):
        raise error
    for warning in error.warnings:
        click.echo(f"warning: {warning}", err=True)
    click.echo("dry run passed; no changes made")


def print_error(error: KvorumError) -> None:
    """Print an error's message, field and remedy to standard error."""
    field = error.details.get("field", "")
    where = f" ({field})" if field and field not in error.message else ""
    click.echo(f"{click.style('error:', fg='red')} {error.message}{where}", err=True)
    missing = error.details.get("missing", "")
    if missing and missing not in error.message:
        click.echo(f"  missing: {missing.replace(',', ', ')}", err=True)
    if error.remedy:
        click.echo(f"  {error.remedy}", err=True)
    if error.reason == "INTERNAL" and (request := error.details.get("request_id", "")):
        click.echo(f"  search the logs for request {request}", err=True)


if __name__ == "__main__":
    main()
