"""The questions and messages, shown by Debian's installer through the debconf protocol.

Their texts are in component/kvorum-install.templates.
"""

from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from contextlib import contextmanager
from pathlib import Path
from typing import Any, TextIO, TypeVar

from kvorum.errors import InvalidInput, KvorumError

from . import answers
from .answers import Addresses, check_password
from .network import Nic, first_with_link
from .plan import MIN_DISK_GIB, Disk, Plan, can_mirror

T = TypeVar("T")
BACK = "30"
# The first choice of the questions for a second disk or NIC.
NONE = "none"


class WentBack(Exception):
    """The user chose "Go Back"."""


class Debconf:
    def __init__(self, replies: TextIO, requests: TextIO) -> None:
        self._replies, self._requests = replies, requests

    def send(self, *words: str) -> str:
        """Send a command and return the text of its reply."""
        print(" ".join(words).replace("\n", " "), file=self._requests, flush=True)
        code, _, text = self._replies.readline().removesuffix("\n").partition(" ")
        if code == BACK and words[0] == "GO":
            raise WentBack
        if code not in ("0", BACK):
            raise KvorumError(f"debconf refused {' '.join(words[:2])}: {text}")
        return text

    def preseed(self, name: str, value: str) -> None:
        self.send("SET", name, value)
        self.send("FSET", name, "seen", "true")

    def substitute(self, name: str, **variables: str) -> None:
        for variable, value in variables.items():
            self.send("SUBST", name, variable, value)

    def ask(self, name: str, **variables: str) -> str:
        """Show one of Kvorum's questions and return the answer. Raises WentBack."""
        name = f"kvorum/{name}"
        self.substitute(name, **variables)
        self.send("FSET", name, "seen", "false")
        self.send("INPUT", "critical", name)
        self.send("GO")
        return self.send("GET", name)

    def show_error(self, title: str, error: KvorumError) -> None:
        self.send("CAPB")
        self.ask(
            "error",
            PROBLEM=title,
            DETAILS=f"Problem: {error.message}.",
            REMEDY=error.remedy and f"To fix this, {error.remedy}.",
        )
        self.send("CAPB", "backup")

    @contextmanager
    def busy(self, step: str) -> Iterator[None]:
        """Show a progress bar for the duration of the block."""
        self.send("PROGRESS", "START", "0", "100", "kvorum/progress")
        try:
            self.progress(0, step)
            yield
        finally:
            self.send("PROGRESS", "STOP")

    def progress(self, percent: int, step: str) -> None:
        self.substitute("kvorum/progress-step", STEP=step)
        self.send("PROGRESS", "INFO", "kvorum/progress-step")
        self.send("PROGRESS", "SET", str(percent))


def in_order(steps: Sequence[Callable[[], None]]) -> None:
    """Run steps, returning to the previous one when the user goes back. Raises WentBack from the first.

    Every step must ask something, or the user could not go back past it.
    """
    index = 0
    while index < len(steps):
        try:
            steps[index]()
            index += 1
        except WentBack:
            if index == 0:
                raise
            index -= 1


def ask_password(debconf: Debconf) -> str:
    while True:
        for name in ("kvorum/password", "kvorum/password-again"):
            debconf.send("SET", name, "")
        password = debconf.ask("password")
        try:
            check_password(password)
            if debconf.ask("password-again") == password:
                return password
            raise InvalidInput("the two passwords differ")
        except InvalidInput as error:
            debconf.show_error("Enter the password again", error)
        except WentBack:
            continue


def ask_time_zone(debconf: Debconf) -> str:
    rows = Path("/usr/share/zoneinfo/zone.tab").read_text().splitlines()
    zones = [row.split("\t")[2].split("/", 1) for row in rows if not row.startswith("#")]
    while (area := debconf.ask("area", CHOICES=_choices(["UTC", *sorted({area for area, _ in zones})]))) != "UTC":
        cities = sorted(city.replace("_", " ") for own, city in zones if own == area)
        try:
            return f"{area}/{debconf.ask('city', CHOICES=_choices(cities)).replace(' ', '_')}"
        except WentBack:
            continue
    return area


def ask_text(debconf: Debconf, name: str, parse: Callable[[str], T]) -> T:
    """Ask until `parse` accepts the answer."""
    while True:
        try:
            return parse(debconf.ask(name).strip())
        except InvalidInput as error:
            debconf.show_error("Correct the answer", error)
        except ValueError as error:
            debconf.show_error("Correct the answer", InvalidInput(str(error)))


def ask_ports(debconf: Debconf, nics: Sequence[Nic]) -> tuple[tuple[Nic, ...], str]:
    """Return the chosen NICs, and the mode of their bond if there are two."""
    debconf.send("SET", "kvorum/nic", first_with_link(nics).name)
    by_name, labels = {nic.name: nic for nic in nics}, {nic.name: nic.summary for nic in nics}
    while True:
        first = _select(debconf, "nic", labels)
        others = {name: label for name, label in labels.items() if name != first}
        try:
            if not others or (second := _select(debconf, "bond", {NONE: "No bond", **others})) == NONE:
                return (by_name[first],), ""
            return (by_name[first], by_name[second]), debconf.ask("bond-mode")
        except WentBack:
            continue


def propose(debconf: Debconf, offered: Addresses | None) -> None:
    """Fill in the answers of `ask_addresses`."""
    if offered:
        debconf.send("SET", "kvorum/address", str(offered.cidr))
        debconf.send("SET", "kvorum/gateway", str(offered.gateway or ""))
        debconf.send("SET", "kvorum/dns", " ".join(map(str, offered.dns)))
    note = "The network offered this address. Reserve it in the DHCP server, or enter one outside its range."
    debconf.substitute("kvorum/address", OFFER=note if offered else "No DHCP server has answered.")


def ask_addresses(debconf: Debconf) -> Addresses:
    given: dict[str, Any] = {}
    in_order(
        [
            lambda: given.update(cidr=ask_text(debconf, "address", answers.parse_cidr)),
            lambda: given.update(
                gateway=ask_text(debconf, "gateway", lambda text: answers.parse_gateway(text, given["cidr"]))
            ),
            lambda: given.update(dns=ask_text(debconf, "dns", answers.parse_name_servers)),
        ]
    )
    return Addresses(**given)


def ask_disks(debconf: Debconf, disks: Sequence[Disk]) -> tuple[Disk, ...]:
    """Return the system disk, or the two of a mirror."""
    by_name = {disk.name: disk for disk in disks}
    labels = {disk.name: f"{disk.summary.replace(', ', '  ')[:40]}  [{disk.usage[:24]}]" for disk in disks}
    debconf.substitute("kvorum/disk", MINIMUM=str(MIN_DISK_GIB))
    while True:
        first = by_name[_select(debconf, "disk", labels)]
        others = {disk.name: labels[disk.name] for disk in disks if disk != first and can_mirror(first, disk)}
        try:
            if not others or (second := _select(debconf, "mirror", {NONE: "No mirror", **others})) == NONE:
                return (first,)
            return first, by_name[second]
        except WentBack:
            continue


def _select(debconf: Debconf, name: str, labels: Mapping[str, str]) -> str:
    return debconf.ask(name, VALUES=_choices(labels), CHOICES=_choices(labels.values()))


def confirm(debconf: Debconf, plan: Plan) -> None:
    """Ask whether to erase the disks. Raises WentBack unless the user agrees."""
    debconf.send("SET", "kvorum/confirm", "false")
    answer = debconf.ask(
        "confirm",
        PATH=" and ".join(disk.path for disk in plan.disks),
        DISK="; ".join(disk.summary for disk in plan.disks),
        SERIAL="; ".join(disk.serial or "unknown" for disk in plan.disks),
        CONTENTS="; ".join(disk.usage for disk in plan.disks),
        LAYOUT=plan.layout.summary,
        HOST=plan.fqdn,
        NETWORK=plan.network.summary,
        GATEWAY=str(plan.network.addresses.gateway or "none"),
        DNS=" ".join(map(str, plan.network.addresses.dns)) or "none",
        ZONE=plan.timezone,
    )
    if answer != "true":
        raise WentBack


def _choices(items: Iterable[str]) -> str:
    return ", ".join(item.replace(",", r"\,") for item in items)
