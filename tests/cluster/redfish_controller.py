"""Two hosts with Redfish power control: the sushy-tools emulator, a private libvirtd and one QEMU per host. `python
redfish_controller.py DIRECTORY` runs them; `Rack` starts and inspects that process.
Private mount and PID namespaces isolate it from the machine's libvirtd and kill its children on exit.
`DIRECTORY/faults` has one `UUID FAULT` per line: `stuck` accepts power-off but stays on, and `forbidden` rejects it as
for a read-only user.
"""

import datetime
import socket
import subprocess
import sys
import time
from pathlib import Path
from typing import Any

import bcrypt
import psutil

from agent.pki import certificates
from lab import init, libvirt_conf

HOSTS = {"n1": "27946b59-9e44-4fa7-8e91-f3527a1ef001", "n2": "27946b59-9e44-4fa7-8e91-f3527a1ef002"}
USER, PASSWORD = "kvorum", "open sesame"
START_S = 40.0
_DIRECTORIES = ("/run", "/etc/libvirt", "/var/lib/libvirt", "/var/log/libvirt", "/var/cache/libvirt")
_DOMAIN = """<domain type="qemu"><name>{name}</name><uuid>{uuid}</uuid><memory unit="MiB">16</memory>
<os><type arch="x86_64" machine="pc">hvm</type></os>
<devices><emulator>/usr/bin/qemu-system-x86_64</emulator></devices></domain>"""


class Rack:
    """The tests' handle on the rack. `authority` is the controller's CA, untrusted by default."""

    def __init__(self, directory: Path) -> None:
        # The support package is not on the path when this file runs as a script.
        from support.ports import free_port

        self.directory = directory
        self.authority = directory / "authority.pem"
        self.port = free_port()
        self._make_files()
        command = ["unshare", "--mount", "--pid", "--fork", "--kill-child", "--mount-proc"]
        # Use a shell as PID 1: libvirt considers a killed QEMU gone only after it has been reaped.
        command += ["sh", "-c", '"$@" & wait', "sh", sys.executable, __file__, str(directory), str(self.port)]
        with (directory / "log").open("wb") as log:
            self._process = subprocess.Popen(command, stdout=log, stderr=log)
        try:
            self._wait_until_it_answers()
        except BaseException:
            self.close()
            raise

    def close(self) -> None:
        self._process.kill()
        self._process.wait()

    def is_on(self, host: str) -> bool:
        """True if the host's QEMU is running, according to the kernel."""
        inside = psutil.Process(self._process.pid).children(recursive=True)
        return any("-uuid" in command and HOSTS[host] in command for command in map(_command, inside))

    def break_hosts(self, **faults: str) -> None:
        text = "".join(f"{HOSTS[host]} {fault}\n" for host, fault in faults.items())
        (self.directory / "faults").write_text(text)

    def _make_files(self) -> None:
        now = datetime.datetime.now(datetime.UTC)
        authority = certificates.make_authority("rack", now=now)
        key = certificates.new_key()
        request = certificates.make_request(key, "controller")
        signed = certificates.sign_node(request, authority, uid="rack", name="rack", address="127.0.0.1", now=now)
        self.authority.write_bytes(authority.certificate)
        (self.directory / "certificate.pem").write_bytes(signed)
        (self.directory / "key.pem").write_bytes(certificates.key_to_pem(key))
        (self.directory / "faults").touch()
        hashed = bcrypt.hashpw(PASSWORD.encode(), bcrypt.gensalt(4)).decode()
        (self.directory / "users").write_text(f"{USER}:{hashed}\n")

    def _wait_until_it_answers(self) -> None:
        end = time.monotonic() + START_S
        while True:
            try:
                socket.create_connection(("127.0.0.1", self.port), timeout=1.0).close()
            except OSError:
                log = (self.directory / "log").read_text(errors="replace")
                assert self._process.poll() is None and time.monotonic() < end, f"the rack did not start:\n{log}"
                time.sleep(0.05)
            else:
                return


def _command(process: psutil.Process) -> list[str]:
    try:
        return process.cmdline()
    except psutil.NoSuchProcess:
        return []


def _serve(directory: Path, port: int) -> None:
    """Run inside the namespaces."""
    for path in _DIRECTORIES:
        Path(path).mkdir(parents=True, exist_ok=True)
        subprocess.run(["mount", "-t", "tmpfs", "tmpfs", path], check=True)
    Path("/run/libvirt").mkdir()
    init.share_kvm()
    # libvirtd exits if the migration address is 127.0.0.1. No migration happens here.
    host = libvirt_conf.LibvirtHost("192.0.2.1", HOSTS["n1"], directory)
    Path("/etc/libvirt/libvirtd.conf").write_text(libvirt_conf.render_libvirtd(host))
    Path("/etc/libvirt/qemu.conf").write_text(libvirt_conf.render_qemu(host))
    with subprocess.Popen(["libvirtd"]):
        _switch_on()
        _answer(directory, port)


def _switch_on() -> None:
    import libvirt

    libvirt.registerErrorHandler(lambda *_: None, None)  # avoid logging every attempt
    end = time.monotonic() + START_S
    while True:
        try:
            connection = libvirt.open("qemu:///system")
            break
        except libvirt.libvirtError:
            if time.monotonic() > end:
                raise
            time.sleep(0.1)
    for name, uuid in HOSTS.items():
        connection.defineXML(_DOMAIN.format(name=name, uuid=uuid)).create()
    connection.close()


def _answer(directory: Path, port: int) -> None:
    """Run the emulator with power control patched to inject faults. Never returns."""
    import ssl

    from sushy_tools import error
    from sushy_tools.emulator.main import app
    from sushy_tools.emulator.resources.systems.libvirtdriver import LibvirtDriver

    obey = LibvirtDriver.set_power_state

    def set_power_state(driver: Any, identity: str, state: str) -> None:
        faults = dict(line.split() for line in (directory / "faults").read_text().splitlines())
        match faults.get(identity):
            case "stuck":
                return
            case "forbidden":
                raise error.FishyError("this user may not control the power", code=403)
            case _:
                obey(driver, identity, state)

    LibvirtDriver.set_power_state = set_power_state
    users = str(directory / "users")
    app.configure(
        extra_config={
            "SUSHY_EMULATOR_LIBVIRT_URI": "qemu:///system",
            "SUSHY_EMULATOR_AUTH_FILE": users,
            "SUSHY_EMULATOR_FEATURE_SET": "minimum",
        }
    )
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    context.load_cert_chain(directory / "certificate.pem", directory / "key.pem")
    app.run("127.0.0.1", port, ssl_context=context, threaded=True)


if __name__ == "__main__":
    _serve(Path(sys.argv[1]), int(sys.argv[2]))
