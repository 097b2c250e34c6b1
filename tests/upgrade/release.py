"""Runs a lab on a release from `tools/releases`, and switches its nodes to this checkout one at a time."""

import secrets
import subprocess
import sys
import sysconfig
import tomllib
import venv
from contextlib import contextmanager
from dataclasses import dataclass
from pathlib import Path

from kvorum.errors import PASSING
from kvorum.v1.guest_pb2 import GUEST_KIND_CONTAINER, GUEST_KIND_VM
from lab.boot import DAEMONS
from lab.cluster import Lab

from cluster.guest_lab import BUSYBOX, TEMPLATE, beat_after, client_of, micro

ROOT = Path(__file__).resolve().parents[2]
DATA = Path(__file__).with_name("data")
# First on the release's module path. Each node has its own /var/lib/kvorum, so a link there upgrades only that node.
OVERRIDE = "/var/lib/kvorum/upgraded-source"
PASSWORD = "upgrade-test-password"


@dataclass(frozen=True)
class Release:
    version: str
    commit: str

    def __str__(self):
        return self.version

    @property
    def home(self):
        return Path(sys.prefix) / f"release-{self.version}"

    def install(self):
        """Create a virtualenv with the release's source and this checkout's dependencies."""
        if (self.home / "complete").exists():
            return
        venv.create(self.home, clear=True, symlinks=True)
        source = self.home / "source"
        source.mkdir()
        archive = subprocess.check_output(["git", "-c", f"safe.directory={ROOT}", "archive", self.commit], cwd=ROOT)
        subprocess.run(["tar", "x"], input=archive, cwd=source, check=True)
        protos = [path.relative_to(source) for path in source.glob("proto/kvorum/v1/*.proto")]
        protoc = [sys.executable, "-m", "grpc_tools.protoc", "-Iproto", "--python_out=.", "--grpc_python_out=."]
        subprocess.run([*protoc, *protos], cwd=source, check=True)
        (source / "kvorum/v1/__init__.py").touch()
        packages = next(self.home.glob("lib/*/site-packages"))
        (packages / "kvorum.pth").write_text(f"{OVERRIDE}\n{source}\n{sysconfig.get_path('purelib')}\n")
        write_metadata(source, packages / "kvorum-0.dist-info")
        for name, file in {**DAEMONS, "kvorum": "kvorum/cli/main.py"}.items():
            module = file.removesuffix(".py").replace("/", ".")
            script = self.home / "bin" / name
            script.write_text(f"#!{self.home}/bin/python\nfrom {module} import main\nraise SystemExit(main())\n")
            script.chmod(0o755)
        (self.home / "complete").touch()

    def run(self, code, *arguments):
        """Run Python code under the release and return its output."""
        self.install()
        # A released lab imports its nodes' init from the working directory, if it is there.
        command = [self.home / "bin/python", "-P", "-c", code, *map(str, arguments)]
        return subprocess.check_output(command, cwd=self.home, text=True)

    @contextmanager
    def lab(self, nodes):
        name = f"upgrade{secrets.token_hex(2)}"
        with Lab(name) as lab:
            self.run(f"from lab.cluster import Lab; Lab({name!r}).up({nodes})")
            yield lab


def write_metadata(source, directory):
    """Give the release its own version and entry points, in place of this checkout's."""
    project = tomllib.loads((source / "pyproject.toml").read_text())["project"]
    directory.mkdir()
    (directory / "METADATA").write_text(f"Metadata-Version: 2.1\nName: kvorum\nVersion: {project['version']}\n")
    with (directory / "entry_points.txt").open("w") as file:
        for group, points in project["entry-points"].items():
            print(f"[{group}]", *(f"{name} = {target}" for name, target in points.items()), sep="\n", file=file)


RELEASES = [Release(*line.split()) for line in (ROOT / "tools/releases").read_text().splitlines()]


def since(version):
    """Return a release and all later ones."""
    return RELEASES[[one.version for one in RELEASES].index(version) :]


def populate(node):
    """Create a user, file history, VM 100, container 101 and the HA VM 102. Return the guests' boot IDs."""
    with client_of(node) as client:
        client.ha.set_profile("patient")
        client.access.create_user("alice@pve", password=PASSWORD, comment="Büro")
        client.access.create_token("alice@pve!ci")
        client.access.grant("/vms/100", ["alice@pve"], ["PVEVMUser"])
        for content in (b"first\n", b"second\n"):
            client.store.write("notes.txt", content)
        container = {**BUSYBOX, "rootfs": "local:1"}
        for upid in [
            client.guests.create(100, GUEST_KIND_VM, micro("shared"), start=True),
            client.guests.create(101, GUEST_KIND_CONTAINER, container, template=TEMPLATE, start=True),
            client.guests.create(102, GUEST_KIND_VM, micro("shared")),
        ]:
            client.tasks.wait(upid)
        client.ha.add("vm:102")
        return {vmid: beat_after(client, vmid, 0)[0] for vmid in (100, 101, 102)}


def is_serving(node):
    try:
        with client_of(node) as client:
            client.store.write(f"{node.name}.txt", b"up")
            return not client.cluster.status().missing_nodes and not client.guests.list().unreachable_nodes
    except PASSING:
        return False


def upgrade(node):
    node.path(OVERRIDE).symlink_to(ROOT)
    for unit in ("clusterfs", "agent", "keeper", "ha"):
        node.restart(unit)
        node.wait_ready([unit])


def lost(released, current, path=""):
    """Return the paths at which a released JSON value is missing or different. New fields are allowed."""
    if isinstance(released, list) and isinstance(current, list) and len(released) == len(current):
        return lost(dict(enumerate(released)), dict(enumerate(current)), path)
    if isinstance(released, dict) and isinstance(current, dict):
        return [found for key, value in released.items() for found in lost(value, current.get(key), f"{path}/{key}")]
    return [] if released == current else [f"{path}: {released!r} is now {current!r}"]
