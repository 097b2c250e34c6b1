"""The node's TLS files: its key and certificate, the CA certificate, and the symlinks that QEMU reads.

They are written when the node creates or joins a cluster and removed when it leaves. The key never leaves the node.
"""

import os
from pathlib import Path

from kvorum.errors import ConfigError
from kvorum.node import Pki, write_atomically

QEMU_DIRECTORY = "qemu"
QEMU_DH_FILE = "dh-params.pem"


def install(pki: Pki, *, ca: bytes, certificate: bytes, key: bytes) -> None:
    """Write the PEM files (the key with mode 0600) and the symlinks for QEMU."""
    pki.directory.mkdir(parents=True, exist_ok=True)
    pki.directory.chmod(0o755)
    write_atomically(pki.key, key, mode=0o600)
    write_atomically(pki.certificate, certificate)
    write_atomically(pki.ca, ca)
    link_for_qemu(pki)


def link_for_qemu(pki: Pki) -> None:
    """Create symlinks with the fixed names that QEMU and libvirt expect (tls-creds-x509).

    Only a QEMU that runs as root can use them. `agent.membership.qemu_certificate` replaces them with QEMU's own files.
    """
    directory = pki.directory / QEMU_DIRECTORY
    directory.mkdir(exist_ok=True)
    for name, target in _qemu_links(pki).items():
        if (directory / name).exists():
            continue
        fresh = directory / f".{name}.new"
        fresh.unlink(missing_ok=True)
        fresh.symlink_to(os.path.relpath(target, directory))
        fresh.replace(directory / name)


def remove(pki: Pki) -> None:
    """Delete the key and certificates, ignoring missing files.

    The directories are kept because libvirtd fails to start if its configured directory is missing.
    """
    directory = pki.directory / QEMU_DIRECTORY
    for name in (*_qemu_links(pki), QEMU_DH_FILE):
        (directory / name).unlink(missing_ok=True)
    for path in (pki.key, pki.certificate, pki.ca):
        path.unlink(missing_ok=True)


def read(pki: Pki) -> tuple[bytes, bytes, bytes]:
    """Return the CA certificate, node certificate and key. Raises ConfigError if one is missing or unreadable."""
    try:
        return pki.ca.read_bytes(), pki.certificate.read_bytes(), pki.key.read_bytes()
    except OSError as error:
        raise ConfigError(
            f"cannot read this node's certificates: {error}",
            path=str(error.filename or pki.directory),
            remedy="restore them, or remove the node from the cluster and join it again",
        ) from error


def _qemu_links(pki: Pki) -> dict[str, Path]:
    return {
        "ca-cert.pem": pki.ca,
        "server-cert.pem": pki.certificate,
        "server-key.pem": pki.key,
        "client-cert.pem": pki.certificate,
        "client-key.pem": pki.key,
    }
