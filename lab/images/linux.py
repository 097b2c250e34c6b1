"""Builder for the Linux test guest: Debian's cloud kernel with a busybox initramfs.

The kernel package is unpacked, not installed. The ELF kernel is extracted from the bzImage and booted through PVH,
which skips decompression and saves seconds under emulation. The guest runs linux-init.sh and needs at least 96 MiB of
RAM.
"""

import lzma
import re
import shutil
from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from pathlib import Path

from kvorum.errors import CommandFailed, KvorumError, NotFound
from lab import programs
from lab.images import cache
from lab.images.newc import Archive

COMMAND_LINE = "console=ttyS0 quiet no_timer_check tsc=reliable mitigations=off nokaslr 8250.nr_uarts=1 panic=-1"

_META_PACKAGE = "linux-image-cloud-amd64"
_BUSYBOX = Path("/bin/busybox")
_INIT = cache.SOURCES / "linux-init.sh"
_MODULES = (
    *("virtio_pci", "virtio_blk", "virtio_net", "virtio_scsi", "sd_mod", "virtio_balloon", "virtio_console"),
    *("button", "evdev"),
)
_AGENT_PACKAGE = "qemu-guest-agent"
_AGENT = "usr/sbin/qemu-ga"
# Magic number -> decompressor. Debian 12's kernel uses lz4 and Debian 13's zstd.
_COMPRESSIONS = {b"\x02\x21\x4c\x18": "lz4", b"\x28\xb5\x2f\xfd": "zstd"}
_DOWNLOAD_TIMEOUT_S = 300.0


@dataclass(frozen=True, slots=True)
class LinuxImage:
    """Boot files of the Linux guest: an ELF kernel for PVH boot (`-kernel`) and an uncompressed initramfs."""

    kernel: Path
    initrd: Path


def build() -> LinuxImage:
    """Build the Linux guest. Raises CommandFailed if the kernel is not cached and apt cannot download it."""
    kernel = fetch_kernel()
    sources = [_INIT, Path(__file__), _BUSYBOX, kernel / "modules.list"]
    initrd = cache.built(cache.place("initrd", cache.key(sources)), lambda directory: _write_initrd(kernel, directory))
    return LinuxImage(kernel=kernel / "vmlinux", initrd=initrd / "initrd.cpio")


def fetch_kernel(modules: Sequence[str] = _MODULES) -> Path:
    """Return a directory with `vmlinux`, `vmlinuz` and, under `modules`, the given modules and their dependencies.

    `modules.list` gives the load order. Raises CommandFailed like `build`.
    """
    place = cache.place("kernel", cache.key([], "vmlinux, vmlinuz and modules", *modules))
    return cache.built(place, lambda directory: _fetch_kernel(directory, modules))


def build_with_agent() -> LinuxImage:
    """Build the Linux guest with Debian's QEMU guest agent, which starts if the VM has an agent port.

    The guest needs 128 MiB of RAM. Raises CommandFailed like `build`.
    """
    image = build()
    version = programs.run(["apt-cache", "show", "--no-all-versions", _AGENT_PACKAGE])
    place = cache.place("agent", cache.key([image.initrd, Path(__file__)], version))
    return LinuxImage(image.kernel, cache.built(place, lambda directory: _add_agent(image, directory)) / "initrd.cpio")


def write_boot_disk(image: LinuxImage, disk: Path) -> None:
    """Write a raw disk that boots the guest through the BIOS, for VMs without `args`. It needs 192 MiB of RAM."""
    programs.run(["mformat", "-C", "-t", "64", "-h", "64", "-s", "32", "-i", str(disk), "::"])
    (config := disk.with_suffix(".cfg")).write_text(f"default vmlinuz initrd=initrd {COMMAND_LINE}\n")
    for name, file in {
        "vmlinuz": image.kernel.with_name("vmlinuz"),
        "initrd": image.initrd,
        "syslinux.cfg": config,
    }.items():
        programs.run(["mcopy", "-i", str(disk), str(file), f"::{name}"])
    config.unlink()
    programs.run(["syslinux", "--install", str(disk)])


def module_order(wanted: Sequence[str], depends: Mapping[str, tuple[str, ...]]) -> list[str]:
    """Return the modules in dependency order. Names missing from `depends` are built in and are skipped."""
    order: list[str] = []

    def visit(name: str) -> None:
        if name in order or name not in depends:
            return
        for other in depends[name]:
            visit(other)
        order.append(name)

    for name in wanted:
        visit(name)
    return order


def parse_depends(module: bytes) -> tuple[str, ...]:
    """Return the dependencies in a .ko file's .modinfo section, with hyphens replaced by underscores."""
    match = re.search(rb"\0depends=([^\0]*)", module)
    names = match[1].decode().replace("-", "_").split(",") if match else []
    return tuple(name for name in names if name)


def compressed_kernel(bzimage: bytes) -> tuple[str, bytes]:
    """Return the program that decompresses a bzImage's payload, and the payload. Raises CommandFailed if unknown."""
    setup_sectors = bzimage[0x1F1]
    offset = int.from_bytes(bzimage[0x248:0x24C], "little")
    length = int.from_bytes(bzimage[0x24C:0x250], "little")
    start = (setup_sectors + 1) * 512 + offset
    payload = bzimage[start : start + length - 4]  # the last four bytes are the uncompressed size
    if payload[:4] not in _COMPRESSIONS:
        raise CommandFailed(
            f"the kernel of {_META_PACKAGE} has an unknown compression (magic number {payload[:4].hex()})",
            remedy="add it to lab/images/linux.py",
        )
    return _COMPRESSIONS[payload[:4]], payload


def _fetch_kernel(directory: Path, modules: Sequence[str]) -> None:
    try:
        _download(directory)
    except KvorumError:  # the package lists are missing or outdated
        try:
            programs.run(["apt-get", "-o", "DPkg::Lock::Timeout=300", "-q", "update"], timeout_s=_DOWNLOAD_TIMEOUT_S)
            _download(directory)
        except KvorumError as error:
            raise CommandFailed(
                f"cannot download the test guest's kernel, {_META_PACKAGE}: {error.message}",
                remedy="check the network and 'apt-get update'; only the first lab needs them",
            ) from error
    tree = directory / "tree"
    programs.run(["dpkg-deb", "-x", str(next(directory.glob("*.deb"))), str(tree)], timeout_s=_DOWNLOAD_TIMEOUT_S)
    payload = directory / "payload"
    bzimage = next(tree.glob("boot/vmlinuz-*")).rename(directory / "vmlinuz")
    decompressor, compressed = compressed_kernel(bzimage.read_bytes())
    payload.write_bytes(compressed)
    output = ["-o", "vmlinux"] if decompressor == "zstd" else ["vmlinux"]
    programs.run([decompressor, "-d", "-f", "-q", str(payload), *output], directory=directory)
    _keep_modules(tree, directory, modules)
    payload.unlink()
    shutil.rmtree(tree)
    for package_file in directory.glob("*.deb"):
        package_file.unlink()


def _download(directory: Path) -> None:
    package = _package_name(programs.run(["apt-cache", "depends", _META_PACKAGE]))
    command = ["apt-get", "-o", f"Dir::Cache::archives={directory}", "-q", "download", package]
    programs.run(command, timeout_s=_DOWNLOAD_TIMEOUT_S, directory=directory)


def _package_name(depends: str) -> str:
    match = re.search(r"Depends: (linux-image-\S+)", depends)
    if match is None:
        raise NotFound(f"apt cannot find package {_META_PACKAGE}", remedy="run 'apt-get update'")
    return match[1]


def _keep_modules(tree: Path, directory: Path, modules: Sequence[str]) -> None:
    found = {_module_name(path): path for path in (*tree.rglob("*.ko"), *tree.rglob("*.ko.xz"))}
    built_in = {_module_name(Path(line)) for line in next(tree.rglob("modules.builtin")).read_text().split()}
    if missing := sorted(set(modules) - found.keys() - built_in):
        raise NotFound(f"the kernel of {_META_PACKAGE} has no module {', '.join(missing)}")
    contents = {name: _read_module(path) for name, path in found.items()}
    order = module_order(modules, {name: parse_depends(content) for name, content in contents.items()})
    (directory / "modules").mkdir()
    for name in order:
        (directory / "modules" / f"{name}.ko").write_bytes(contents[name])
    (directory / "modules.list").write_text("\n".join(order) + "\n")


def _module_name(path: Path) -> str:
    return path.name.partition(".")[0].replace("-", "_")


def _read_module(path: Path) -> bytes:
    return lzma.decompress(path.read_bytes()) if path.suffix == ".xz" else path.read_bytes()


def _add_agent(image: LinuxImage, directory: Path) -> None:
    """Append an archive with the guest agent to the initramfs. The kernel unpacks concatenated archives in order."""
    programs.run(["apt-get", "-q", "download", _AGENT_PACKAGE], timeout_s=_DOWNLOAD_TIMEOUT_S, directory=directory)
    package = next(directory.glob("*.deb"))
    programs.run(["dpkg-deb", "-x", str(package), str(directory / "tree")])
    archive = Archive()
    program = directory / "tree" / _AGENT
    archive.file("bin/qemu-ga", program.read_bytes(), mode=0o755)
    for library in libraries(programs.run(["ldd", str(program)])):
        archive.file(library.lstrip("/"), Path(library).read_bytes(), mode=0o755)
    archive.file("etc/os-release", b'ID=kvorum-test\nPRETTY_NAME="Test guest of Kvorum"\n')
    (directory / "initrd.cpio").write_bytes(image.initrd.read_bytes() + archive.finish())
    shutil.rmtree(directory / "tree")
    package.unlink()


def libraries(output: str) -> list[str]:
    """Parse library paths from ldd output. Raises NotFound if a library is missing on the host."""
    if missing := re.search(r"(\S+) => not found", output):
        raise NotFound(f"the guest agent needs {missing[1]}", remedy=f"install the dependencies of {_AGENT_PACKAGE}")
    return re.findall(r"(/\S+) \(0x", output)


def _write_initrd(kernel: Path, directory: Path) -> None:
    archive = Archive()
    archive.device("dev/console", 5, 1)
    archive.device("dev/null", 1, 3, mode=0o666)
    archive.file("bin/busybox", _BUSYBOX.read_bytes(), mode=0o755)
    for applet in programs.run([str(_BUSYBOX), "--list"]).split():
        if applet != "busybox":
            archive.link(f"bin/{applet}", "busybox")
    order = (kernel / "modules.list").read_text()
    for name in order.split():
        archive.file(f"lib/{name}.ko", (kernel / "modules" / f"{name}.ko").read_bytes())
    archive.file("modules.order", order.encode())
    archive.file("init", _INIT.read_bytes(), mode=0o755)
    # Uncompressed, because decompression under emulation is slower than loading the larger file.
    (directory / "initrd.cpio").write_bytes(archive.finish())
