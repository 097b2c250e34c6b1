"""Detection of the QEMU accelerator (KVM or TCG) with a test boot.

Opening /dev/kvm is not a sufficient test. Inside some VMs, KVM opens and creates vCPUs but runs code a thousand times
slower than emulation (shadow paging, paravirtual-only KVM). The probe therefore requires a 20-byte boot sector to
finish within a few seconds. A busy host misses that limit too, so the answer is unknown until a control boot under TCG
shows that KVM is the cause. `domain_xml` applies the result to a guest's XML.
"""

import asyncio
import logging
import os
import signal
import socket
import tempfile
from contextlib import suppress
from pathlib import Path
from typing import Literal, TypeAlias

import msgspec

from agent.host.commands import run
from kvorum.errors import Busy, CommandFailed, InvalidInput, Timeout
from kvorum.node import RUN, write_atomically

log = logging.getLogger(__name__)

Accel: TypeAlias = Literal["kvm", "tcg"]
Outcome: TypeAlias = Literal["passed", "failed", "slow"]

EMULATOR = Path("/usr/bin/qemu-system-x86_64")
DEVICE = Path("/dev/kvm")
CACHE = RUN / "accel.json"
# A machine with working KVM takes 0.1 s of CPU time, firmware included.
CPU_LIMIT_S = 3
CONTROL_CPU_LIMIT_S = 2
WALL_LIMIT_S = 10.0
WALL_LIMIT_MAX_S = 160.0
RETRY_S = 5.0
RETRY_MAX_S = 3600.0
# How long a task and an RPC wait for an answer. A migration's source gives its RPC 30 s.
TASK_WAIT_S = 300.0
CALL_WAIT_S = 25.0
# Once KVM is known to be slow, another probe rarely changes the answer.
RECHECK_WAIT_S = 4.0
FALLBACK_WARNING = (
    "KVM does not work on this node, so the VM is emulated and slow; "
    "run 'kvorum doctor', or set kvm=0 on the VM to accept emulation"
)

#   7c00  66 b9 00 2d 31 01  mov  ecx, 20000000   busy loop to detect slow execution: 10 ms natively, 0.1 s under
#   7c06  66 49              dec  ecx              TCG, 30 s where KVM emulates each instruction
#   7c08  75 fc              jnz  7c06
#   7c0a  ba f4 00           mov  dx, 0xf4         the port of isa-debug-exit
#   7c0d  b0 31              mov  al, 0x31
#   7c0f  ee                 out  dx, al           QEMU exits with 2 * 0x31 + 1
#   7c10  fa                 cli
#   7c11  f4                 hlt
#   7c12  eb fd              jmp  7c11
_CODE = bytes.fromhex("66b9002d3101 6649 75fc baf400 b031 ee fa f4 ebfd")
BOOT_SECTOR = _CODE.ljust(510, b"\0") + b"\x55\xaa"
EXIT_CODE = 2 * 0x31 + 1


class _CachedProbe(msgspec.Struct, frozen=True):
    accel: Accel
    # The kernel and emulator that were probed.
    subject: str


class Accelerator:
    """A node's accelerator. The settings `kvm` and `tcg` skip the probe.

    A success is cached per boot, kernel and emulator. A failure may be transient, so it is probed again.
    """

    def __init__(self, setting: str = "auto", *, cache: Path | None = CACHE, emulator: Path = EMULATOR) -> None:
        if setting not in ("auto", "kvm", "tcg"):
            raise InvalidInput(f"invalid accelerator {setting!r}", field="accel", remedy="use auto, kvm or tcg")
        self.is_automatic = setting == "auto"
        self._cache = cache
        self._emulator = emulator
        self._lock = asyncio.Lock()
        self._finished_probes = 0
        self._wall_limit_s = WALL_LIMIT_S
        self._outcome: Outcome | None = None
        if not self.is_automatic:
            self._outcome = "passed" if setting == "kvm" else "failed"

    @property
    def current(self) -> Accel | Literal[""]:
        """Return the latest answer without probing. It is empty while unknown."""
        if self._outcome is None:
            return ""
        return "kvm" if self._outcome == "passed" else "tcg"

    async def detect(self, wait_s: float = TASK_WAIT_S) -> Accel:
        """Return the accelerator, probing again unless KVM is known to work. Concurrent callers share one probe.

        Raises Busy if the answer is still unknown after `wait_s` seconds.
        """
        with suppress(TimeoutError):
            async with asyncio.timeout(RECHECK_WAIT_S if self._outcome == "slow" else wait_s):
                await self._refresh()
                while not self.current:
                    await self._refresh()
                return self.current
        if self._outcome == "slow":
            return "tcg"
        raise Busy(
            f"node {socket.gethostname()} is too busy to test whether KVM works",
            remedy="try again when its load is lower, or set KVORUM_ACCEL for its agent to skip the test",
        )

    async def run(self) -> None:
        """Probe at growing intervals until KVM works or the task is cancelled, and log each new answer."""
        logged = None
        delay_s = RETRY_S
        while True:
            await self._refresh()
            if logged != self.current:
                logged = self.current
                log.info("guests run on %s", logged or "an unknown accelerator: the host is too busy to test KVM")
            if self.current == "kvm" or not self.is_automatic:
                return
            delay_s = min(2 * delay_s, RETRY_MAX_S) if self.current else RETRY_S
            await asyncio.sleep(delay_s)

    async def _refresh(self) -> None:
        """Run a probe, or wait for the one in progress."""
        if self._outcome == "passed" or not self.is_automatic:
            return
        finished = self._finished_probes
        async with self._lock:
            if finished == self._finished_probes:
                await self._run_probe()
                self._finished_probes += 1

    async def _run_probe(self) -> None:
        success = _CachedProbe("kvm", _cache_key(self._emulator))
        if self._cache and _read(self._cache) == success:
            self._outcome = "passed"
            return
        outcome: Outcome | None = await boot(self._emulator, "kvm", self._wall_limit_s)
        if outcome == "slow" and self._outcome != "slow":
            self._outcome = None
            outcome = await _confirm_slow(self._emulator, self._wall_limit_s)
        self._outcome = outcome
        # Growing limits let a host that stays busy reach an answer.
        self._wall_limit_s = WALL_LIMIT_S if outcome else min(2 * self._wall_limit_s, WALL_LIMIT_MAX_S)
        if self._cache and outcome == "passed":
            # A full /run costs only another probe.
            with suppress(OSError):
                write_atomically(self._cache, msgspec.json.encode(success))


async def probe() -> Accel:
    """Probe without the cache, for a caller that needs one final answer. An unknown result counts as `tcg`."""
    try:
        return await Accelerator(cache=None).detect()
    except Busy:
        return "tcg"


async def _confirm_slow(emulator: Path, wall_limit_s: float) -> Outcome | None:
    """Return the outcome after one slow boot under KVM, or None if the host is too busy to decide.

    KVM is at fault only if it is slow twice, and each time a control boot under TCG then meets stricter limits. One
    pair is not enough: the load may have ended, or the first boot may have read QEMU from a cold disk.
    """

    async def is_host_slow() -> bool:
        return await boot(emulator, "tcg", wall_limit_s / 3, CONTROL_CPU_LIMIT_S) == "slow"

    if await is_host_slow():
        return None
    outcome = await boot(emulator, "kvm", wall_limit_s)
    return None if outcome == "slow" and await is_host_slow() else outcome


async def boot(emulator: Path, accel: Accel, wall_limit_s: float, cpu_limit_s: int = CPU_LIMIT_S) -> Outcome:
    """Boot the test sector once."""
    if accel == "kvm" and not os.access(DEVICE, os.R_OK | os.W_OK):
        return "failed"
    with tempfile.NamedTemporaryFile(prefix="kvorum-probe-") as image:
        image.write(BOOT_SECTOR)
        image.flush()
        command = _command(emulator, accel, image.name, cpu_limit_s)
        try:
            done = await run(command, timeout_s=wall_limit_s, ok_codes=range(-64, 256))
        except Timeout:
            return "slow"
        except CommandFailed:
            return "failed"
    # SIGKILL comes from the hard CPU limit, or from a host that is out of memory.
    if -done.returncode in (signal.SIGXCPU, signal.SIGKILL):
        return "slow"
    return "passed" if done.returncode == EXIT_CODE else "failed"


def _command(emulator: Path, accel: str, image: str, cpu_limit_s: int) -> list[str]:
    # Use a CPU model that every host supports: `host` aborts under some nested hypervisors.
    machine = ["-machine", f"pc,accel={accel}", "-cpu", "qemu64", "-m", "2", "-nodefaults", "-no-user-config"]
    drive = ["-drive", f"file={image},format=raw,if=ide,readonly=off,snapshot=on"]
    exit_device = ["-device", "isa-debug-exit,iobase=0xf4,iosize=0x01"]
    # The kernel kills QEMU with SIGXCPU at the CPU time limit.
    return [
        "prlimit",
        f"--cpu={cpu_limit_s}:{cpu_limit_s + 1}",
        "--core=0",
        str(emulator),
        *machine,
        "-display",
        "none",
        "-no-reboot",
        *drive,
        *exit_device,
    ]


def _cache_key(emulator: Path) -> str:
    try:
        state = emulator.stat()
    except OSError:
        return f"{os.uname().release} none"
    return f"{os.uname().release} {state.st_size} {state.st_mtime_ns}"


def _read(cache: Path) -> _CachedProbe | None:
    try:
        return msgspec.json.decode(cache.read_bytes(), type=_CachedProbe)
    except (OSError, msgspec.DecodeError, UnicodeDecodeError):
        return None
