"""Carries out a plan with Debian's disk and boot tools. Only the plan's disks are written to."""

import contextlib
import json
import logging
import shutil
import subprocess
import uuid
from collections.abc import Callable, Iterator
from pathlib import Path

from agent.host import boot_loader
from kvorum.errors import KvorumError

from . import host_files
from .machine import MEDIUM, STATE, run, udev_properties
from .plan import BOOT, BOOT_LABEL, ESP, HOMEHOST, POOL, Disk, Plan

log = logging.getLogger(__name__)

ROOT = Path("/mnt")
EFI_FIRMWARE = Path("/sys/firmware/efi")
MDADM_CONF = "etc/mdadm/mdadm.conf"
ESP_NUMBER = 2
# The arrays of a mirror. Metadata 1.0 is at the end of a partition, so that the firmware and the boot menu of the medium
# see a plain file system on either disk. The bitmap shortens the resynchronization after a crash.
ARRAYS = {
    "/dev/md0": ("--name=kvorum-efi", "--metadata=1.0", "--bitmap=none"),
    "/dev/md1": (f"--name={BOOT_LABEL}", "--metadata=1.0", "--bitmap=none"),
    "/dev/md2": ("--name=kvorum-lvm", "--metadata=1.2", "--bitmap=internal"),
}
# Receives the percentage done and the current step.
Progress = Callable[[int, str], None]


def install(plan: Plan, progress: Progress) -> None:
    progress(0, f"Erasing {' and '.join(disk.summary for disk in plan.disks)}")
    partitions = [_partition(disk, plan.layout.partition) for disk in plan.disks]
    with _mirrored(partitions) as devices:
        _install_on(plan, progress, *devices)


def _install_on(plan: Plan, progress: Progress, esp: str, boot: str, lvm: str) -> None:
    with _volumes(plan, lvm), _mounted(plan, esp, boot):
        _copy_system(progress)
        progress(80, "Configuring the host")
        for name in ("dev", "proc", "sys", "run"):
            run("mount", "--bind", f"/{name}", ROOT / name)
        boot_uuid, esp_uuid = (run("blkid", "-p", "-o", "value", "-s", "UUID", path).strip() for path in (boot, esp))
        for path, content in host_files.render(plan, boot_uuid=boot_uuid, esp_uuid=esp_uuid).items():
            _write(path, content)
        (ROOT / "etc/localtime").unlink(missing_ok=True)
        (ROOT / "etc/localtime").symlink_to(f"/usr/share/zoneinfo/{plan.timezone}")
        _create_identity(plan)
        _schedule_first_boot(plan)
        if len(plan.disks) > 1:
            _register_arrays()
        progress(85, "Installing the boot loader")
        _install_boot_loader(plan)
        progress(98, "Finishing")
        _write("var/log/installer/kvorum.log", (STATE / "log").read_text(), 0o600)
    # This comes last, so that the boot menu never offers an incomplete system.
    run("e2label", boot, BOOT_LABEL)


def _partition(disk: Disk, lvm_mib: int) -> list[str]:
    """Erase the disk, and return the paths of its EFI, boot and LVM partitions."""
    # Signatures of LVM, RAID and ZFS would outlive the partition table.
    run("wipefs", "--all", *disk.partitions, disk.path)
    table = [
        "label: gpt",
        'size=1MiB, type="BIOS boot"',
        f"size={ESP}MiB, type=uefi",
        f"size={BOOT}MiB, type=linux",
        f"size={lvm_mib}MiB, type=lvm",
    ]
    run("sfdisk", "--lock", "--wipe=always", "--wipe-partitions=always", disk.path, stdin="\n".join(table) + "\n")
    run("udevadm", "settle")
    return [row["node"] for row in json.loads(run("sfdisk", "--json", disk.path))["partitiontable"]["partitions"][1:]]


@contextlib.contextmanager
def _mirrored(partitions: list[list[str]]) -> Iterator[list[str]]:
    """Yield the partitions of a single disk, or else an array for each pair of them."""
    if len(partitions) == 1:
        yield partitions[0]
        return
    run("modprobe", "raid1")
    with contextlib.ExitStack() as stack:
        for (array, options), *members in zip(ARRAYS.items(), *partitions, strict=True):
            # Every block that is read later was written to both disks, so their old content need not be copied.
            level = "--level=1", f"--raid-devices={len(members)}", "--assume-clean"
            run("mdadm", "--create", array, "--run", f"--homehost={HOMEHOST}", *level, *options, *members)
            stack.callback(run, "mdadm", "--stop", array)
            stack.callback(run, "udevadm", "settle")
            # The volume group of an earlier mirror would reappear in the array. wipefs might read the other disk.
            run("dd", "if=/dev/zero", f"of={array}", "bs=1M", "count=4", "conv=nocreat,fsync")
        yield list(ARRAYS)


def _register_arrays() -> None:
    """Add the arrays to mdadm.conf, and that file to the initramfs. Building a new one would take much longer."""
    with (ROOT / MDADM_CONF).open("a") as stream:
        stream.write(run("mdadm", "--detail", "--brief", *ARRAYS))
    archive = STATE / "mdadm.cpio"
    run("cpio", "--quiet", "--create", "--format=newc", f"--directory={ROOT}", "-O", archive, stdin=f"{MDADM_CONF}\n")
    run("zstd", "--quiet", "--force", archive)
    for initramfs in ROOT.glob("boot/initrd.img-*"):
        # The kernel unpacks one archive after the other.
        with initramfs.open("ab") as appended:
            appended.write(Path(f"{archive}.zst").read_bytes())


@contextlib.contextmanager
def _volumes(plan: Plan, partition: str) -> Iterator[None]:
    group, layout = plan.volume_group, plan.layout
    settings = "backup { backup=0 archive=0 } activation { monitoring=0 }"

    def lvm(command: str, *arguments: str) -> None:
        run(command, "--yes", f"--devices={partition}", f"--config={settings}", *arguments)

    lvm("vgcreate", group, partition)
    try:
        lvm("lvcreate", "--name=root", f"--size={layout.root}m", group)
        if layout.swap:
            lvm("lvcreate", "--name=swap", f"--size={layout.swap}m", group)
            run("mkswap", f"/dev/mapper/{group}-swap")
        if layout.pool:
            sizes = f"--size={layout.pool}m", f"--poolmetadatasize={layout.pool_metadata}m"
            lvm("lvcreate", "--type=thin-pool", f"--name={POOL}", *sizes, group)
        yield
    finally:
        lvm("vgchange", "--activate=n", group)


@contextlib.contextmanager
def _mounted(plan: Plan, esp: str, boot: str) -> Iterator[None]:
    root = f"/dev/mapper/{plan.volume_group}-root"
    run("mkfs.ext4", "-q", "-F", root)
    run("mkfs.ext4", "-q", "-F", boot)
    run("mkfs.vfat", "-F", "32", esp)
    run("mount", "-t", "ext4", root, ROOT)
    try:
        run("mount", "-t", "ext4", "--mkdir", boot, ROOT / "boot")
        run("mount", "-t", "vfat", "--mkdir", esp, ROOT / "boot/efi")
        yield
    finally:
        run("umount", "--recursive", ROOT)


def _copy_system(progress: Progress) -> None:
    command = ["unsquashfs", "-force", "-percentage", "-dest", str(ROOT), str(MEDIUM / "install/system.squashfs")]
    messages = []
    with subprocess.Popen(
        command, stdin=subprocess.DEVNULL, stdout=subprocess.PIPE, stderr=subprocess.STDOUT, errors="replace"
    ) as process:
        for line in map(str.strip, process.stdout or ()):
            if line.isdigit():
                progress(5 + int(line) * 3 // 4, "Copying the system")
            else:
                messages.append(line)
    if process.returncode:
        raise KvorumError(
            f"cannot copy the system: {' '.join(messages)[-400:]}", remedy="check the installation medium and the disk"
        )


def _create_identity(plan: Plan) -> None:
    machine_id = uuid.uuid4().hex
    _write("etc/machine-id", f"{machine_id}\n", 0o444)
    _write("etc/iscsi/initiatorname.iscsi", f"InitiatorName=iqn.1993-08.org.debian:01:{uuid.uuid4().hex[:12]}\n", 0o600)
    name = plan.fqdn.partition(".")[0]
    for kind in ("ed25519", "ecdsa", "rsa"):
        run("ssh-keygen", "-q", "-t", kind, "-N", "", "-C", f"root@{name}", "-f", ROOT / f"etc/ssh/ssh_host_{kind}_key")
    run("chroot", ROOT, "chpasswd", *["--encrypted"] * plan.is_hashed, stdin=f"root:{plan.password}\n")
    if plan.ssh_keys:
        (ROOT / "root/.ssh").mkdir(mode=0o700, exist_ok=True)
        _write("root/.ssh/authorized_keys", "".join(f"{key}\n" for key in plan.ssh_keys), 0o600)


def _schedule_first_boot(plan: Plan) -> None:
    if plan.cluster is None:
        return
    state, unit = "var/lib/kvorum-first-boot", "kvorum-first-boot.service"
    (ROOT / state).mkdir(mode=0o700)
    shutil.copy(MEDIUM / "install/host/first-boot", ROOT / state)
    _write(f"{state}/arguments", " ".join([*plan.cluster.arguments, "--address", str(plan.network.addresses.cidr.ip)]))
    _write(f"{state}/token", plan.cluster.token, 0o600)
    _write(f"etc/systemd/system/{unit}", (MEDIUM / "install/host" / unit).read_text())
    (ROOT / "etc/systemd/system/multi-user.target.wants" / unit).symlink_to(f"/etc/systemd/system/{unit}")


def _install_boot_loader(plan: Plan) -> None:
    """Install GRUB for the current firmware, through the package that keeps it up to date."""
    is_efi, is_mirrored = EFI_FIRMWARE.exists(), len(plan.disks) > 1
    package = "grub-efi-amd64" if is_efi else "grub-pc"
    if is_efi:
        # Some firmware forgets its boot entries, and then only finds a loader at the path for removable media.
        answers = f"{package} grub2/force_efi_extra_removable boolean true\n"
        answers += f"{package} grub2/update_nvram boolean false\n" * is_mirrored
    else:
        answers = boot_loader.bios_selection(
            boot_loader.stable_path(disk.path, udev_properties(disk.path).get("DEVLINKS", "")) for disk in plan.disks
        )
    run("chroot", ROOT, "debconf-set-selections", stdin=answers)
    packages = [path for name in (package, "keyring") if (path := MEDIUM / f"packages/{name}.deb").exists()]
    run("chroot", ROOT, "dpkg", "--install", *(shutil.copy(path, STATE) for path in packages))
    if is_efi:
        _install_for_efi(plan.disks)
    else:
        for disk in plan.disks:
            run("chroot", ROOT, "grub-install", "--target=i386-pc", disk.path)
    run("chroot", ROOT, "update-grub")


def _install_for_efi(disks: tuple[Disk, ...]) -> None:
    command = ("chroot", ROOT, "grub-install", "--target=x86_64-efi", "--force-extra-removable")
    try:
        run("mount", "-t", "efivarfs", "efivarfs", ROOT / "sys/firmware/efi/efivars")
        if len(disks) == 1:
            run(*command)
            return
        # Each new entry becomes the first.
        for disk in reversed(disks):
            run("chroot", ROOT, *boot_loader.firmware_entry_command(disk.path, ESP_NUMBER, disk.serial))
    except KvorumError as error:
        log.warning("cannot add a boot entry to the firmware: %s", error.message)
    run(*command, "--no-nvram")


def _write(path: str, content: str, mode: int = 0o644) -> None:
    file = ROOT / path
    file.parent.mkdir(parents=True, exist_ok=True)
    file.touch(mode)
    file.chmod(mode)
    file.write_text(content)
