"""`kvorum vm`: virtual machines."""

import sys

import rich_click as click

from kvorum.cli import live_names
from kvorum.cli._synonyms import SynonymGroup
from kvorum.cli.arguments import parse_settings, wait_option
from kvorum.cli.guests.common import check_kind
from kvorum.cli.guests.disk_verbs import add_disk_verbs
from kvorum.cli.guests.guest_verbs import add_verbs
from kvorum.cli.guests.vm_verbs import add_vm_verbs
from kvorum.cli.output import output_option
from kvorum.cli.progress import finish
from kvorum.cli.session import Session, dry_run_option
from kvorum.cli.terminal import connect, console_options
from kvorum.config.os_presets import PRESETS, apply_preset
from kvorum.ids import parse_vmid


@click.group(cls=SynonymGroup)
def vm() -> None:
    """Create and manage virtual machines."""


add_verbs(vm)
add_disk_verbs(vm)
add_vm_verbs(vm)


@vm.command()
@click.argument("settings", nargs=-1, metavar="[KEY=VALUE]...")
@click.option("--id", "vmid", type=int, default=0, help="Guest ID. Default: the lowest free ID.")
@click.option("--node", default="", shell_complete=live_names.nodes, help="Target node. Default: the connected node.")
@click.option("--pool", default="", help="Pool to add the guest to.")
@click.option(
    "--os",
    "system",
    type=click.Choice(tuple(PRESETS)),
    help="Choose the controller, CPU, memory, firmware, TPM and guest agent for this operating system.",
)
@click.option("--start", is_flag=True, help="Start the VM after creating it.")
@dry_run_option
@wait_option
@output_option
@click.pass_obj
def create(
    session: Session,
    settings: tuple[str, ...],
    vmid: int,
    node: str,
    pool: str,
    system: str | None,
    start: bool,
    wait: bool,
    output: str,
) -> None:
    """Create a VM.

    KEY=VALUE settings use the same keys as the VM's config file. A disk value of STORAGE:SIZE allocates a new disk of
    SIZE GiB. Settings override the choices of --os.

    \b
    Examples:
      kvorum vm create --os linux name=web scsi0=local:4 net0=bridge=vmbr0
      kvorum vm create --os windows11 sata0=local:64 ide2=local:iso/win11.iso,media=cdrom
      kvorum vm create --id 100 name=db memory=2048 cores=2 scsi0=shared:32,format=qcow2 --start
    """
    from kvorum.v1 import guest_pb2 as pb

    config = parse_settings(settings)
    if system:
        config = apply_preset(PRESETS[system], config)
    upid = session.client.guests.create(vmid, pb.GUEST_KIND_VM, config, node=node, pool=pool, start=start)
    finish(session, upid, wait=wait, output=output)


@vm.command()
@click.argument("vmid", type=int)
@click.option("--port", default=0, show_default=True, help="Serial port number.")
@console_options
@click.pass_obj
def console(session: Session, vmid: int, port: int, read_only: bool) -> None:
    """Open a VM's serial console.

    Requires 'serial0: socket' in the VM's config. Any other client on the port is disconnected. Press Ctrl+] to
    disconnect.

    \b
    Examples:
      kvorum vm console 100
      kvorum vm console 100 --port 1 --read-only
    """
    check_kind(session, parse_vmid(vmid), "vm")
    opened = session.client.consoles.open_guest(vmid, port=port, read_only=read_only)
    connect(session, opened, f"serial port {port} of VM {vmid}")


@vm.command()
@click.argument("vmid", type=int)
@wait_option
@output_option
@click.pass_obj
def reset(session: Session, vmid: int, wait: bool, output: str) -> None:
    """Hard-reset a VM. Unsaved data is lost."""
    check_kind(session, parse_vmid(vmid), "vm")
    finish(session, session.client.guests.reset(vmid), wait=wait, output=output)


@vm.command()
@click.argument("vmid", type=int)
@click.argument("keys", nargs=-1, required=True)
@click.pass_obj
def sendkey(session: Session, vmid: int, keys: tuple[str, ...]) -> None:
    """Send keystrokes to a VM.

    KEYS are sent in order. Join keys with hyphens to press them together.

    \b
    Examples:
      kvorum vm sendkey 100 ctrl-alt-delete
      kvorum vm sendkey 100 r o o t ret
    """
    for together in keys:
        session.client.guests.send_keys(vmid, together.split("-"))


@vm.command("exec", context_settings={"ignore_unknown_options": True})
@click.argument("vmid", type=int)
@click.argument("command", nargs=-1, required=True, type=click.UNPROCESSED)
@click.option(
    "--wait-seconds", default=60, show_default=True, help="Seconds to wait. The command keeps running after a timeout."
)
@click.pass_context
def execute(ctx: click.Context, vmid: int, command: tuple[str, ...], wait_seconds: int) -> None:
    """Run COMMAND in a VM through its guest agent.

    The command runs without a shell. Its exit code is passed through.

    \b
    Examples:
      kvorum vm exec 100 -- uname -a
      kvorum vm exec 100 -- sh -c 'df -h | tail -n 1'
    """
    found = ctx.obj.client.guest_agent.run(vmid, command, timeout_s=wait_seconds)
    sys.stdout.buffer.write(found.output)
    sys.stderr.buffer.write(found.error_output)
    # Follow the shell convention for a process killed by a signal.
    ctx.exit(found.exit_code if found.HasField("exit_code") else 128 + found.signal)
