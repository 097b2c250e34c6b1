"""Applies the staged interfaces file, and rolls it back if it fails, disconnects the node or is not confirmed.

`python -m agent.network.reload PLAN` runs detached from the agent and needs neither it nor the cluster store.
"""

import asyncio
import contextlib
import fcntl
import os
import socket
import sys
import time
from pathlib import Path

import msgspec

from agent.host.commands import run
from agent.host.paths import Paths
from kvorum.errors import CommandFailed, KvorumError, Refused
from kvorum.node import AGENT_PORT, LOG, write_atomically

from . import dhcp, kernel_state, links, ports
from .host_config import lower_interfaces
from .host_files import HostFiles, read
from .interface_settings import translate_slaac
from .interfaces_file import InterfacesFile

_RELOAD_TIMEOUT_S = 1800.0
_PROBE_S = 0.5
_POLL_S = 0.1
# A change counts as working after the cluster has been reachable for this long.
_SETTLE_S = 1.0
# A rollback that takes longer than this gets the previous addresses back directly.
_RESTORE_AFTER_S = 20.0


class Plan(msgspec.Struct):
    # The cluster addresses of this node (empty outside a cluster) and of the other members.
    address: str = ""
    peers: list[str] = []
    # How long the node may be disconnected.
    grace_s: float = 0
    # Time to wait for a confirmation, or 0 if none is needed.
    confirm_s: int = 0
    # For this node's address on each additional cluster link, the other members' addresses there.
    links: dict[str, list[str]] = {}


async def reachable(plan: Plan) -> dict[str, int]:
    """Count the members that answer from each of the node's cluster addresses, including the node itself."""
    paths = {plan.address: plan.peers, **plan.links}
    return dict(zip(paths, await asyncio.gather(*map(_count, paths, paths.values())), strict=True))


def required(plan: Plan, *before: dict[str, int]) -> dict[str, int]:
    """Return how many members each address must still reach: as many as before the change, up to a majority.

    An additional link that reached no other member may be changed freely.
    """
    majority = (len(plan.peers) + 1) // 2 + 1
    best = {address: max(counts[address] for counts in before) for address in before[0]}
    return {address: min(majority, count) for address, count in best.items() if count > 1 or address == plan.address}


async def _count(address: str, peers: list[str]) -> int:
    try:
        with socket.socket(socket.AF_INET6 if ":" in address else socket.AF_INET) as own:
            own.bind((address, 0))
    except OSError:
        return 0

    async def answers(peer: str) -> bool:
        try:
            async with asyncio.timeout(_PROBE_S):
                _, writer = await asyncio.open_connection(peer, AGENT_PORT, local_addr=(address, 0))
        except OSError as error:
            return isinstance(error, ConnectionRefusedError)
        writer.close()
        return True

    return 1 + sum(await asyncio.gather(*map(answers, peers)))


async def _ifupdown(*command: str) -> list[str]:
    """Run an ifupdown2 command and return its warnings."""
    done = await run(command, timeout_s=_RELOAD_TIMEOUT_S, ok_codes=range(256))
    lines = done.stderr.decode(errors="replace").splitlines()
    # ifupdown2 exits with 0 after some errors.
    errors = [line for line in lines if line.startswith("error:")]
    if done.returncode or errors:
        raise CommandFailed(f"{command[0]} failed: {'; '.join(errors[:5] or lines[-5:])}")
    # ifupdown2 asks for brctl whenever there is a bridge, but needs it only for Cumulus Linux's options.
    warnings = [line for line in lines if line.startswith("warning:") and "brctl: missing" not in line]
    return [line.removeprefix("warning: ") for line in warnings][:20]


class Reload:
    def __init__(self, files: HostFiles, plan: Plan) -> None:
        self._files, self._plan = files, plan
        self._guests = ports.guest_ports()
        self._old, self._new = old, new = files.load(staged=False), files.load()
        self._created = [name for name in new.settings() if name not in new.present]
        # `ifreload -a` does not restore interfaces that were started by hotplug or by hand.
        auto = old.auto()
        self._not_auto = [
            name
            for name, settings in old.settings().items()
            if name not in auto and settings["method"] != "manual" and links.attribute(name, "carrier")
        ]

    async def apply(self) -> None:
        files = self._files
        needed = required(self._plan, await reachable(self._plan), await reachable(self._plan))
        # Without a staged file, this applies manual edits, and the last applied file is the one to go back to.
        previous = b"" if files.staged.exists() else read(files.state / "applied")
        names = {one for name, found in self._old.settings().items() for one in (name, *lower_interfaces(found))}
        before = await kernel_state.record(names | self._new.settings().keys())
        write_atomically(files.kernel_state, msgspec.json.encode(before))
        files.write(files.staged, read(files.staged if files.staged.exists() else files.current))
        # The previous file may have been written for ifupdown, and ifupdown2 must be able to load it.
        original = InterfacesFile(previous or read(files.current))
        translate_slaac(original)
        files.write(files.rollback, original.to_bytes())
        files.write(files.current, read(files.staged))
        reloading = asyncio.create_task(self._reload(before))
        try:
            await self._watch(reloading, needed)
        except Exception as error:
            reloading.cancel()
            await asyncio.gather(reloading, return_exceptions=True)
            if await self.roll_back(str(error)):
                return
        files.rollback.unlink(missing_ok=True)
        files.kernel_state.unlink(missing_ok=True)
        files.discard()
        files.write(files.state / "applied", read(files.current))
        # Writing in the directory makes the removal of the rollback file durable.
        files.write(files.current, read(files.current))
        files.report("applied", *reloading.result())

    async def _reload(self, before: kernel_state.KernelState) -> list[str]:
        await dhcp.hand_over(self._old, self._new)
        warnings = await _ifupdown("ifreload", "-a")
        if problems := await ports.reattach(self._guests):
            raise Refused(f"running guests would be disconnected: {'; '.join(problems[:5])}")
        now = await kernel_state.record({*before.interfaces, *self._new.settings()})
        for name, cidr in kernel_state.lost_by_new_ports(before, now):
            warnings.append(f"{name} lost {cidr}, which is not in {self._files.current}")
        return warnings

    async def _watch(self, reloading: asyncio.Task[list[str]], needed: dict[str, int]) -> None:
        """Return when the change is to be kept, or raise the reason to undo it."""
        connected_at = unsettled_at = time.monotonic()
        deadline = None
        while self._files.rollback.exists():
            counts = await reachable(self._plan)
            now = time.monotonic()
            lost = [address for address, count in needed.items() if counts[address] < count]
            if not lost:
                connected_at = now
            elif now - connected_at > self._plan.grace_s:
                raise Refused(f"the node lost its cluster address {lost[0]} or contact with the cluster")
            warnings = reloading.result() if reloading.done() else None
            if warnings is None or lost:
                unsettled_at = now
            elif deadline is None and now - unsettled_at > _SETTLE_S:
                if not self._plan.confirm_s:
                    return
                deadline = now + self._plan.confirm_s
                self._files.report("unconfirmed", *warnings, confirm_s=self._plan.confirm_s)
            if deadline is not None and (now > deadline or not self._files.staged.exists()):
                raise Refused("it was not confirmed")
            await asyncio.sleep(_POLL_S)

    async def roll_back(self, reason: str) -> bool:
        """Restore and load the previous file. Returns False if the change has been confirmed."""
        try:
            self._files.rollback.replace(self._files.current)
        except FileNotFoundError:
            return False
        self._files.rebase_staged()
        saved = msgspec.json.decode(read(self._files.kernel_state) or b"{}", type=kernel_state.KernelState)
        messages, others = [f"the network change was rolled back: {reason}"], self._new.settings()
        loading = asyncio.create_task(self._load_previous())
        # A DHCP client or a command in the file can block for minutes.
        if not (await asyncio.wait([loading], timeout=_RESTORE_AFTER_S))[0]:
            messages += (await kernel_state.restore(saved, others))[:10]
        messages += await loading
        messages += (await kernel_state.restore(saved, others))[:10]
        self._files.kernel_state.unlink(missing_ok=True)
        self._files.report("failed", *messages, *await ports.reattach(self._guests))
        return True

    async def _load_previous(self) -> list[str]:
        """Load the restored file with ifupdown2, and return the errors."""
        # An interrupted ifreload has not recorded what it created.
        for name in filter(links.exists, self._created):
            dhcp.stop_dhclient(name)
            with contextlib.suppress(KvorumError):
                await links.batch("ip", [f"link del dev {name}"])
        messages = []
        stopped = [name for name in self._not_auto if not dhcp.has_dhcpcd(name)]
        for command in (["ifreload", "-a"], *(["ifup", name] for name in stopped)):
            try:
                await _ifupdown(*command)
            except KvorumError as error:
                messages.append(f"while restoring: {error}")
        return messages


def main() -> None:
    files = HostFiles.of(Paths())
    files.state.mkdir(parents=True, exist_ok=True)
    # ifupdown2 keeps its lock here, and the directory is missing until networking.service has run.
    Path("/run/network").mkdir(exist_ok=True)
    # ifupdown2 writes a file here, and Debian 13's iproute2 no longer has the directory.
    Path("/etc/iproute2/rt_tables.d").mkdir(parents=True, exist_ok=True)
    with files.lock.open("w") as lock, (LOG / "network-reload.log").open("w") as log:
        fcntl.flock(lock, fcntl.LOCK_EX)
        # The rollback has a deadline, also on a busy host.
        with contextlib.suppress(PermissionError):
            os.nice(-10)
        reload = Reload(files, msgspec.json.decode(sys.argv[1], type=Plan))
        files.report("applying")
        # The agent waits for these pipes to close.
        for stream in (sys.stdout, sys.stderr):
            os.dup2(log.fileno(), stream.fileno())
        asyncio.run(reload.roll_back("it was interrupted") if files.rollback.exists() else reload.apply())


if __name__ == "__main__":
    main()
