"""Entry points: `prepare` and `install` are steps of Debian's installer, and `check FILE` validates an answer file."""

import logging
import os
import sys
from collections.abc import Mapping, Sequence
from logging.handlers import SysLogHandler
from pathlib import Path
from typing import Any

from agent.network import pinned_names
from kvorum.errors import InvalidInput, KvorumError

from . import answers, dialogs, host_files, machine, network, plan, target
from .answers import Answers
from .dialogs import Debconf
from .network import Network, Nic

log = logging.getLogger(__name__)

# Debian's main menu takes this exit code as "Go Back".
EXIT_BACK = 10
# grub.cfg adds this kernel option when the user chose to install although it offered an installed system.
REINSTALL = "kvorum.reinstall=1"
# Someone is waiting for the proposal, and can type an address instead.
PROPOSAL_WAIT_S = 10


def load_answers() -> Answers | None:
    content = machine.find_answers()
    try:
        return None if content is None else answers.parse(content, machine.time_zones())
    except InvalidInput as error:
        raise InvalidInput(f"answer.toml: {error.message}", remedy=error.remedy) from error


def prepare(debconf: Debconf) -> None:
    """Answer the questions of Debian's own steps from the answer file, if there is one."""
    if (given := load_answers()) is None:
        return
    for warning in given.warnings:
        log.warning("answer.toml: %s", warning)
    debconf.preseed("keyboard-configuration/xkb-keymap", "us")
    debconf.preseed("debian-installer/exit/poweroff", "true" if given.powers_off else "false")
    debconf.preseed("debconf/priority", "critical")


def make_plan(
    found: list[plan.Disk], disks: tuple[plan.Disk, ...], sizes: dict[str, float], **settings: Any
) -> plan.Plan:
    size = min(disk.size for disk in disks)
    return plan.Plan(
        disks=disks,
        layout=plan.lay_out(size, machine.memory_bytes(), sizes, is_mirrored=len(disks) > 1),
        volume_group=plan.name_volume_group(found, disks),
        kernel_options=plan.kept_kernel_options(machine.kernel_command_line()),
        **settings,
    )


def make_network(nics: Sequence[Nic], wanted_names: Mapping[str, str] | None, **settings: Any) -> Network:
    macs = {nic.name: nic.mac for nic in nics if nic.has_own_mac}
    for mac in sorted(set(wanted_names or ()) - set(macs.values())):
        log.warning("answer.toml: no NIC has the MAC address %s", mac)
    return Network(names={} if wanted_names is None else pinned_names.assign(macs, wanted_names), macs=macs, **settings)


def network_from_answers(given: Answers) -> Network:
    nics = machine.nics()
    if given.nic or given.network or given.bond_mode:
        ports = network.select_nics(nics, given.nic, is_bond=bool(given.bond_mode))
    else:
        ports = (network.first_with_link(nics),)
    # The bridge gets the first port's MAC address, so that must be the one with the lease.
    first = network.first_with_link(ports)
    ports = (first, *(port for port in ports if port != first))
    if not (addresses := given.network or machine.offered_addresses(first.name, given.vlan)):
        raise InvalidInput(
            f"no DHCP server has answered on {first.summary}",
            remedy='check the cable, select another NIC with network.filter, or set network.source = "from-answer"',
        )
    return make_network(
        nics, given.nic_names, ports=ports, addresses=addresses, bond_mode=given.bond_mode, vlan=given.vlan
    )


def plan_from_answers(given: Answers) -> plan.Plan:
    disks = machine.disks()
    properties = {disk.name: machine.udev_properties(disk.path) for disk in disks}
    return make_plan(
        disks,
        plan.select_disks(disks, given.disks, properties, 1 + given.is_mirrored),
        dict(given.sizes),
        fqdn=given.fqdn,
        network=network_from_answers(given),
        timezone=given.timezone,
        password=given.password,
        is_hashed=given.is_hashed,
        keyboard=host_files.keyboard(*given.keyboard),
        ssh_keys=given.ssh_keys,
        cluster=given.cluster,
    )


def plan_from_questions(debconf: Debconf) -> plan.Plan:
    disks = machine.disks()
    if not (usable := [disk for disk in disks if not disk.obstacle]):
        raise InvalidInput(
            f"there is no disk to install on. Disks found: {plan.describe_disks(disks)}",
            remedy="attach a disk, or switch the disk controller from RAID to AHCI in the firmware",
        )
    chosen: dict[str, Any] = {"keyboard": machine.installer_file("keyboard")}
    link: dict[str, Any] = {}
    nics: list[Nic] = []

    def ask_ports() -> None:
        # Going back shows the links again, after a cable was moved.
        with debconf.busy("Checking the links"):
            nics[:] = machine.nics()
        link["ports"], link["bond_mode"] = dialogs.ask_ports(debconf, nics)

    def ask_addresses() -> None:
        # Someone who comes back from a later question keeps the answers.
        before = chosen.get("network")
        if not before or (before.ports, before.vlan) != (link["ports"], link["vlan"]):
            with debconf.busy("Asking a DHCP server for an address"):
                dialogs.propose(
                    debconf, machine.offered_addresses(link["ports"][0].name, link["vlan"], PROPOSAL_WAIT_S)
                )
        link["addresses"] = dialogs.ask_addresses(debconf)
        chosen["network"] = make_network(nics, {}, **link)

    dialogs.in_order(
        [
            ask_ports,
            lambda: link.update(vlan=dialogs.ask_text(debconf, "vlan", answers.parse_vlan)),
            ask_addresses,
            lambda: chosen.update(fqdn=dialogs.ask_text(debconf, "fqdn", answers.parse_fqdn)),
            lambda: chosen.update(password=dialogs.ask_password(debconf)),
            lambda: chosen.update(timezone=dialogs.ask_time_zone(debconf)),
            lambda: chosen.update(disks=dialogs.ask_disks(debconf, usable)),
            lambda: dialogs.confirm(debconf, make_plan(disks, sizes={}, **chosen)),
        ]
    )
    return make_plan(disks, sizes={}, **chosen)


def confirm_reinstall(debconf: Debconf, chosen: plan.Plan) -> None:
    """Ask before an answer file erases a working node. The boot menu misses one if the firmware hides its disk."""
    found = [disk.name for disk in machine.disks() if disk.has_kvorum]
    if found and REINSTALL not in machine.kernel_command_line().split():
        error = KvorumError(
            f"the machine started from the installation medium, but Kvorum is on {' and '.join(found)}",
            remedy="remove the medium and restart, or continue to review the new installation",
        )
        debconf.show_error("Kvorum is already installed", error)
        dialogs.confirm(debconf, chosen)


def install(debconf: Debconf) -> None:
    given = load_answers()
    chosen = plan_from_answers(given) if given else plan_from_questions(debconf)
    if given:
        confirm_reinstall(debconf, chosen)
    log.info("installing with %s", chosen)
    with debconf.busy("Starting"):
        target.install(chosen, debconf.progress)
    debconf.substitute("kvorum/done", URL=chosen.network.url)
    if given:
        debconf.send("FSET", "kvorum/done", "seen", "true")


def run_step(name: str) -> int:
    handlers: list[logging.Handler] = [SysLogHandler("/dev/log"), logging.FileHandler(machine.STATE / "log")]
    logging.basicConfig(level=logging.INFO, format="%(asctime)s %(message)s", handlers=handlers)
    # debconf's shell library moves the channel for requests to descriptor 3.
    debconf = Debconf(sys.stdin, os.fdopen(3, "w"))
    debconf.send("CAPB", "backup")
    try:
        {"prepare": prepare, "install": install}[name](debconf)
    except dialogs.WentBack:
        return EXIT_BACK
    except (KvorumError, OSError) as error:
        log.exception("the step failed")
        debconf.show_error(
            "Kvorum is not installed", error if isinstance(error, KvorumError) else KvorumError(str(error))
        )
        return 1
    return 0


def check(path: Path) -> int:
    try:
        given = answers.parse(machine.read_answer_file(path), machine.time_zones())
        # Sizes that fail with the largest disk and the least memory fail everywhere.
        plan.lay_out(2**62, 0, given.sizes, is_mirrored=given.is_mirrored)
    except InvalidInput as error:
        print(f"{path}: {error.message}{error.remedy and '; '}{error.remedy}", file=sys.stderr)
        return 2
    for warning in given.warnings:
        print(f"{path}: warning: {warning}", file=sys.stderr)
    return 0


if __name__ == "__main__":
    sys.exit(check(Path(sys.argv[2])) if sys.argv[1] == "check" else run_step(sys.argv[1]))
