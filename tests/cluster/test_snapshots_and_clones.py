"""Snapshots, clones, pending changes and Proxmox VE's commands, with real QEMU and LXC."""

from concurrent.futures import ThreadPoolExecutor

import pytest

import kvorum
from kvorum.errors import KvorumError, Refused
from kvorum.node import FRONT_SOCKET
from kvorum.v1.guest_pb2 import GUEST_KIND_CONTAINER, GUEST_KIND_VM

from cluster import shell_scripts
from cluster.guest_lab import BUSYBOX, TEMPLATE, beat_after, beats, client_of, cluster_lab, micro, state, until
from cluster.shell_scripts import run_script

pytestmark = pytest.mark.cluster


@pytest.fixture(scope="module")
def lab():
    with cluster_lab("snap", 2) as lab:
        yield lab


@pytest.fixture
def client(lab):
    with client_of(lab.node("n1")) as client:
        yield client


def create(client, vmid, storage="local", *, start=True, **more):
    client.tasks.wait(client.guests.create(vmid, GUEST_KIND_VM, micro(storage, **more), start=start))


def remove(client, *vmids):
    for vmid in vmids:
        client.tasks.wait(client.guests.stop(vmid))
        client.tasks.wait(client.guests.delete(vmid, purge=True))


def files(lab, vmid):
    return [path for path in (lab.node("n1").layout.disk / f"var/lib/vz/images/{vmid}").rglob("*") if path.is_file()]


def boots(client, vmid):
    client.tasks.wait(client.guests.start(vmid))
    return beat_after(client, vmid, 0)


def test_a_rollback_restores_ram(lab, client):
    wait = client.tasks.wait
    create(client, 100, scsi1="local:0.01,format=qcow2")
    boot, before = beat_after(client, 100, 1)
    wait(client.snapshots.create(100, "ram", with_ram=True))
    saved = beats(client, 100)[-1][1]
    wait(client.snapshots.create(100, "disks"))
    beat_after(client, 100, saved + 1)
    wait(client.guests.stop(100))
    seen = len(beats(client, 100))
    wait(client.snapshots.rollback(100, "ram"))
    resumed = until(lambda: beats(client, 100)[seen:], "output after the rollback")[0]
    assert resumed[0] == boot and before < resumed[1] <= saved + 1
    wait(client.snapshots.delete(100, "ram"))
    assert [(one.name, one.parent) for one in client.snapshots.list(100).snapshots] == [("disks", "")]
    wait(client.snapshots.rollback(100, "disks"))
    assert state(client, 100) == "stopped"
    remove(client, 100)
    assert files(lab, 100) == []


def test_clones_of_a_running_vm_and_of_its_snapshot_boot(client):
    create(client, 110, net0="virtio,bridge=vmbr0", scsi1="local:0.01,format=qcow2")
    client.tasks.wait(client.snapshots.create(110, "one"))
    client.tasks.wait(client.guests.clone(110, 111, storage="shared"))
    client.tasks.wait(client.guests.clone(110, 112, snapshot="one", node="n2"))
    guests = [client.guests.get(vmid) for vmid in (110, 111, 112)]
    assert len({guest.config[key] for guest in guests for key in ("net0", "smbios1", "scsi0")}) == 9
    assert guests[2].node == "nodes/n2" and boots(client, 111) and boots(client, 112)
    remove(client, 110, 111, 112)


def test_a_linked_clone_boots_and_protects_its_base(client):
    create(client, 120, "shared", start=False)
    client.tasks.wait(client.guests.make_template(120))
    client.tasks.wait(client.guests.clone(120, 121, node="n2"))
    assert client.guests.get(121).config["scsi0"].startswith("shared:120/base-120-disk-0.raw/121/")
    assert boots(client, 121)
    with pytest.raises(Refused, match="linked clones"):
        client.guests.delete(120)
    remove(client, 121, 120)


@pytest.mark.parametrize(("vmid", "rootfs"), [(130, "local:0.05"), (135, "local:0")])
def test_container_snapshots_and_clones(lab, client, vmid, rootfs):
    def shell(guest, script):
        return lab.node("n1").run(["lxc-attach", "-n", str(guest), "--", "sh", "-c", script]).stdout.strip()

    wait, settings = client.tasks.wait, {**BUSYBOX, "rootfs": rootfs, "unprivileged": "1"}
    wait(client.guests.create(vmid, GUEST_KIND_CONTAINER, settings, template=TEMPLATE, start=True))
    shell(vmid, "echo old > /data")
    wait(client.snapshots.create(vmid, "one"))
    shell(vmid, "echo new > /data")
    wait(client.guests.clone(vmid, vmid + 1))
    wait(client.snapshots.rollback(vmid, "one", start=True))
    wait(client.guests.make_template(vmid + 1))
    wait(client.guests.clone(vmid + 1, vmid + 2, name="copy"))
    wait(client.guests.start(vmid + 2))
    assert (shell(vmid, "cat /data"), shell(vmid + 2, "cat /data; hostname").split()) == ("old", ["new", "copy"])
    remove(client, vmid, vmid + 2, vmid + 1)
    assert files(lab, vmid) == files(lab, vmid + 1) == []


def test_parallel_creates_on_two_nodes_get_different_ids(lab, client):
    def one(node):
        with client_of(lab.node(node)) as own:
            return int(own.tasks.wait(own.guests.create(0, GUEST_KIND_VM, {"memory": "16"})).subject)

    with ThreadPoolExecutor(6) as pool:
        vmids = set(pool.map(one, ["n1", "n2"] * 3))
    assert len(vmids) == 6
    remove(client, *vmids)


def test_snapshot_mode_discards_writes(lab, client):
    create(client, 140, start=False, scsi0=micro("local")["scsi0"] + ",snapshot=1")
    before = [path.read_bytes() for path in files(lab, 140)]
    beat_after(client, 140, boots(client, 140)[1])
    client.tasks.wait(client.guests.stop(140))
    assert [path.read_bytes() for path in files(lab, 140)] == before
    remove(client, 140)


def test_qm_hotplugs_and_shows_pending_changes(lab, client):
    node = lab.node("n1")
    node.run(["kvorum", "aliases", "/run"])

    def qm(line):
        return node.run(["/run/qm", *line.split()]).stdout

    create(client, 150)
    assert qm("set 150 --memory 32 --scsi1 local:0.01").startswith("update VM 150: -memory 32")
    assert "vm-150-disk-1" in node.run(["virsh", "domblklist", "kvorum-150"]).stdout
    assert "cur memory: 16\nnew memory: 32\n" in qm("pending 150")
    assert qm("status 150") == "status: running\n"
    assert "150 micro running 16 0.00" in " ".join(qm("list").split())
    qm("snapshot 150 one")
    assert [line.split()[1] for line in qm("listsnapshot 150").splitlines()] == ["one", "current"]
    assert "will not start" in client.guests.update(150, {"vcpus": "3"}).warnings[-1]
    with pytest.raises(KvorumError, match="would not start again"):
        client.tasks.wait(client.guests.reboot(150))
    qm("set 150 --revert vcpus")
    qm("reboot 150")
    assert "memory: 32\n" in qm("config 150 --current")
    remove(client, 150)


def test_the_cloud_image_tutorial_gives_a_vm_that_boots(lab, client):
    run_script(lab.node("n1"), shell_scripts.CLOUD_IMAGE)
    beat_after(client, 123, 0)
    assert not [key for key in client.guests.get(9000).config if key.startswith("unused")]
    remove(client, 123)
    client.tasks.wait(client.guests.delete(9000))


def test_the_api_user_tutorial_gives_a_token_with_the_role(lab):
    node = lab.node("n1")
    secret = run_script(node, shell_scripts.API_USER).split()[-1]
    with kvorum.connect(f"unix:{node.path(FRONT_SOCKET)}", token=f"terraform-prov@pve!provider={secret}") as client:
        granted = client.access.verify().capabilities.by_area["vms"].propagated
    assert set(granted) == {"VM.Allocate", "VM.Audit", "VM.Clone"}


@pytest.mark.soak
def test_the_commands_of_community_scripts_create_a_container(lab, client):
    run_script(lab.node("n1"), shell_scripts.CONTAINER)
    config = client.guests.get(777).config
    assert "100% app" in config["description"] and config["dev0"] == "/dev/zero,gid=45"
    remove(client, 777)


@pytest.mark.soak
@pytest.mark.parametrize("size", ["0.05", "0"], ids=["image", "subvolume"])
def test_a_mounted_container_stays_locked_across_a_restart_of_the_agent(lab, client, size):
    node = lab.node("n1")
    run_script(node, f"size={size}" + shell_scripts.MOUNT)
    node.restart("agent")
    node.wait_ready(["agent"])
    run_script(node, shell_scripts.UNMOUNT)
    remove(client, 320)


@pytest.mark.soak
@pytest.mark.parametrize("script", ["GUEST_VERBS", "CLUSTER_VERBS"])
def test_other_shell_commands(lab, script):
    run_script(lab.node("n1"), getattr(shell_scripts, script))


@pytest.mark.soak
def test_tasks_on_an_ha_guest_finish_when_their_effect_is_visible(client):
    create(client, 160, "shared", start=False)
    client.ha.add("vm:160")
    client.tasks.wait(client.guests.start(160))
    assert state(client, 160) == "running"
    client.tasks.wait(client.snapshots.create(160, "one", with_ram=True))
    pid = client.guests.get(160).pid
    client.tasks.wait(client.snapshots.rollback(160, "one"))
    assert client.guests.get(160).pid not in (0, pid)
    remove(client, 160)


@pytest.mark.soak
def test_an_agent_killed_while_saving_ram_leaves_a_running_vm(lab, client):
    create(client, 170, memory="1024", scsi1="local:0.01,format=qcow2")
    before = set(files(lab, 170))
    for update in client.tasks.follow(client.snapshots.create(170, "one", with_ram=True)):
        if update.text == "save RAM":
            lab.node("n1").kill_unit("agent")
            break

    def has_recovered():
        try:
            return not client.guests.get(170).lock and state(client, 170) == "running"
        except KvorumError:
            return False

    until(has_recovered, "recovery")
    for snapshot in client.snapshots.list(170).snapshots:
        assert not snapshot.state
        client.tasks.wait(client.snapshots.delete(170, snapshot.name))
    assert set(files(lab, 170)) == before
    client.tasks.wait(client.snapshots.create(170, "one"))
    remove(client, 170)


@pytest.mark.soak
def test_a_vm_with_firmware_state_and_cloud_init(lab, client):
    wait = client.tasks.wait
    create(
        client,
        180,
        memory="128",
        bios="ovmf",
        efidisk0="local:1,efitype=4m",
        tpmstate0="local:1,version=v2.0",
        ide2="local:cloudinit",
        ciuser="me",
    )
    wait(client.snapshots.create(180, "one", with_ram=True))
    wait(client.guests.clone(180, 181))
    wait(client.snapshots.rollback(180, "one"))
    assert state(client, 180) == "running"
    wait(client.guests.make_template(181))
    wait(client.guests.clone(181, 182))
    wait(client.guests.start(182))
    assert all("vm-182-" in client.guests.get(182).config[key] for key in ("efidisk0", "tpmstate0", "ide2", "scsi0"))
    remove(client, 180, 182, 181)
    assert files(lab, 180) + files(lab, 181) + files(lab, 182) == []


@pytest.mark.soak
def test_a_container_reboot_applies_pending_changes(lab, client):
    settings = {**BUSYBOX, "rootfs": "local:0", "unprivileged": "1", "net0": "name=eth0,bridge=vmbr0"}
    client.tasks.wait(client.guests.create(190, GUEST_KIND_CONTAINER, settings, template=TEMPLATE, start=True))
    changed = client.guests.update(190, {"memory": "96", "dev0": "/dev/net/tun"})
    # Lab nodes have no memory controller on a machine that keeps it in cgroup v1.
    has_limits = "memory" in lab.node("n1").run(["cat", "/sys/fs/cgroup/cgroup.controllers"]).stdout
    assert [one.key for one in changed.pending] == (["dev0"] if has_limits else ["dev0", "memory"])
    beat_after(client, 190, 0)
    client.tasks.wait(client.guests.reboot(190))
    assert (state(client, 190), list(client.guests.get(190).pending)) == ("running", [])
    remove(client, 190)
