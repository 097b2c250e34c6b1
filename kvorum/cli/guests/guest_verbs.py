"""The subcommands shared by `guest`, `vm` and `ct`, instantiated once per command group."""

import sys
from typing import TYPE_CHECKING

import rich_click as click

from kvorum.cli import live_names
from kvorum.cli._printing import print_result
from kvorum.cli.arguments import parse_settings as parse_settings  # noqa: PLC0414 - released here
from kvorum.cli.arguments import wait_option
from kvorum.cli.guests import alias_output, config_verbs, snapshot_verbs
from kvorum.cli.guests.common import COLUMNS, KINDS, VMIDS, check_kind, guest_row, print_notices
from kvorum.cli.output import output_option, print_fields, short
from kvorum.cli.progress import finish
from kvorum.cli.session import Session, dry_run_option
from kvorum.ids import parse_vmid

if TYPE_CHECKING:
    from kvorum.v1 import guest_pb2 as pb


def add_verbs(group: click.RichGroup) -> None:
    """Add the shared subcommands to a command group."""

    typed = () if group.name == "guest" else (config_verbs.list_options, *alias_output.COMMANDS)
    for command in (*config_verbs.COMMANDS, *snapshot_verbs.COMMANDS, *typed):
        group.add_command(command)
    _add_reads(group)
    _add_power(group)
    _add_standstill(group)
    _add_moves(group)
    _add_removal(group)


def _print_guest(guest: "pb.Guest") -> None:
    row = guest_row(guest)
    print_fields({**row, "pid": guest.pid or "", "uptime": f"{guest.uptime_seconds} s", "version": guest.version})
    click.echo()
    print_fields(dict(sorted(guest.config.items())))
    print_notices(guest)


def _add_reads(group: click.RichGroup) -> None:
    noun = group.name or "guest"

    @group.command("list")
    @click.option("--node", default="", shell_complete=live_names.nodes, help="Filter by node.")
    @output_option
    @click.pass_obj
    def list_guests(session: Session, node: str, output: str) -> None:
        """List guests and report unreachable nodes."""
        from kvorum.v1 import guest_pb2 as pb

        kind = pb.GuestKind.Value(KINDS[noun] or "GUEST_KIND_UNSPECIFIED")
        answer = session.client.guests.list(node=node, kind=kind)
        rows = (guest_row(guest) for guest in answer.guests)
        names = ", ".join(short(name) for name in answer.unreachable_nodes)
        notes = [f"cannot reach {names}: the state of guests there is unknown"] if names else []
        print_result(output, answer, rows=rows, columns=COLUMNS, notes=notes)

    @group.command()
    @click.argument("vmid", type=int, shell_complete=VMIDS[noun])
    @output_option
    @click.pass_obj
    def status(session: Session, vmid: int, output: str) -> None:
        """Show a guest's state and configuration."""
        check_kind(session, parse_vmid(vmid), noun)
        guest = session.client.guests.get(vmid)
        print_result(output, guest, text=lambda: _print_guest(guest))

    @group.command("log")
    @click.argument("vmid", type=int, shell_complete=VMIDS[noun])
    @click.option(
        "--bytes", "tail_bytes", default=65536, show_default=True, help="Number of bytes to show from the end."
    )
    @click.pass_obj
    def console_log(session: Session, vmid: int, tail_bytes: int) -> None:
        """Print the log of a guest's first console."""
        check_kind(session, parse_vmid(vmid), noun)
        sys.stdout.buffer.write(session.client.guests.console_log(vmid, tail_bytes=tail_bytes))


def _add_power(group: click.RichGroup) -> None:
    noun = group.name or "guest"

    @group.command()
    @click.argument("vmid", type=int, shell_complete=VMIDS[noun])
    @wait_option
    @output_option
    @click.pass_obj
    def start(session: Session, vmid: int, wait: bool, output: str) -> None:
        """Start a guest."""
        check_kind(session, parse_vmid(vmid), noun)
        finish(session, session.client.guests.start(vmid), wait=wait, output=output)

    @group.command()
    @click.argument("vmid", type=int, shell_complete=VMIDS[noun])
    @click.option("--timeout", "timeout_s", default=60, show_default=True, help="Shutdown timeout in seconds.")
    @click.option("--force-stop", is_flag=True, help="Force the guest to stop after the timeout.")
    @wait_option
    @output_option
    @click.pass_obj
    def shutdown(session: Session, vmid: int, timeout_s: int, force_stop: bool, wait: bool, output: str) -> None:
        """Shut down a guest gracefully."""
        check_kind(session, parse_vmid(vmid), noun)
        upid = session.client.guests.shutdown(vmid, timeout_s=timeout_s, force_stop=force_stop)
        finish(session, upid, wait=wait, output=output)

    @group.command()
    @click.argument("vmid", type=int, shell_complete=VMIDS[noun])
    @wait_option
    @output_option
    @click.pass_obj
    def stop(session: Session, vmid: int, wait: bool, output: str) -> None:
        """Stop a guest immediately, without a graceful shutdown."""
        check_kind(session, parse_vmid(vmid), noun)
        finish(session, session.client.guests.stop(vmid), wait=wait, output=output)


def _add_standstill(group: click.RichGroup) -> None:
    noun = group.name or "guest"

    @group.command()
    @click.argument("vmid", type=int)
    @click.option("--timeout", "timeout_s", default=60, show_default=True, help="Shutdown timeout in seconds.")
    @wait_option
    @output_option
    @click.pass_obj
    def reboot(session: Session, vmid: int, timeout_s: int, wait: bool, output: str) -> None:
        """Shut down and restart a guest, applying config changes."""
        check_kind(session, parse_vmid(vmid), noun)
        finish(session, session.client.guests.reboot(vmid, timeout_s=timeout_s), wait=wait, output=output)

    @group.command()
    @click.argument("vmid", type=int)
    @wait_option
    @output_option
    @click.pass_obj
    def suspend(session: Session, vmid: int, wait: bool, output: str) -> None:
        """Pause a guest, keeping its state in memory."""
        check_kind(session, parse_vmid(vmid), noun)
        finish(session, session.client.guests.suspend(vmid), wait=wait, output=output)

    @group.command()
    @click.argument("vmid", type=int)
    @wait_option
    @output_option
    @click.pass_obj
    def resume(session: Session, vmid: int, wait: bool, output: str) -> None:
        """Resume a paused guest."""
        check_kind(session, parse_vmid(vmid), noun)
        finish(session, session.client.guests.resume(vmid), wait=wait, output=output)


def _add_moves(group: click.RichGroup) -> None:
    noun = group.name or "guest"

    @group.command()
    @click.argument("vmid", type=int, shell_complete=VMIDS[noun])
    @click.argument("target_node", shell_complete=live_names.nodes)
    @click.option("--with-local-disks", is_flag=True, help="Copy local disks to the target node.")
    @click.option("--bandwidth", default=0, metavar="MIB_S", help="Bandwidth limit in MiB/s (0: unlimited).")
    @click.option("--target-storage", "--targetstorage", default="", help="Storage, or SOURCE:TARGET pairs.")
    @click.option("--timeout", default=60, type=click.IntRange(1, 86400), help="Container shutdown timeout in seconds.")
    @click.option("--restart", is_flag=True, help="Stop a running container and restart it on the target.")
    @click.option(
        "--with-conntrack-state/--without-conntrack-state",
        default=True,
        help="Copy the connections that a running VM's firewall tracks (default).",
    )
    @dry_run_option
    @wait_option
    @output_option
    @click.pass_obj
    def migrate(
        session: Session,
        vmid: int,
        target_node: str,
        with_local_disks: bool,
        bandwidth: int,
        target_storage: str,
        timeout: int,
        restart: bool,
        with_conntrack_state: bool,
        wait: bool,
        output: str,
    ) -> None:
        """Migrate a guest to TARGET_NODE. Running VMs migrate live.

        \b
        Examples:
          kvorum vm migrate 100 n2
          kvorum vm migrate 100 n2 --with-local-disks --bandwidth 100
        """
        check_kind(session, parse_vmid(vmid), noun)
        upid = session.client.guests.migrate(
            vmid,
            target_node,
            with_local_disks=with_local_disks,
            bandwidth_limit=bandwidth << 20,
            restart=restart,
            target_storage=target_storage,
            shutdown_timeout_s=timeout,
            with_conntrack_state=with_conntrack_state,
        )
        finish(session, upid, wait=wait, output=output)


def _add_removal(group: click.RichGroup) -> None:
    noun = group.name or "guest"

    @group.command()
    @click.argument("vmid", type=int, shell_complete=VMIDS[noun])
    @click.option("--purge", is_flag=True, help="Also remove the guest from HA.")
    @click.option("--unreferenced", is_flag=True, help="Also erase its volumes that are not in its config.")
    @click.option("--yes", is_flag=True, help="Skip the confirmation prompt.")
    @dry_run_option
    @wait_option
    @output_option
    @click.pass_obj
    def delete(
        session: Session, vmid: int, purge: bool, unreferenced: bool, yes: bool, wait: bool, output: str
    ) -> None:
        """Delete a guest and its disks."""
        check_kind(session, parse_vmid(vmid), noun)
        if not yes and not session.is_dry_run:
            click.confirm(f"Delete {noun} {vmid} and everything on its disks?", abort=True)
        finish(
            session,
            session.client.guests.delete(vmid, purge=purge, free_unreferenced=unreferenced),
            wait=wait,
            output=output,
        )
