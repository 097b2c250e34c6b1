"""Add Kvorum's settings to the host's libvirt configuration, or remove them. Run by the Debian package's scripts.

libvirt has no drop-in directories, so the settings go into a marked block at the end of each file. The rest of the file
belongs to the administrator and takes precedence.
"""

import argparse
import re
import shutil
import sys
from collections.abc import Mapping
from pathlib import Path

from kvorum.node import MIGRATION_PORTS, RUN, STATE, write_atomically

BEGIN = "# BEGIN kvorum: rewritten on upgrade. Put your own settings above this line."
END = "# END kvorum"
QEMU_PKI = STATE / "pki" / "qemu"
# Each migration occupies one of libvirtd's workers.
MAX_REQUESTS = 64

# Values are literals in libvirt's syntax.
LIBVIRTD = {
    # libvirt refuses migration between hosts with one UUID, and firmware often reports a placeholder.
    "host_uuid_source": '"machine-id"',
    "max_workers": str(MAX_REQUESTS),
    "max_client_requests": str(MAX_REQUESTS),
}
QEMU = {
    # Remembered owners are reference-counted in extended attributes, which a crashed node leaves behind.
    "remember_owner": "0",
    "migration_port_min": str(MIGRATION_PORTS.start),
    "migration_port_max": str(MIGRATION_PORTS.stop - 1),
    "migrate_tls_x509_cert_dir": f'"{QEMU_PKI}"',
    "migrate_tls_x509_verify": "1",
}
# Paths that QEMU opens but that are not in the domain XML, from which libvirt generates each VM's profile.
APPARMOR_RULES = [
    f"{QEMU_PKI}/{{,*.pem}} r,",
    f"{RUN}/migrate/*.{{memory,disks}} rw,",
    f"{RUN}/firmware/*.tpm rw,",
    f"{RUN}/backup/*.nbd rw,",
]

_UNSAFE = {"user": '"root"', "security_driver": '"none"', "security_default_confined": "0", "dynamic_ownership": "0"}
_BLOCK = re.compile(rf"^# BEGIN kvorum.*?^{END}[^\n]*\n?", re.MULTILINE | re.DOTALL)
_SETTING = re.compile(r'^[ \t]*(\w+)[ \t]*=[ \t]*("[^"\n]*"|[^#\n]*)', re.MULTILINE)

# What vagrant/install.sh wrote over both files before there was a package.
_LEGACY_MARK = f'backup_tls_x509_cert_dir = "{QEMU_PKI}"'
_LEGACY_LINE = re.compile(
    r'^(?:(?:host_uuid|migration_address|migration_host|vnc_listen|spice_listen) = ".*"'
    r"|(?:listen_tls|listen_tcp|dynamic_ownership|remember_owner) = 0"
    r'|(?:unix_sock_group|user|group) = "root"|(?:auth_unix_r[ow]|security_driver) = "none"'
    r'|unix_sock_rw_perms = "0700"|max_clients = 200|max_workers = 20|keepalive_interval = 2|keepalive_count = 3'
    r'|log_outputs = "2:file:/var/log/libvirt/libvirtd.log"|stdio_handler = "file"'
    r"|(?:namespaces|cgroup_controllers) = \[ \]"
    r"|migration_port_m(?:in|ax) = 600[05]0|remote_display_port_m(?:in|ax) = 59(?:00|99)"
    rf'|\w+_tls_x509_cert_dir = "{QEMU_PKI}"|(?:default|migrate|backup)_tls_x509_verify = 1)\n',
    re.MULTILINE,
)


def without_block(text: str) -> str:
    return _BLOCK.sub("", text)


def with_block(text: str, lines: list[str]) -> str:
    own = without_block(text)
    separator = "\n" if own and not own.endswith("\n") else ""
    return own + separator + "\n".join([BEGIN, *lines, END, ""])


def merge(text: str, wanted: Mapping[str, str]) -> tuple[str, list[str]]:
    """Return the file with the wanted settings that it does not set itself, and a warning for each conflict."""
    # libvirt uses the first assignment of a key.
    own = {key: value.strip() for key, value in reversed(_SETTING.findall(without_block(text).replace("\r", "\n")))}
    warnings = [
        f"keeping {key} = {value}; Kvorum expects {wanted.get(key, 'the default')}"
        for key, value in own.items()
        if wanted.get(key, value) != value or _UNSAFE.get(key) == value
    ]
    return with_block(text, [f"{key} = {value}" for key, value in wanted.items() if key not in own]), warnings


def install(etc: Path) -> None:
    """Update the files below `etc`. Prints changed files to stdout and conflicts to stderr."""
    libvirtd, qemu, apparmor = _files(etc)
    is_legacy = _LEGACY_MARK in _read(qemu) and BEGIN not in _read(qemu)
    for path, wanted in ((libvirtd, LIBVIRTD), (qemu, QEMU)):
        text = _read(path)
        if is_legacy:
            shutil.copy2(path, f"{path}.kvorum-old")
            text = _LEGACY_LINE.sub("", text)
        text, warnings = merge(text, wanted)
        for warning in warnings:
            print(f"warning: {path}: {warning}", file=sys.stderr)
        _write(path, text)
    _write(apparmor, with_block(_read(apparmor), APPARMOR_RULES))


def remove(etc: Path) -> None:
    for path in _files(etc):
        _write(path, without_block(_read(path)))


def _files(etc: Path) -> tuple[Path, Path, Path]:
    return etc / "libvirt/libvirtd.conf", etc / "libvirt/qemu.conf", etc / "apparmor.d/local/abstractions/libvirt-qemu"


def _read(path: Path) -> str:
    return path.read_bytes().decode(errors="surrogateescape") if path.exists() else ""


def _write(path: Path, text: str) -> None:
    if text != _read(path):
        mode = path.stat().st_mode & 0o777 if path.exists() else 0o644
        write_atomically(path.resolve(), text.encode(errors="surrogateescape"), mode=mode)
        print(f"Updated {path}")


if __name__ == "__main__":
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("action", choices=("install", "remove"))
    (install if parser.parse_args().action == "install" else remove)(Path("/etc"))
