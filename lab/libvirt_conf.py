"""Rendering of libvirtd.conf and qemu.conf for lab nodes. No I/O.

Lab nodes have neither systemd nor AppArmor. Real hosts use `agent.hypervisors.kvm.libvirt_conf`.
libvirtd never listens on the network. Nodes migrate guests through their agents and QEMU's own mutual TLS.
"""

import uuid
from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from pathlib import Path

from agent.hypervisors.kvm.libvirt_conf import MAX_REQUESTS, QEMU_PKI
from kvorum.node import MIGRATION_PORTS, VNC_PORTS

Value = str | int | Sequence[str]


@dataclass(frozen=True, slots=True)
class LibvirtHost:
    """Per-host libvirt settings. `address` (on the cluster network) and `host_uuid` must be unique per node."""

    address: str
    host_uuid: str
    pki: Path = QEMU_PKI


def host_uuid(machine_id: str) -> str:
    """Derive the host UUID from the machine ID. libvirt refuses to migrate between hosts with the same UUID, and
    firmware UUIDs are often not unique.
    """
    return str(uuid.UUID(machine_id))


def render_libvirtd(host: LibvirtHost) -> str:
    return _render(
        {
            "host_uuid": host.host_uuid,
            # No TCP or TLS listener: only root connects, through the Unix socket.
            "listen_tls": 0,
            "listen_tcp": 0,
            "unix_sock_group": "root",
            "unix_sock_rw_perms": "0700",
            "auth_unix_ro": "none",
            "auth_unix_rw": "none",
            "max_clients": 200,
            "max_workers": MAX_REQUESTS,
            "max_client_requests": MAX_REQUESTS,
            "keepalive_interval": 2,
            "keepalive_count": 3,
            "log_outputs": "2:file:/var/log/libvirt/libvirtd.log",
        }
    )


def render_qemu(host: LibvirtHost) -> str:
    """Render qemu.conf.

    As on a real host, QEMU runs as libvirt's default user and libvirt assigns it the files in a domain's XML.
    libvirt's cgroup and namespace handling is disabled, because the node already lives in its own.
    """
    pki = str(host.pki)
    return _render(
        {
            "remember_owner": 0,
            "security_driver": "none",
            "namespaces": [],
            "cgroup_controllers": [],
            # Bypass virtlogd: QEMU writes console logs itself, so logging survives a daemon restart.
            "stdio_handler": "file",
            "migration_address": host.address,
            "migration_host": host.address,
            "migration_port_min": MIGRATION_PORTS.start,
            "migration_port_max": MIGRATION_PORTS.stop - 1,
            "remote_display_port_min": VNC_PORTS.start,
            "remote_display_port_max": VNC_PORTS.stop - 1,
            "vnc_listen": host.address,
            "spice_listen": host.address,
            "keepalive_interval": 2,
            "keepalive_count": 3,
            "default_tls_x509_cert_dir": pki,
            "default_tls_x509_verify": 1,
            "migrate_tls_x509_cert_dir": pki,
            "migrate_tls_x509_verify": 1,
            "nbd_tls_x509_cert_dir": pki,
            "backup_tls_x509_cert_dir": pki,
            "backup_tls_x509_verify": 1,
        }
    )


def _render(settings: Mapping[str, Value]) -> str:
    return "".join(f"{key} = {_literal(value)}\n" for key, value in settings.items())


def _literal(value: Value) -> str:
    match value:
        case int():
            return str(value)
        case str():
            return f'"{value}"'
        case _:
            return "[ " + ", ".join(f'"{item}"' for item in value) + " ]" if value else "[ ]"
