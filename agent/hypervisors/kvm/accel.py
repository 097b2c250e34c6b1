"""Detection of the QEMU accelerator (KVM or TCG) with a test boot.

Opening /dev/kvm is not a sufficient test. Inside some VMs, KVM opens and creates vCPUs but runs code a thousand times
slower than emulation (shadow paging, paravirtual-only KVM). The probe therefore requires a 20-byte boot sector to
finish within a few seconds of CPU time. `domain_xml` applies the result to a guest's XML.
"""

import asyncio
import os
import tempfile
from functools import partial
from pathlib import Path
from typing import Literal, TypeAlias

import msgspec

from agent.host.commands import run
from kvorum.errors import CommandFailed, InvalidInput, Timeout
from kvorum.node import RUN, write_atomically

Accel: TypeAlias = Literal["kvm", "tcg"]

EMULATOR = Path("/usr/bin/qemu-system-x86_64")
CACHE = RUN / "accel.json"
# A machine with working KVM takes 0.1 s of CPU time, firmware included.
CPU_LIMIT_S = 3
# Longer than the CPU limit, so that a probe starved of CPU on a busy host has time to finish.
WALL_LIMIT_S = 15.0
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


async def choose(setting: str = "auto", *, cache: Path = CACHE, emulator: Path = EMULATOR) -> Accel:
    """Return the accelerator to use. `kvm` and `tcg` skip the probe.

    With `auto`, a success is cached per boot, kernel and emulator. A failure may be transient, so it is not cached.
    """
    if setting in ("kvm", "tcg"):
        return "kvm" if setting == "kvm" else "tcg"
    if setting != "auto":
        raise InvalidInput(f"invalid accelerator {setting!r}", field="accel", remedy="use auto, kvm or tcg")
    subject = _cache_key(emulator)
    known = _read(cache)
    if known is not None and known.subject == subject and known.accel == "kvm":
        return known.accel
    accel = await probe(emulator=emulator)
    if accel == "kvm":
        write_atomically(cache, msgspec.json.encode(_CachedProbe(accel, subject)))
    return accel


class Accelerator:
    """A node's accelerator. While the node falls back to emulation, each `detect` probes again."""

    def __init__(self, setting: str = "auto", *, cache: Path = CACHE, emulator: Path = EMULATOR) -> None:
        self._setting = setting
        self._choose = partial(choose, setting, cache=cache, emulator=emulator)
        self._probe: asyncio.Future[Accel] | None = None
        # Empty until the first probe finishes.
        self.current = ""

    @property
    def is_fallback(self) -> bool:
        """Return whether VMs are emulated although the administrator has not asked for that."""
        return self.current == "tcg" and self._setting == "auto"

    async def detect(self) -> Accel:
        """Return the accelerator for a VM that starts now. Concurrent callers share one probe."""
        if self.current == "kvm":
            return "kvm"
        if self._probe is None or self._probe.done():
            self._probe = asyncio.ensure_future(self._choose())
        self.current = found = await asyncio.shield(self._probe)
        return found


async def probe(*, emulator: Path = EMULATOR, device: Path = Path("/dev/kvm")) -> Accel:
    """Boot the test sector under KVM, returning `tcg` on any failure. Takes up to a few seconds."""
    if not os.access(device, os.R_OK | os.W_OK):
        return "tcg"
    return "kvm" if await boots(emulator, "kvm") else "tcg"


async def boots(emulator: Path, accel: str) -> bool:
    """Return whether the test boot sector completes within the time limits."""
    with tempfile.NamedTemporaryFile(prefix="kvorum-probe-") as image:
        image.write(BOOT_SECTOR)
        image.flush()
        try:
            done = await run(_command(emulator, accel, image.name), timeout_s=WALL_LIMIT_S, ok_codes=range(-64, 256))
        except (CommandFailed, Timeout):
            return False
        return done.returncode == EXIT_CODE


def _command(emulator: Path, accel: str, image: str) -> list[str]:
    # Use a CPU model that every host supports: `host` aborts under some nested hypervisors.
    machine = ["-machine", f"pc,accel={accel}", "-cpu", "qemu64", "-m", "2", "-nodefaults", "-no-user-config"]
    drive = ["-drive", f"file={image},format=raw,if=ide,readonly=off,snapshot=on"]
    exit_device = ["-device", "isa-debug-exit,iobase=0xf4,iosize=0x01"]
    # The kernel kills QEMU with SIGXCPU at the CPU time limit.
    return [
        "prlimit",
        f"--cpu={CPU_LIMIT_S}:{CPU_LIMIT_S + 1}",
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
