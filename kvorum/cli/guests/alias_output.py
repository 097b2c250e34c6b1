"""Hidden subcommands behind the `qm` and `pct` aliases, with the output that scripts expect from those tools."""

import re
import time
from collections.abc import Mapping

import rich_click as click

from kvorum.cli.guests.common import guest_row
from kvorum.cli.guests.config_verbs import guest_argument
from kvorum.cli.output import short
from kvorum.cli.session import Session
from kvorum.config.sizes import GIB, parse_size
from kvorum.errors import Timeout


@click.command("pve-status", hidden=True)
@guest_argument
@click.option("--verbose", is_flag=True, help="Show more fields.")
@click.pass_obj
def status(session: Session, vmid: int, verbose: bool) -> None:
    """Print a guest's run state."""
    guest = session.client.guests.get(vmid)
    state = guest_row(guest)["state"]
    fields = {"status": guest.pause_reason or state}
    if verbose:
        fields = {
            "maxmem": guest.memory_bytes,
            "name": guest.display_name,
            "pid": guest.pid,
            "qmpstatus": fields["status"],
            "status": "running" if state == "paused" else state,
            "uptime": guest.uptime_seconds,
            "vmid": vmid,
        }
    for key, value in fields.items():
        click.echo(f"{key}: {value}")


@click.command("pve-list", hidden=True)
@click.option("--full", is_flag=True, help="Distinguish paused from running VMs.")
@click.pass_context
def list_guests(ctx: click.Context, full: bool) -> None:
    """List the guests of the connected node."""
    from kvorum.v1 import guest_pb2 as pb

    is_vm = ctx.parent is not None and ctx.parent.command.name == "vm"
    client = ctx.obj.client
    node = next(short(one.name) for one in client.cluster.nodes() if one.local)
    guests = client.guests.list(node=node, kind=pb.GUEST_KIND_VM if is_vm else pb.GUEST_KIND_CONTAINER).guests
    layout = "{:>10} {:<20} {:<10} {:<10} {:>12} {:<10}" if is_vm else "{:<10} {:<10} {:<12} {:<20}"
    if guests:
        click.echo(
            layout.format(*("VMID NAME STATUS MEM(MB) BOOTDISK(GB) PID" if is_vm else "VMID Status Lock Name").split())
        )
    for guest in guests:
        state = "running" if guest.state == pb.GUEST_STATE_PAUSED and not full else guest_row(guest)["state"]
        name = guest.display_name or f"{'VM' if is_vm else 'CT'}{guest.vmid}"
        if is_vm:
            click.echo(
                layout.format(
                    guest.vmid, name, state, guest.memory_bytes >> 20, f"{_boot_disk_gib(guest.config):.2f}", guest.pid
                )
            )
        else:
            click.echo(layout.format(guest.vmid, state, guest.lock, name))


def _boot_disk_gib(config: Mapping[str, str]) -> float:
    from kvorum.config.guest import DRIVE_KEY

    candidates = " ".join((config.get("boot", ""), config.get("bootdisk", ""), *sorted(config)))
    for key in map("".join, DRIVE_KEY.findall(candidates)):
        size = re.search(r",size=([0-9]{1,15}(\.[0-9]+)?[KMGT]?)", config.get(key, ""))
        if size and "media=cdrom" not in config[key]:
            return parse_size(size[1]) / GIB
    return 0.0


@click.command("pve-wait", hidden=True)
@guest_argument
@click.option("--timeout", "timeout_s", default=0, help="Seconds to wait (0: no limit).")
@click.pass_obj
def wait(session: Session, vmid: int, timeout_s: int) -> None:
    """Wait until a guest has stopped."""
    deadline = time.monotonic() + timeout_s
    while guest_row(session.client.guests.get(vmid))["state"] != "stopped":
        if timeout_s and time.monotonic() > deadline:
            raise Timeout(f"guest {vmid} has not stopped after {timeout_s} s")
        time.sleep(0.5)


COMMANDS = (status, list_guests, wait)
