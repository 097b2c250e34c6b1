"""A rolling update of two nodes and a witness, with a new kvorum package, reboots and a package that is broken on n2."""

import subprocess

import pytest
from proxmoxer import ResourceException

from host import guests, nfs
from host.group import package
from host.machine import wait_for
from support.apt_root import AptRoot

pytestmark = pytest.mark.timeout(7200)

HA_VM, LOCAL_VM, PINNED_VM, CONTAINER = 140, 141, 142, 143
AGENT_ID = "systemctl show -P InvocationID kvorum-agent"
# Also replaces QEMU's file, as an upgrade of QEMU does.
POSTINST = """
test ! -e /etc/update-test-broken
qemu=/usr/bin/qemu-system-x86_64; cp -a $qemu $qemu.new; mv $qemu.new $qemu
touch /run/reboot-required; echo update-test >>/run/reboot-required.pkgs
"""
# Only the test's repository is used. The hosts' slow clocks are behind its date.
PREPARE = """
rm -rf /srv/repository /etc/update-test-broken; mkdir /srv/repository; tar -C /srv/repository -xf /dev/vde
blkdiscard --force /dev/vde
echo 'deb [trusted=yes] file:/srv/repository ./' >/srv/repository/sources.list
echo 'Dir::Etc::SourceList "/srv/repository/sources.list"; Dir::Etc::SourceParts "/dev/null";' >/etc/apt/apt.conf.d/99test
echo 'Acquire::Check-Date "false";' >>/etc/apt/apt.conf.d/99test
dpkg --force-unsafe-io --install /srv/repository/update-test_1.deb
echo edited >/etc/update-test
apt-get -qq update
"""


def publish_newer_kvorum(apt, installed, directory):
    """Add the checkout's package with a higher version."""
    subprocess.run(["dpkg-deb", "--raw-extract", package(), directory], check=True)
    version = f"{installed}+1"
    tree = apt.repository / "build" / f"kvorum_{version}"
    tree.parent.mkdir()
    directory.rename(tree)
    control = tree / "DEBIAN/control"
    lines = control.read_text().splitlines(keepends=True)
    control.write_text("".join(f"Version: {version}\n" if line.startswith("Version:") else line for line in lines))
    apt.run("dpkg-deb", "-Zzstd", "-z1", "--root-owner-group", "--build", tree, apt.repository / f"{tree.name}.deb")
    return version


@pytest.fixture
def new_version(hosts, tmp_path):
    """Give every host a repository with newer packages, and return the version of kvorum in it."""
    apt = AptRoot(tmp_path)
    version = publish_newer_kvorum(apt, max(map(kvorum_version, hosts)), tmp_path / "kvorum")
    for number, postinst in (("1", ""), ("2", POSTINST)):
        files = {"/etc/update-test": number, "DEBIAN/conffiles": "/etc/update-test\n"}
        apt.publish("update-test", number, files=files, postinst=postinst)
    apt.run("tar", "-C", apt.repository, "--exclude=build", "-cf", tmp_path / "repository.tar", ".")
    for host in hosts:
        # A spare disk is much faster than ssh.
        with (host.directory / "vde.raw").open("r+b") as disk:
            disk.write((tmp_path / "repository.tar").read_bytes())
        host.run(PREPARE)
    hosts[2].run("systemctl -q enable nfs-server")
    yield version
    hosts[2].run("systemctl -q disable nfs-server")
    if hosts[0].api.cluster.update.get().get("update", {}).get("state") not in (None, "finished", "cancelled"):
        hosts[0].api.cluster.update.cancel.post(force=1)
    for host in hosts:
        host.run("dpkg --purge update-test")
        host.run("rm -rf /srv/repository /etc/apt/apt.conf.d/99test /etc/update-test-broken /run/reboot-required*")


@pytest.fixture
def storage_of_n2(hosts):
    hosts[1].run("mkdir -p /srv/only-n2")
    hosts[0].api.storage.post(storage="only-n2", type="dir", path="/srv/only-n2", content="images", nodes="n2")
    yield "only-n2"
    hosts[0].api.storage("only-n2").delete()


def kvorum_version(host):
    return host.run("dpkg-query --show --showformat='${Version}' kvorum")


def follow(host):
    """Wait until the update has stopped, through the host's own restarts, and return it."""
    seen = []

    def stopped():
        update = host.api.cluster.update.get()["update"]
        if (steps := [(node["name"], node["step"], node["detail"]) for node in update["nodes"]]) not in seen[-1:]:
            seen.append(steps)
            print(update["state"], steps, flush=True)
        return update["state"] not in ("running", "pausing", "cancelling") and update

    return wait_for(stopped, "the update", timeout_s=5400)


def planned_actions(host):
    plans = host.api.cluster.update.plan.get()["nodes"]
    print(plans, flush=True)
    assert [[one["name"] for one in plan["packages"]] for plan in plans] == [["kvorum", "update-test"]] * 3
    return {one["vmid"]: one["action"] for plan in plans for one in plan["guests"]}


def reboots_since(hosts, earlier):
    return [host.console().count("Restarting system") - count for host, count in zip(hosts, earlier, strict=True)]


def failed_updates(host):
    return [one["cause"] for one in host.api.cluster.health.get()["problems"] if one["kind"] == "update-failed"]


@pytest.fixture
def places(hosts, new_version, storage_of_n2):
    """Run guests that can move on n1 and guests that cannot on n2, where a package is broken. Return their hosts."""
    n1, n2, _ = hosts
    with (
        guests.vm(n1, HA_VM, nfs.add_storage(hosts)),
        guests.vm(n1, LOCAL_VM),
        guests.vm(n2, PINNED_VM, storage_of_n2),
        guests.container(n2, CONTAINER, rootfs="local:0"),
    ):
        guests.add_to_ha(n1, f"vm:{HA_VM}")
        n2.run("touch /etc/update-test-broken")
        expected = {HA_VM: "migrate", LOCAL_VM: "migrate", PINNED_VM: "blocked", CONTAINER: "blocked"}
        wait_for(lambda: planned_actions(n1) == expected, "n2 to accept HA guests")
        yield {HA_VM: n1, LOCAL_VM: n1, PINNED_VM: n2, CONTAINER: n2}


def boot_ids(places):
    return {vmid: guests.boot_id(host, vmid) for vmid, host in places.items()}


def assert_is_updated(host, version):
    assert (kvorum_version(host), host.run("cat /etc/update-test")) == (version, "edited")
    assert host.run("dpkg --audit; systemctl --failed --no-legend") == ""


def any_in_maintenance(host):
    return any(node["maintenance"] for node in host.api.cluster.ha.status.details.get()["nodes"])


def test_update_reboots_a_node_and_stops_at_a_broken_package(hosts, new_version, places):
    n1, n2, n3 = hosts
    boots = boot_ids(places)
    earlier = reboots_since(hosts, [0, 0, 0])
    agent = n2.run(AGENT_ID)
    with pytest.raises(ResourceException, match=f"guest {PINNED_VM} cannot move"):
        n1.api.cluster.update.post(reboot="always")

    n1.api.cluster.update.post()
    update = follow(n1)
    assert update["state"] == "failed", update
    assert update["error"].startswith("n2, step upgrade: apt-get failed: error processing package update-test")
    assert [node["step"] for node in update["nodes"]] == ["done", "upgrade", "pending"]
    assert (update["nodes"][0]["rebooted"], update["nodes"][0]["remarks"]) == (1, [])
    assert reboots_since(hosts, earlier) == [1, 0, 0]
    assert n2.run(AGENT_ID) != agent
    assert boot_ids(places) == boots
    assert_is_updated(n1, new_version)
    assert not any_in_maintenance(n1)
    log = n1.api.nodes("n2")("update-log").get()["text"]
    assert "Setting up kvorum" in log and "HA is armed again" in log
    n1.api.cluster.update.cancel.post(force=1)
    assert follow(n1)["state"] == "cancelled"

    # One node, without a reboot, from the command line.
    n1.run("dpkg --force-confold --install /srv/repository/update-test_1.deb")
    output = n3.run("kvorum --timeout 120 cluster update --node n1 --reboot never --yes")
    assert "needs a reboot" in output and f"old QEMU in VMs {HA_VM}, {LOCAL_VM}" in output


def test_failed_update_finishes_after_the_repair(hosts, new_version, places):
    n1, n2, n3 = hosts
    boots = boot_ids(places)
    earlier = reboots_since(hosts, [0, 0, 0])
    n1.api.cluster.update.post(nodes="n2,n3")
    update = follow(n1)
    assert (update["state"], [node["step"] for node in update["nodes"]]) == ("failed", ["upgrade", "pending"]), update
    assert "update-test" in wait_for(lambda: failed_updates(n1), "the health problem")[0]

    n2.run("rm /etc/update-test-broken")
    n1.api.cluster.update.resume.post(**{"stop-guests": 1})
    update = follow(n1)
    assert update["state"] == "finished", update
    assert [(node["rebooted"], node["remarks"]) for node in update["nodes"]] == [(1, [])] * 2
    assert {vmid for vmid, boot in boot_ids(places).items() if boot == boots[vmid]} == {HA_VM, LOCAL_VM}
    assert reboots_since(hosts, earlier) == [0, 1, 1]
    for host in (n2, n3):
        assert_is_updated(host, new_version)
    assert not any_in_maintenance(n1)
    wait_for(lambda: not failed_updates(n1), "the end of the health problem")
