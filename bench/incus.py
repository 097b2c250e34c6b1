"""`make bench-incus`: a container's life through Kvorum's REST API and through Incus's, in turn on one lab node.

Both use HTTPS over a kept connection, directory storage and privileged containers without a network, made from the same
BusyBox tree. Each has 100 stopped containers. An operation ends when its task has.
"""

import argparse
import contextlib
import http.client
import io
import json
import os
import secrets
import ssl
import subprocess
import tarfile
import time
from collections.abc import Callable, Iterator, Mapping, Sequence
from pathlib import Path
from typing import Any
from urllib.parse import urlencode

from bench.daemon_cpu import daemon_cpu_s, daemon_memory_mb, format_shares, memory_mb
from bench.rows import Row, median, median_ratio, table
from bench.run import BenchmarkError, until
from kvorum.node import GATEWAY_PORT
from lab import admin_user
from lab.cluster import Lab
from lab.node import Node

SUBJECT = 100
CLONE = 101
FIRST = 1000
INCUS_PORT = 8443
INCUS_DIR = "/var/lib/vz/incus"
TEMPLATE = "/var/lib/vz/template/cache/busybox.tar.gz"
MEMORY_TARGET = 1.4
COMMAND = "list no VMs, command line"
COMMAND_TARGET_MS = 150
# Lets the daemons finish what one operation has set off, so that it does not count towards the next.
PAUSE_S = 0.3

Steps = Mapping[str, Callable[[], object]]


class Rest:
    """A kept HTTPS connection to a port of the node."""

    def __init__(self, node: Node, port: int, certificate: Path | None = None) -> None:
        self._node = node
        self._port = port
        self._tls = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
        self._tls.check_hostname = False
        self._tls.verify_mode = ssl.CERT_NONE
        if certificate:
            self._tls.load_cert_chain(certificate)
        self._http = http.client.HTTPConnection(node.address)

    def connect(self) -> None:
        self._http.close()
        connection = self._node.connect(self._port)
        connection.settimeout(120.0)
        self._http.sock = self._tls.wrap_socket(connection)

    def send(self, method: str, path: str, body: bytes | None, headers: Mapping[str, str]) -> Any:
        self._http.request(method, path, body, dict(headers))
        response = self._http.getresponse()
        content = response.read()
        if response.status >= 300:
            raise BenchmarkError(f"{method} {path}: {response.status} {response.reason} {content[:300]!r}")
        return json.loads(content)


class Kvorum(Rest):
    def __init__(self, node: Node) -> None:
        super().__init__(node, GATEWAY_PORT)
        token = admin_user.make(node).token
        self._headers = {"Authorization": f"PVEAPIToken={token}", "Content-Type": "application/x-www-form-urlencoded"}

    def call(self, method: str, path: str, **parameters: object) -> Any:
        body = urlencode(parameters).encode() or None
        answer = self.send(method, f"/api2/json/nodes/n1/lxc{path}", body, self._headers)
        if "task" in answer and answer["task"].get("exitstatus") != "OK":
            raise BenchmarkError(f"{method} {path}: {answer['task']}")
        return answer["data"]

    def create(self, number: int) -> None:
        template = f"local:vztmpl/{Path(TEMPLATE).name}"
        self.call("POST", "?wait=60", vmid=number, ostemplate=template, rootfs="local:0")

    def steps(self) -> Steps:
        return {
            "create": lambda: self.create(SUBJECT),
            "start": lambda: self.call("POST", f"/{SUBJECT}/status/start?wait=60"),
            "status": lambda: self.call("GET", f"/{SUBJECT}/status/current"),
            "list": lambda: self.call("GET", ""),
            COMMAND: lambda: self._node.run(["kvorum", "vm", "list"]),
            "stop": lambda: self.call("POST", f"/{SUBJECT}/status/stop?wait=60"),
            "edit": lambda: self.call("PUT", f"/{FIRST}/config", description=secrets.token_hex(4)),
            "clone": lambda: self.call("POST", f"/{SUBJECT}/clone?wait=60", newid=CLONE, full=1),
            "delete": lambda: self.call("DELETE", f"/{SUBJECT}?wait=60"),
            "": lambda: self.call("DELETE", f"/{CLONE}?wait=60"),
        }


class Incus(Rest):
    # What precedes its programs on a command line.
    env: Sequence[str] = ()

    def call(self, method: str, path: str, body: object = None) -> Any:
        content = body if body is None or isinstance(body, bytes) else json.dumps(body).encode()
        answer = self.send(method, f"/1.0{path}", content, {})
        if answer["type"] != "async":
            return answer["metadata"]
        task = self.send("GET", f"{answer['operation']}/wait", None, {})["metadata"]
        if not task or task["status"] != "Success":
            raise BenchmarkError(f"Incus: {method} {path}: {task and task['err']}")
        return task["metadata"]

    def set_up(self, template: Path) -> None:
        self.call("POST", "/storage-pools", {"name": "default", "driver": "dir"})
        root = {"type": "disk", "path": "/", "pool": "default"}
        self.call("PUT", "/profiles/default", {"config": {"security.privileged": "true"}, "devices": {"root": root}})
        self._image = self.call("POST", "/images", _incus_image(template))["fingerprint"]

    def create(self, number: int) -> None:
        self.call("POST", "/instances", {"name": f"c{number}", "source": {"type": "image", "fingerprint": self._image}})

    def steps(self) -> Steps:
        path = f"/instances/c{SUBJECT}"
        copy = {"name": f"c{CLONE}", "source": {"type": "copy", "source": f"c{SUBJECT}"}}
        return {
            "create": lambda: self.create(SUBJECT),
            "start": lambda: self.call("PUT", f"{path}/state", {"action": "start"}),
            "status": lambda: self.call("GET", f"{path}/state"),
            "list": lambda: self.call("GET", "/instances?recursion=1"),
            COMMAND: lambda: self._node.run([*self.env, "incus", "list", "type=virtual-machine"]),
            "stop": lambda: self.call("PUT", f"{path}/state", {"action": "stop", "force": True}),
            "edit": lambda: self.call("PATCH", f"/instances/c{FIRST}", {"description": secrets.token_hex(4)}),
            "clone": lambda: self.call("POST", "/instances", copy),
            "delete": lambda: self.call("DELETE", path),
            "": lambda: self.call("DELETE", f"/instances/c{CLONE}"),
        }


def _incus_image(template: Path) -> bytes:
    """Repack a container template with the tree below `rootfs` and Incus's metadata."""
    output = io.BytesIO()
    metadata = f"architecture: {os.uname().machine}\ncreation_date: {int(time.time())}\n".encode()
    with tarfile.open(template) as source, tarfile.open(fileobj=output, mode="w:gz") as image:
        header = tarfile.TarInfo("metadata.yaml")
        header.size = len(metadata)
        image.addfile(header, io.BytesIO(metadata))
        for member in source:
            content = source.extractfile(member) if member.isreg() else None
            member.name = os.path.normpath(f"rootfs/{member.name}")
            if member.islnk():
                member.linkname = os.path.normpath(f"rootfs/{member.linkname}")
            image.addfile(member, content)
    return output.getvalue()


@contextlib.contextmanager
def incus_on(node: Node, root: Path) -> Iterator[Incus]:
    """Run the Incus that is unpacked below `root`, and connect to it with a trusted certificate."""
    libraries = ":".join(map(str, root.glob("usr/lib/*-linux-gnu")))
    path = f"{root}/usr/bin:{root}/usr/libexec/incus:/usr/sbin:/usr/bin"
    env = ["env", f"INCUS_DIR={INCUS_DIR}", f"LD_LIBRARY_PATH={libraries}", f"PATH={path}"]
    key = "/run/incus.key"
    public = "/run/incus.crt"
    subject = ["-subj", "/CN=bench", "-keyout", key, "-out", public]
    node.run(["openssl", "req", "-x509", "-nodes", "-newkey", "ec", "-pkeyopt", "ec_paramgen_curve:P-384", *subject])
    certificate = node.layout.directory / "incus.pem"
    certificate.write_bytes(node.path(key).read_bytes() + node.path(public).read_bytes())
    with (node.layout.directory / "incus.log").open("wb") as log:
        daemon = node.popen([*env, "incusd"], stdout=log, stderr=subprocess.STDOUT)
    try:
        until(node.path(f"{INCUS_DIR}/unix.socket").exists, timeout_s=60, what="Incus to listen", every_s=0.2)
        node.run([*env, "incus", "admin", "waitready"], timeout_s=120)
        node.run([*env, "incus", "config", "set", f"core.https_address={node.address}:{INCUS_PORT}"])
        node.run([*env, "incus", "config", "trust", "add-certificate", public])
        incus = Incus(node, INCUS_PORT, certificate)
        incus.env = env
        incus.connect()
        incus.set_up(node.path(TEMPLATE))
        yield incus
    finally:
        daemon.kill()
        daemon.wait()


def measure(node: Node, sides: Mapping[str, Kvorum | Incus], rounds: int) -> Iterator[Row]:
    times: dict[str, dict[str, list[float]]] = {}
    cpu_ms: dict[str, dict[str, float]] = {}
    # The first round warms the caches.
    for number in range(-1, rounds):
        for name, side in sorted(sides.items(), reverse=bool(number % 2)):
            side.connect()
            for operation, step in side.steps().items():
                before = daemon_cpu_s(node)
                time.sleep(PAUSE_S)
                began = time.perf_counter()
                step()
                taken_ms = (time.perf_counter() - began) * 1e3
                if operation and number >= 0:
                    times.setdefault(operation, {}).setdefault(name, []).append(taken_ms)
                    for unit, used_s in daemon_cpu_s(node).items() if name == "Kvorum" else ():
                        shares = cpu_ms.setdefault(operation, {})
                        shares[unit] = shares.get(unit, 0.0) + (used_s - before[unit]) * 1e3 / rounds
    for operation, pair in times.items():
        print(f"CPU time of the daemons, {operation}: {format_shares(cpu_ms[operation])}")
        ratio = median_ratio(pair["Kvorum"], pair["Incus"])
        ours = f"{median(pair['Kvorum']):.1f} ms ({ratio:.2f}x)"
        bar = f"<= {COMMAND_TARGET_MS} ms" if operation == COMMAND else "<= 1x"
        is_met = median(pair["Kvorum"]) <= COMMAND_TARGET_MS if operation == COMMAND else ratio <= 1
        yield Row("incus", operation, ours, f"{median(pair['Incus']):.1f} ms", bar=bar, is_met=is_met)


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("incus", type=Path, help="the directory that tools/unpack-incus prints")
    parser.add_argument("--rounds", type=int, default=20)
    parser.add_argument("--containers", type=int, default=100, help="stopped containers on each side")
    options = parser.parse_args()
    with Lab(f"bench{secrets.token_hex(2)}") as lab:
        lab.up(1)
        lab.start_gateways()
        node = lab.node("n1")
        with incus_on(node, options.incus) as incus:
            print("Incus", incus.call("GET", "")["environment"]["server_version"], flush=True)
            sides: dict[str, Kvorum | Incus] = {"Kvorum": Kvorum(node), "Incus": incus}
            for side in sides.values():
                side.connect()
                for number in range(FIRST, FIRST + options.containers):
                    side.create(number)
            rows = [*measure(node, sides, options.rounds)]
            incus.connect()
            peer_mb = memory_mb(node, [incus.call("GET", "")["environment"]["server_pid"]])
            ours_mb = daemon_memory_mb(node)
    ours = f"{ours_mb:.0f} MB ({ours_mb / peer_mb:.2f}x)"
    is_met = ours_mb <= MEMORY_TARGET * peer_mb
    rows.append(Row("incus", "memory (PSS)", ours, f"{peer_mb:.0f} MB", bar=f"<= {MEMORY_TARGET}x", is_met=is_met))
    print(f"\n{table(rows)}\nload average: {os.getloadavg()[0]:.1f}")


if __name__ == "__main__":
    main()
