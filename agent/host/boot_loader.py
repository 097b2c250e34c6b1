"""How a system disk becomes bootable. The installer and the replacement of a disk share this. Pure."""

from collections.abc import Iterable


def firmware_entry_command(disk: str, partition: int, serial: str) -> list[str]:
    """Return the command that adds a UEFI boot entry. grub-install cannot add one for a mirrored EFI partition."""
    label = f"Kvorum {serial}".strip()
    loader = r"\EFI\debian\shimx64.efi"
    return ["efibootmgr", "--create", "--disk", disk, "--part", str(partition), "--label", label, "--loader", loader]


def bios_selection(stable_paths: Iterable[str]) -> str:
    """Return the debconf line that makes updates of GRUB write to these disks."""
    return f"grub-pc grub-pc/install_devices multiselect {', '.join(stable_paths)}\n"


def stable_path(disk: str, links: str) -> str:
    """Return a name of a disk that survives a reboot. `links` holds its udev links, separated by spaces."""
    return min((link for link in links.split() if link.startswith("/dev/disk/by-id/")), default=disk)
