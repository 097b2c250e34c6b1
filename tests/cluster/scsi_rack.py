"""One disk shared by two hosts: an iSCSI target (istgt) with persistent reservations, QEMU's initiators and a Debian
kernel.
`run(program)` runs a Python program in a VM that mounts this machine's files read-only. There, `/dev/sda` and
`/dev/sdb` are the same disk through two initiators, which the target treats as two hosts. Reservation commands are
passed through. Everything runs in private namespaces, isolated from the machine's ports and services, and exits with
`run`.
"""

import os
import signal
import subprocess
import sys
import time
from pathlib import Path

from lab.images import linux
from lab.images.newc import Archive

MODULES = ("virtio_pci", "virtio_scsi", "sd_mod", "virtiofs")
COMMAND_LINE = "console=ttyS0 quiet no_timer_check tsc=reliable mitigations=off nokaslr panic=-1"
BEGIN, END = "-- the program begins --", "-- it has ended --"
# Below pytest's limit, which would discard the logs.
LIMIT_S = 280.0

_INIT = f"""#!/bin/busybox sh
b=/bin/busybox
$b mkdir -p /proc /sys /dev /host
$b mount -t proc proc /proc; $b mount -t sysfs sys /sys; $b mount -t devtmpfs dev /dev
for module in $($b cat /modules.order); do $b insmod "/lib/$module.ko"; done
$b mount -t virtiofs -o ro host /host
for kind in proc sys dev; do $b mount --move "/$kind" "/host/$kind"; done
$b mount -t tmpfs run /host/run
$b cp /program /host/run/program
exec </host/dev/null >/host/dev/ttyS0 2>&1
echo "{BEGIN}"
$b chroot /host /usr/bin/env PATH=/usr/sbin:/usr/bin:/sbin:/bin PYTHONPATH="$PYTHONPATH" "$PYTHON" /run/program
echo "{END}"
exec $b sleep 3600
"""

_TARGET = """[Global]
  NodeBase "iqn.2026-01.test"
  AuthFile {directory}/auth
  MaxSessions 16
  MaxConnections 4
[UnitControl]
  AuthMethod None
  Portal U1 127.0.0.1:3261
  Netmask 127.0.0.1
[PortalGroup1]
  Portal P1 127.0.0.1:3260
[InitiatorGroup1]
  InitiatorName "ALL"
  Netmask 127.0.0.1
[LogicalUnit1]
  TargetName disk
  Mapping PortalGroup1 InitiatorGroup1
  AuthMethod None
  UnitType Disk
  LUN0 Storage {directory}/disk 16MB
"""

_MACHINE = """set -e
cd "$1"
ip link set lo up
mount -t tmpfs run /run
istgt -D -c istgt.conf -p /run/istgt.pid >istgt.log 2>&1 &
/usr/lib/qemu/virtiofsd --socket-path=/run/files -o source=/ -o cache=always -o sandbox=chroot >virtiofsd.log 2>&1 &
tries=0
until [ -S /run/files ] && grep -q ':0CBC ' /proc/net/tcp; do
    tries=$((tries + 1)); [ $tries -lt 300 ] || { cat istgt.log virtiofsd.log; exit 1; }
    sleep 0.1
done
way() { echo "if=none,id=$1,format=raw,cache=none,file.driver=iscsi,file.transport=tcp,file.portal=127.0.0.1:3260,\
file.target=iqn.2026-01.test:disk,file.lun=0,file.initiator-name=iqn.2026-01.test:$1"; }
exec qemu-system-x86_64 -accel tcg,thread=multi -cpu max -machine q35 -m 512 -nodefaults -no-reboot -nographic -serial stdio \\
    -object memory-backend-memfd,id=memory,size=512M,share=on -numa node,memdev=memory \\
    -chardev socket,id=files,path=/run/files -device vhost-user-fs-pci,chardev=files,tag=host -device virtio-scsi-pci,id=bus \\
    -drive "$(way one)" -device scsi-block,bus=bus.0,drive=one -drive "$(way two)" -device scsi-block,bus=bus.0,drive=two \\
    -kernel "$2" -initrd initrd -append "$3"
"""


def run(program: str, directory: Path) -> str:
    """Return the program's output. It can import the project's modules."""
    kernel = linux.fetch_kernel(MODULES)
    (directory / "initrd").write_bytes(_initrd(kernel, program))
    (directory / "istgt.conf").write_text(_TARGET.format(directory=directory))
    (directory / "auth").touch()
    command = ["unshare", "--mount", "--net", "--pid", "--fork", "--kill-child", "--mount-proc"]
    # QEMU becomes PID 1, so its exit kills all other processes.
    command += ["sh", "-c", _MACHINE, "sh", str(directory), str(kernel / "vmlinux"), COMMAND_LINE]
    console = directory / "console.log"
    deadline_s = time.monotonic() + LIMIT_S
    with console.open("wb") as log, subprocess.Popen(command, stdin=subprocess.DEVNULL, stdout=log, stderr=log) as rack:
        try:
            while END not in _text(console) and rack.poll() is None and time.monotonic() < deadline_s:
                time.sleep(0.2)
        finally:
            # In an orderly exit, QEMU waits without a limit for the target and for virtiofsd.
            _kill(rack)
    output = _text(console)
    logs = "\n".join(f"{path.name}:\n{_text(path)}" for path in sorted(directory.glob("*.log")))
    assert BEGIN in output and END in output, f"the machine did not finish the program\n{logs}"
    return output.partition(BEGIN + "\n")[2].partition(END)[0]


def _text(path: Path) -> str:
    return path.read_text(errors="replace")


def _kill(rack: subprocess.Popen) -> None:
    """Kill QEMU rather than `unshare`, which then exits only when all processes are gone."""
    if rack.poll() is None:
        found = subprocess.run(["pgrep", "--parent", str(rack.pid)], capture_output=True, check=False)
        os.kill(int(found.stdout or rack.pid), signal.SIGKILL)


def _initrd(kernel: Path, program: str) -> bytes:
    archive = Archive()
    archive.device("dev/console", 5, 1)
    archive.file("bin/busybox", Path("/bin/busybox").read_bytes(), mode=0o755)
    order = (kernel / "modules.list").read_text()
    for name in order.split():
        archive.file(f"lib/{name}.ko", (kernel / "modules" / f"{name}.ko").read_bytes())
    archive.file("modules.order", order.encode())
    trace = f"import faulthandler; faulthandler.dump_traceback_later({LIMIT_S * 0.75})\n"
    archive.file("program", (trace + program).encode())
    here = Path(__file__).resolve().parents[2]
    settings = f"export PYTHONPATH={here} PYTHON={sys.executable}\n"
    archive.file("init", _INIT.replace("\nb=", f"\n{settings}b=", 1).encode(), mode=0o755)
    return archive.finish()
