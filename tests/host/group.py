"""A group of emulated hosts on one network: installs them from the Debian package, or refreshes ones that were kept.

As a program: `tests/host/ctl ssh GROUP[/NODE] [COMMAND]` and `tests/host/ctl down`.
"""

import fcntl
import hashlib
import io
import os
import re
import shutil
import subprocess
import sys
import tarfile
import tempfile
import time
from contextlib import contextmanager
from functools import cache
from pathlib import Path

from kvorum.node import write_atomically
from lab.images import container, micro

from host.lan import Lan
from host.machine import KVM_HARDWARE, PLAIN_HARDWARE, SERVICES, SPARE_DISKS, Daemon, Host, wait_for

ROOT = Path(__file__).resolve().parents[2]
SUITE = os.environ.get("SUITE") or "trixie"
USER_CACHE = Path(os.environ.get("XDG_CACHE_HOME") or Path.home() / ".cache")
CACHE = Path(os.environ.get("KVORUM_BUILD_CACHE") or USER_CACHE / "kvorum-build")
STATE = CACHE / "hosts" / (os.environ.get("HOSTS") or hashlib.sha256(bytes(ROOT)).hexdigest()[:6])
IMAGE = ROOT / "packaging/image"
# Compiling the AppArmor profiles takes half of an emulated first boot, so later hosts reuse the result.
APPARMOR_CACHE = CACHE / f"{SUITE}-apparmor.tar"
CRASH = re.compile(r"crashed with signal \d+: /usr/lib/kvorum/.*")


def output(*command):
    return subprocess.run(command, stdin=subprocess.DEVNULL, stdout=subprocess.PIPE, check=True).stdout


@cache
def package():
    # Building the web UI would slow down every code refresh. test_readme.py covers it.
    return Path(output("env", "KVORUM_BUILD_UI=0", ROOT / "packaging/build-deb", SUITE).decode().strip())


def install_package(disk):
    """Write a root disk with the package installed. This runs natively, because dpkg is slow under emulation."""
    base = CACHE / f"{SUITE}-test.raw"
    relations = [output("dpkg-deb", "--field", package(), "Depends").decode().strip()]
    relations += [line for line in (ROOT / "tests/host/packages.txt").read_text().splitlines() if line[0] != "#"]
    with base.with_suffix(".lock").open("w") as lock:
        fcntl.flock(lock, fcntl.LOCK_EX)
        if not base.exists():
            output(IMAGE, "copy", SUITE, base)
        output(IMAGE, "satisfy", base, ", ".join(relations))
        output("cp", "--sparse=always", base, disk)
    output(IMAGE, "run", disk, "dpkg", "--install", f"/mnt/source/{package().relative_to(ROOT)}")
    reuse_apparmor_cache(disk)


def reuse_apparmor_cache(disk):
    if APPARMOR_CACHE.exists():
        output(IMAGE, "run", disk, "tar", "-C", "/var/cache", "-xf", f"/mnt/cache/{APPARMOR_CACHE.name}")


def copy_into(disk, source, target):
    """Copy a file into a root disk. Uploading a large file to a running host would take minutes."""
    with Path(source).open("rb") as stream:
        subprocess.run(
            [IMAGE, "run", disk, "install", "-D", "-m", "644", "/proc/self/fd/0", target], stdin=stream, check=True
        )


class Group:
    has_witness = True

    def __init__(self, name, size=1, hardware=PLAIN_HARDWARE):
        self.directory = STATE / f"{name}-{SUITE}"
        self.hosts = [Host(self.directory, number, hardware) for number in range(1, size + 1)]
        self.lan = Lan(self.directory)
        self._installed = self.directory / "md5sums"

    def up(self, write_disk=install_package):
        """Provide a running cluster, by default with the checkout's code. A third host is a witness."""
        checksums = output("dpkg-deb", "--info", package(), "md5sums").decode()
        if self._installed.exists() and all(host.pid for host in self.hosts):
            self.resume()
            self._refresh(checksums)
        else:
            self.create(write_disk)
            write_atomically(APPARMOR_CACHE, output(*self.hosts[0].ssh, "tar -C /var/cache -c apparmor"))
            self._form_cluster()
        self._installed.write_text(checksums)
        for host in self.hosts[:2]:
            wait_for(lambda host=host: host.api.cluster.status.get()[0]["quorate"], "quorum")

    def create(self, write_disk, network="bridge"):
        """Boot new hosts from the root disk that `write_disk(path)` writes. `network` is bridge or dhcp."""
        self.destroy()
        for host in self.hosts:
            host.directory.mkdir(parents=True)
        first = self.hosts[0].directory / "vda.raw"
        write_disk(first)
        for name in ("vmlinuz", "initrd.img"):
            (self.directory / name).write_bytes(output(IMAGE, "run", first, "cat", f"/{name}"))
        output("ssh-keygen", "-q", "-t", "ed25519", "-N", "", "-f", self.directory / "key")
        key = (self.directory / "key.pub").read_text()
        self.lan.start()
        if network == "dhcp":
            self.lan.serve_dhcp()
        for host in reversed(self.hosts):
            disk = host.directory / "vda.raw"
            if disk != first:
                output("cp", "--sparse=always", first, disk)
            settings = (str(host.number), key, network, "kvm" if host.hardware == KVM_HARDWARE else "tcg")
            output(IMAGE, "run", disk, "sh", "/mnt/source/tests/host/configure.sh", *settings)
            output("truncate", "--size=8G", *(host.directory / f"{Path(device).name}.raw" for device in SPARE_DISKS))
            host.power_on()
        for host in self.hosts:
            host.wait_until_booted()

    def _form_cluster(self):
        first = self.hosts[0]
        for host in self.hosts:
            host.run("cat >>/etc/hosts", "".join(f"{other.address} {other.name}\n" for other in self.hosts))
        first.run(f"kvorum cluster init test --address {first.address}")
        for host in self.hosts[1:]:
            join = f"kvorum cluster join {first.address} - --address {host.address}"
            host.run(
                join + " --witness" * (host.number == 3 and self.has_witness),
                first.run("kvorum --timeout 120 cluster token"),
            )
        for host in self.hosts[:2]:
            host.upload(micro.build(), "/srv/micro.raw")
            host.upload(container.build(), "/var/lib/vz/template/cache/busybox.tar.gz")

    def _refresh(self, checksums):
        """Copy the package's changed files to the hosts and restart the services. Maintainer scripts do not run."""
        old, new = set(self._installed.read_text().splitlines()), set(checksums.splitlines())
        if old == new:
            return
        stale, changed = ({line.split(maxsplit=1)[1] for line in lines} for lines in (old - new, new - old))
        content = io.BytesIO(output("dpkg-deb", "--fsys-tarfile", package()))
        with tempfile.NamedTemporaryFile() as delta:
            with tarfile.open(fileobj=content) as source, tarfile.open(delta.name, "w") as target:
                for member in source:
                    if member.name.removeprefix("./") in changed:
                        target.addfile(member, source.extractfile(member))
            for host in self.hosts:
                host.upload(delta.name, "/run/delta.tar")
                host.run("cd /; xargs -0 rm -f; tar -xf /run/delta.tar", "\0".join(stale - changed))
                host.run("systemctl daemon-reload; " + "; ".join(f"systemctl restart {unit}" for unit in SERVICES))

    def pause(self):
        """Stop the hosts' CPUs and clocks, so that they use no processor time and no lease expires."""
        for host in self.hosts:
            if host.pid:
                host.monitor("stop")

    def resume(self):
        for host in self.hosts:
            host.monitor("cont")
        for host in self.hosts:
            host.run(f"date --set @{time.time()}")

    def destroy(self):
        destroy(self.directory)


def destroy(directory):
    for path in directory.rglob("pid"):
        Daemon(path.parent).cut_power()
    shutil.rmtree(directory, ignore_errors=True)


@contextmanager
def managed(group):
    """Destroy the group afterwards, or pause it if KEEP is set. Fails if one of Kvorum's programs has crashed."""
    try:
        yield group
        crashes = [f"{host.name} {line}" for host in group.hosts for line in CRASH.findall(host.console())]
        assert not crashes, crashes
    finally:
        group.pause() if os.environ.get("KEEP") else group.destroy()


def shell(target, command):
    name, _, node = target.partition("/")
    group = Group(name, len(list(Group(name).directory.glob("n?"))))
    host = Host(group.directory, int(node[1:] or 1))
    if not host.pid:
        sys.exit(f"{target} is not running: use make test-host KEEP=1")
    paused = [other for other in group.hosts if other.pid and "paused" in other.monitor("info status")]
    try:
        for other in paused:
            other.monitor("cont")
        return subprocess.call([*host.ssh, "--", *command])
    finally:
        for other in paused:
            other.monitor("stop")


if __name__ == "__main__":
    match sys.argv[1:]:
        case ["ssh", target, *command]:
            sys.exit(shell(target, command))
        case ["down"]:
            destroy(STATE)
        case _:
            sys.exit(__doc__)
