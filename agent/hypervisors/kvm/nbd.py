"""Uses of a VM's built-in NBD server that libvirt does not offer.

Before version 9.0, QEMU aborts when a client closes its connection to a disk that is served by an I/O thread. Only
the server may close it. QEMU is therefore given a copy of the client's socket, which keeps the connection open even if
the client is killed.

These versions can also hang permanently, which freezes the guest, if the server is stopped during a client's handshake.
"""

import contextlib
import json
import socket
import tempfile
import time
from pathlib import Path
from typing import Any

import libvirt
import libvirt_qemu
from lxml import etree  # type: ignore[import-untyped]

from kvorum.errors import CommandFailed
from kvorum.node import RUN

from .domain_xml import vmid_of

SOCKETS = RUN / "backup"
_FIXED_IN_MAJOR = 9
# QEMU drops a client that has not finished its handshake after 10 s. Versions without that limit do not hang.
_HANDSHAKE_S = 15.0


def server_socket(vmid: int) -> Path:
    return SOCKETS / f"{vmid}.nbd"


def has_fragile_server(domain: Any) -> bool:
    # The VM may be older than the installed QEMU.
    return bool(execute(domain, "query-version")["qemu"]["major"] < _FIXED_IN_MAJOR)


def aborts_on_disconnect(domain: Any) -> bool:
    has_io_thread = etree.fromstring(domain.XMLDesc(0)).find("devices/*/driver[@iothread]") is not None
    return has_io_thread and has_fragile_server(domain)


def hold_socket(domain: Any, name: str, descriptor: int) -> None:
    """Give QEMU a copy of a socket. It keeps the copy until it uses it or receives another with the same name."""
    request = json.dumps({"execute": "getfd", "arguments": {"fdname": name}})
    _result(libvirt_qemu.qemuMonitorCommandWithFiles(domain, request, [descriptor], 0)[0])


def stop_server(domain: Any) -> None:
    """Close all connections from the server's side. Does nothing if the server is not running."""
    if vmid := vmid_of(domain.name()):
        _drop_clients(domain, server_socket(vmid))
    with contextlib.suppress(CommandFailed):
        execute(domain, "nbd-server-stop")


def _drop_clients(domain: Any, path: Path) -> None:
    """Keep new clients out, disconnect those that use an export, and wait for those that are in their handshake."""
    path.unlink(missing_ok=True)
    if not _has_clients(path):
        return
    for export in execute(domain, "query-block-exports"):
        with contextlib.suppress(CommandFailed):  # it is already being removed
            execute(domain, "block-export-del", id=export["id"], mode="hard")
    deadline = time.monotonic() + _HANDSHAKE_S
    while _has_clients(path) and time.monotonic() < deadline:
        time.sleep(0.02)


def _has_clients(path: Path) -> bool:
    # Columns 6 and 8 are the state and the path. A listening socket has state 01, which means unconnected.
    rows = (line.split() for line in Path("/proc/net/unix").read_text(errors="replace").splitlines())
    return any(row[7:] == [str(path)] and row[5] != "01" for row in rows)


def activate_disks(domain: Any) -> None:
    """Reopen the images that QEMU released when it saved the memory of a paused VM. Writing to them would abort it.

    Before version 10.0, exporting an image is the only way to do so without running the guest.
    """
    if domain.state()[0] != libvirt.VIR_DOMAIN_PAUSED:
        return
    # A reset changes the state from postmigrate to prelaunch.
    if execute(domain, "query-status")["status"] not in ("postmigrate", "prelaunch"):
        return
    if execute(domain, "query-migrate").get("status") != "completed":
        return
    nodes = [drive["inserted"]["node-name"] for drive in execute(domain, "query-block") if "inserted" in drive]
    with socket.socket(socket.AF_UNIX) as listener, tempfile.TemporaryDirectory() as directory:
        listener.bind(str(Path(directory, "nbd")))
        hold_socket(domain, "activate", listener.fileno())
    stop_server(domain)
    execute(domain, "nbd-server-start", addr={"type": "fd", "data": {"str": "activate"}})
    try:
        for node in nodes:
            execute(domain, "block-export-add", **{"type": "nbd", "id": node, "node-name": node})
    finally:
        stop_server(domain)


def execute(domain: Any, command: str, **arguments: object) -> Any:
    """Run a QMP command. Blocks. Raises CommandFailed."""
    return _result(libvirt_qemu.qemuMonitorCommand(domain, json.dumps({"execute": command, "arguments": arguments}), 0))


def _result(response: str) -> Any:
    if "error" in (answer := json.loads(response)):
        raise CommandFailed(f"QEMU: {answer['error']['desc']}")
    return answer["return"]
