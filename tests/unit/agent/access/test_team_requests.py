"""What a team with rights on its pool can and cannot do, through the REST API and the real services."""

import pytest

from agent.access import user_edits
from agent.access.authz.authorizer import serve_with
from agent.access.caller import Caller, CallerKind, calling_as
from agent.hypervisors.driver import RunState
from kvorum.config.user_cfg import USER_CFG, UserConfig
from kvorum.v1 import guest_pb2

from support.rights_site import (
    ARCHIVE,
    BRIDGE,
    CT,
    DISK,
    FOREIGN_DISK,
    ISO,
    ROOTFS,
    SIBLING_DISK,
    TEMPLATE,
    TOKEN,
    VM,
    running_site,
)

TEAM = "/pool/team PVEVMAdmin PVEDatastoreUser"
VM_USER = "/pool/team PVEVMUser PVEDatastoreUser"
ADMIN = "/! Sys.Modify"
ALL_BUT_20 = (f"{BRIDGE} SDN.Use", f"{BRIDGE}/20 NoAccess")
VLAN_20 = f"{BRIDGE}/20 SDN.Use"
FAR, FAR_DISK = "/storage/far Datastore.AllocateSpace", "far:100/vm-100-disk-0.raw"
NIC = "virtio=02:00:00:00:00:01,bridge=vmbr0"
NEW_CT = {"vmid": 150, "pool": "team", "ostemplate": TEMPLATE, "rootfs": "local:0"}
OVERWRITE = {"vmid": 101, "restore": 1, "force": 1, "ostemplate": ARCHIVE}
RESTORE_AS_NEW = {"vmid": 150, "restore": 1, "pool": "team", "ostemplate": ARCHIVE}
JOB = {"schedule": "daily", "storage": "local", "vmid": "200"}
SNAPSHOT = "parent: s\n\n[s]\nsnaptime: 1\n"
ROLLBACK = ("POST", f"{VM}/snapshot/s/rollback", {})


@pytest.fixture
async def site(tmp_path, monkeypatch):
    async def sync(path):
        pass

    # Flushing the whole file system would wait for other tests' data.
    monkeypatch.setattr("agent.storage.images.sync", sync)
    async with running_site(tmp_path) as site:
        yield site


def vm_put(**parameters):
    return "PUT", f"{VM}/config", parameters


def ct_put(**parameters):
    return "PUT", f"{CT}/config", parameters


def case(name, grants, request, missing=None, **state):
    return pytest.param([grants] if isinstance(grants, str) else grants, request, missing, state, id=name)


def prepare(site, vm=None, ct=None, backup=None, datacenter="", jobs="", running=False):
    if vm is not None:
        site.write_guest(100, vm)
    if ct is not None:
        site.write_guest(101, ROOTFS + ct)
    if backup is not None:
        site.write_backup(backup)
    if running:
        site.driver.states[100] = RunState.running
    site.put("datacenter.cfg", datacenter)
    site.put("jobs.cfg", jobs)


# Each request is refused, and succeeds with one more grant.
# fmt: off
REFUSED = [
    case("privileged container", TEAM, ("POST", "/nodes/n1/lxc", {**NEW_CT, "unprivileged": 0}), ADMIN),
    case("privileged restore", TEAM, ("POST", "/nodes/n1/lxc", RESTORE_AS_NEW), ADMIN, backup=""),
    case("clone of a privileged template", ["/vms/101 PVETemplateUser", "/vms/150 PVEVMAdmin", "/storage PVEDatastoreUser"],
         ("POST", f"{CT}/clone", {"newid": 150}), ADMIN, ct=""),
    case("other features", TEAM, ct_put(features="nesting=1,fuse=1"), ADMIN),
    case("dropping other features", TEAM, ct_put(features="nesting=1"), ADMIN, ct="unprivileged: 1\nfeatures: fuse=1\n"),
    case("nesting when privileged", TEAM, ct_put(features="nesting=1"), ADMIN, ct=""),
    case("nesting as a user", "/vms/101 VM.Config.Options", ct_put(features="nesting=1"), "/vms/101 VM.Allocate"),
    # The old value.
    case("CD over a disk", VM_USER, vm_put(scsi0="none,media=cdrom"), "/vms/100 VM.Config.Disk"),
    case("CD over a pending disk", VM_USER, vm_put(scsi0="none,media=cdrom"), "/vms/100 VM.Config.Disk",
         vm=f"[PENDING]\nscsi0: {DISK}\n"),
    case("CD without its privilege", "/vms/100 VM.Config.Disk", vm_put(ide2="none,media=cdrom"), "/vms/100 VM.Config.CDROM"),
    case("cloud-init drive", ["/vms/100 VM.Config.CDROM VM.Config.Disk", "/storage PVEDatastoreUser"],
         vm_put(ide2="local:cloudinit"), "/vms/100 VM.Config.Cloudinit VM.Config.CDROM"),
    case("deleting a raw device", TEAM, vm_put(delete="hostpci0"), ADMIN, vm="hostpci0: 0000:01:00.0\n"),
    case("replacing a raw device", TEAM, vm_put(usb0="spice"), ADMIN, vm="usb0: 1-2\n"),
    case("replacing a host serial port", TEAM, vm_put(serial0="socket"), ADMIN, vm="serial0: /dev/null\n"),
    case("deleting a mapped device", TEAM, vm_put(delete="hostpci0"), "/mapping/pci/gpu Mapping.Use",
         vm="hostpci0: mapping=gpu\n"),
    case("leaving a VLAN", [TEAM, *ALL_BUT_20], vm_put(net0=NIC), VLAN_20, vm=f"net0: {NIC},tag=20\n"),
    case("deleting a container's NIC", [TEAM, *ALL_BUT_20], ct_put(delete="net0"), VLAN_20,
         ct="net0: name=eth0,bridge=vmbr0,tag=20\n"),
    case("reverting a pending VLAN", [TEAM, *ALL_BUT_20], vm_put(revert="net0"), VLAN_20,
         vm=f"net0: {NIC}\n\n[PENDING]\nnet0: {NIC},tag=20\n"),
    case("reverting the removal of a host disk", TEAM, vm_put(revert="scsi1"), ADMIN,
         vm="scsi1: /srv/a.raw\n\n[PENDING]\ndelete: scsi1\n"),
    case("old value in a task", TEAM, ("POST", f"{VM}/config", {"delete": "usb0"}), ADMIN, vm="usb0: 1-2\n"),
    case("rollback to args", TEAM, ROLLBACK, ADMIN, vm=f"{SNAPSHOT}args: -S\n"),
    case("rollback out of a VLAN", [TEAM, *ALL_BUT_20], ROLLBACK, VLAN_20, vm=f"net0: {NIC},tag=20\n{SNAPSHOT}net0: {NIC}\n"),
    case("restore without the hook script", TEAM, ("POST", "/nodes/n1/lxc", OVERWRITE), ADMIN,
         ct="unprivileged: 1\nhookscript: local:snippets/a\n", backup="unprivileged: 1\n"),
    # VLANs.
    *(case(vlans, [TEAM, *ALL_BUT_20], vm_put(net0=f"{NIC},{vlans}"), VLAN_20)
      for vlans in ("trunks=20", "tag=10,trunks=20", "tag=020", "trunks=5;10-30", "tag=20,trunks=10")),
    case("trunk without propagation", [TEAM, f"{BRIDGE}! SDN.Use"], vm_put(net0=f"{NIC},trunks=20"), VLAN_20),
    case("trunk at creation", [TEAM, *ALL_BUT_20],
         ("POST", "/nodes/n1/qemu", {"vmid": 150, "pool": "team", "net0": f"{NIC},trunks=20"}), VLAN_20),
    case("trunk in a clone", [TEAM, *ALL_BUT_20], ("POST", f"{VM}/clone", {"newid": 150, "pool": "team"}), VLAN_20,
         vm=f"net0: {NIC},trunks=20\n"),
    case("trunk in a backup", [TEAM, *ALL_BUT_20], ("POST", "/nodes/n1/lxc", RESTORE_AS_NEW), VLAN_20,
         backup="unprivileged: 1\nnet0: name=eth0,bridge=vmbr0,trunks=20\n"),
    # Storages.
    case("resize", TEAM, ("PUT", f"{VM}/resize", {"disk": "scsi0", "size": "+1M"}), FAR, vm=f"scsi0: {FAR_DISK}\n"),
    case("suspend to disk", TEAM, ("POST", f"{VM}/status/suspend", {"todisk": 1}), FAR, vm=f"scsi0: {FAR_DISK}\n",
         running=True),
    case("reassign", TEAM, ("POST", f"{VM}/move_disk", {"disk": "scsi0", "target-vmid": 102, "target-disk": "scsi1"}), FAR,
         vm=f"scsi0: {FAR_DISK}\n"),
    case("erasing an unused disk", TEAM, vm_put(delete="unused0"), FAR, vm=f"unused0: {FAR_DISK}\n"),
    case("erasing a disk", TEAM, vm_put(delete="scsi0", force=1), FAR, vm=f"scsi0: {FAR_DISK}\n"),
    case("another team's disk", TEAM, vm_put(scsi1=FOREIGN_DISK), "/vms/200 VM.Config.Disk"),
    case("import of another team's disk", TEAM, vm_put(scsi1=f"local:0,import-from={FOREIGN_DISK}"), "/vms/200 VM.Clone"),
    # Sys.Modify alone.
    case("args", [ADMIN, "/vms/100 VM.Config.CPU"], vm_put(args="-S"), "/vms/100 VM.Config.Options"),
    case("hook script", [ADMIN, "/vms/100 VM.Config.CPU"], vm_put(hookscript="local:snippets/a"), "/vms/100 VM.Config.Options"),
    case("raw device", [ADMIN, "/vms/100 VM.Config.CPU"], vm_put(usb0="1-2"), "/vms/100 VM.Config.HWType"),
    case("args in a clone", [ADMIN, "/vms VM.Clone VM.Allocate"], ("POST", f"{VM}/clone", {"newid": 150}),
         "/vms VM.Config.Options", vm="args: -S\n"),
    case("unlock", [ADMIN, "/vms/100 VM.Audit"], vm_put(delete="lock", skiplock=1), "/vms/100 VM.Config.Options",
         vm="lock: backup\n"),
    case("job", ADMIN, ("POST", "/cluster/backup", JOB), "/storage/local Datastore.Allocate"),
    case("job for a pool", [ADMIN, "/storage Datastore.Allocate"],
         ("POST", "/cluster/backup", {"schedule": "daily", "pool": "other"}), "/pool/other VM.Backup"),
    case("job with a script", [ADMIN, "/storage Datastore.Allocate"], ("POST", "/cluster/backup", {**JOB, "script": "/a"}),
         "/vms/200 VM.Config.Options"),
    case("editing a job", [ADMIN, "/storage/local Datastore.Allocate"], ("PUT", "/cluster/backup/j", {"storage": "local"}),
         "/storage/far Datastore.Allocate", jobs="vzdump: j\n\tschedule daily\n\tall 1\n\tstorage far\n"),
    case("extending a job with a script", [ADMIN, TEAM, "/storage Datastore.Allocate"],
         ("PUT", "/cluster/backup/j", {"vmid": "100,200"}), "/vms/200 VM.Config.Options",
         jobs="vzdump: j\n\tschedule daily\n\tvmid 100\n\tscript /a\n"),
    # Single options and parameters.
    *(case(key, TEAM, vm_put(**{key: value}), ADMIN)
      for key, value in {"affinity": "0", "hugepages": "2", "keephugepages": 1, "vmgenid": "0", "startup": "order=1",
                         "spice_enhancements": "foldersharing=1", "arch": "x86_64"}.items()),
    case("hardware RNG", TEAM, vm_put(rng0="/dev/hwrng"), "/mapping/hwrng Mapping.Use"),
    case("scsihw", "/vms/100 VM.Config.Disk", vm_put(scsihw="lsi"), "/vms/100 VM.Config.HWType"),
    case("freeze", "/vms/100 VM.Config.Options", vm_put(freeze=1), "/vms/100 VM.PowerMgmt"),
    case("container DNS", [VM_USER, "/vms/101 VM.Config.Options"], ct_put(nameserver="192.0.2.1"), "/vms/101 VM.Config.Network"),
    case("rollback and start", "/vms/100 VM.Snapshot.Rollback", (*ROLLBACK[:2], {"start": 1}), "/vms/100 VM.PowerMgmt",
         vm=SNAPSHOT),
    case("registered tag", TEAM, vm_put(tags="a;prod"), ADMIN, datacenter="registered-tags: prod\n"),
    case("registered tag in capitals", TEAM, vm_put(tags="PROD"), ADMIN, datacenter="registered-tags: prod\n"),
    case("tag registered in capitals", TEAM, vm_put(tags="prod"), ADMIN, datacenter="registered-tags: Prod\n"),
    case("respelling a registered tag", TEAM, vm_put(tags="PROD"), ADMIN, datacenter="registered-tags: prod\n",
         vm="tags: prod\n"),
    case("removing a registered tag", TEAM, ct_put(delete="tags"), ADMIN, datacenter="registered-tags: prod\n",
         ct="tags: prod\n"),
    case("tag outside the list", TEAM, ("POST", "/nodes/n1/qemu", {"vmid": 150, "pool": "team", "tags": "b"}), ADMIN,
         datacenter="user-tag-access: user-allow=list,user-allow-list=a\n"),
    case("new tag", TEAM, vm_put(tags="b"), ADMIN, datacenter="user-tag-access: user-allow=existing\n"),
    case("fast clone", TEAM, ("POST", f"{VM}/clone", {"newid": 150, "pool": "team", "bwlimit": 2000}), ADMIN,
         datacenter="bwlimit: default=1000\n"),
    case("fast move", [TEAM, FAR], ("POST", f"{VM}/move_disk", {"disk": "scsi0", "storage": "far", "bwlimit": 2000}), ADMIN,
         datacenter="bwlimit: move=1000\n"),
    case("fast restore", TEAM, ("POST", "/nodes/n1/lxc", {**OVERWRITE, "bwlimit": 2000}), ADMIN,
         datacenter="bwlimit: restore=1000\n", backup="unprivileged: 1\n"),
]
ALLOWED = [
    case("nesting", TEAM, ("POST", "/nodes/n1/lxc", {**NEW_CT, "unprivileged": 1, "features": "nesting=1"})),
    case("nesting by default", TEAM, ("POST", "/nodes/n1/lxc", {**NEW_CT, "features": "nesting=0"})),
    case("nesting beside other features", TEAM, ct_put(features="nesting=1,keyctl=1"),
         ct="unprivileged: 1\nfeatures: keyctl=1\n"),
    case("restore with nesting", TEAM, ("POST", "/nodes/n1/lxc", RESTORE_AS_NEW),
         backup="unprivileged: 1\nfeatures: nesting=1\n"),
    case("restore into its pool", TEAM, ("POST", "/nodes/n1/lxc", {**OVERWRITE, "pool": "team"}), backup="unprivileged: 1\n"),
    case("clone of its privileged container", TEAM, ("POST", f"{CT}/clone", {"newid": 150, "pool": "team"}), ct=""),
    case("clone with tuning", TEAM, ("POST", f"{VM}/clone", {"newid": 150, "pool": "team"}),
         vm="affinity: 0\nvmgenid: 0\nstartup: order=1\n"),
    case("rollback on the same VLAN", TEAM, ROLLBACK,
         vm=f"args: -S\nnet0: {NIC},tag=20,rate=1\n{SNAPSHOT}args: -S\nnet0: {NIC},tag=20\n"),
    case("deleting a CD drive", VM_USER, vm_put(delete="ide2"), vm=f"ide2: {ISO},media=cdrom\n"),
    case("detaching a host disk", TEAM, vm_put(delete="scsi1"), vm="scsi1: /srv/a.raw\n"),
    case("trunk of one VLAN", [TEAM, VLAN_20], vm_put(net0=f"{NIC},trunks=20")),
    case("trunk around a VLAN", [TEAM, *ALL_BUT_20], vm_put(net0=f"{NIC},trunks=1-19;21-4094")),
    case("disk of its other VM", TEAM, vm_put(scsi1=SIBLING_DISK)),
    case("import from its other VM", TEAM, vm_put(scsi1=f"local:0,import-from={SIBLING_DISK}")),
    *(case(f"{request[1]} without VM.Audit", ["/vms VM.Config.Disk", "/storage Datastore.AllocateSpace"], request)
      for request in (("PUT", f"{VM}/resize", {"disk": "scsi0", "size": "+1M"}),
                      ("POST", f"{VM}/move_disk", {"disk": "scsi0", "storage": "far"}),
                      ("PUT", f"{VM}/unlink", {"idlist": "scsi0", "force": 1}))),
    case("creation in a pool", "/vms VM.Allocate", ("POST", "/nodes/n1/qemu", {"vmid": 150, "pool": "other"})),
    case("disk at creation", ["/vms VM.Allocate", FAR], ("POST", "/nodes/n1/qemu", {"vmid": 150, "scsi0": "far:0.001"})),
    case("empty tags", TEAM, ("POST", "/nodes/n1/qemu", {"vmid": 150, "pool": "team", "tags": ""})),
    case("empty host settings", TEAM,
         ("POST", "/nodes/n1/qemu", {"vmid": 150, "pool": "team", "args": "", "startup": "", "hookscript": ""})),
    case("checking a free ID", TEAM, ("GET", "/cluster/nextid", {"vmid": 150})),
    case("cloud-init user", "/vms/100 VM.Config.Network", vm_put(ciuser="a")),
    case("container start order", TEAM, ct_put(startup="order=1")),
    case("prune preview", "/storage/local Datastore.Audit", ("GET", "/nodes/n1/storage/local/prunebackups", {})),
    case("second factors", "/access Sys.Audit", ("GET", "/access/tfa/bob@pve", {})),
    case("other tags", TEAM, vm_put(tags="prod;b"), datacenter="registered-tags: prod\n", vm="tags: a;prod\n"),
    case("tag listed in capitals", TEAM, vm_put(tags="dev"), datacenter="user-tag-access: user-allow=list,user-allow-list=Dev\n"),
    case("keeping a registered tag", TEAM, vm_put(tags="prod;b"), vm="tags: Prod\n",
         datacenter="registered-tags: Prod\ntag-style: case-sensitive=0\n"),
    case("case-sensitive tag", TEAM, vm_put(tags="PROD"), datacenter="registered-tags: prod\ntag-style: case-sensitive=1\n"),
    case("existing tag", TEAM, vm_put(tags="b"), datacenter="user-tag-access: user-allow=existing\n", ct="tags: b\n"),
    case("slow clone", TEAM, ("POST", f"{VM}/clone", {"newid": 150, "pool": "team", "bwlimit": 1000}),
         datacenter="bwlimit: default=1000\n"),
]
# fmt: on


@pytest.mark.parametrize(("grants", "request_", "missing", "state"), REFUSED)
async def test_request_needs_one_more_privilege(site, grants, request_, missing, state):
    prepare(site, **state)
    site.grant(*grants)
    before = {path: entry.content for path, entry in site.store.entries.items()}
    path, *privileges = missing.split()
    assert f"{', '.join(privileges)} on {path.rstrip('!')}" in await site.outcome(*request_)
    assert {path: entry.content for path, entry in site.store.entries.items()} == before
    site.grant(*(grant for grant in grants if grant != f"{path} NoAccess"), missing)
    assert await site.outcome(*request_) == "OK"


@pytest.mark.parametrize(("grants", "request_", "_missing", "state"), ALLOWED)
async def test_request_is_allowed(site, grants, request_, _missing, state):
    prepare(site, **state)
    site.grant(*grants)
    assert await site.outcome(*request_) == "OK"


@pytest.mark.parametrize(("grants", "expected"), [([TEAM], "1"), ([TEAM, ADMIN], None)])
async def test_a_container_is_unprivileged_unless_the_caller_may_create_privileged_ones(site, grants, expected):
    site.grant(*grants)
    assert await site.outcome("POST", "/nodes/n1/lxc", NEW_CT) == "OK"
    assert site.config(150).get("unprivileged") == expected


@pytest.mark.parametrize(("grant", "is_kept"), [(VM_USER, True), (TEAM, False)])
async def test_a_restore_with_only_vm_backup_keeps_the_firewall(site, grant, is_kept):
    nic, rules = "unprivileged: 1\nnet0: name=eth0,bridge=vmbr0", "[OPTIONS]\nenable: {}\n"
    prepare(site, ct=f"{nic},firewall=1\n")
    site.put("firewall/101.fw", rules.format(1))
    site.write_backup(f"{nic}\n", rules.format(0))
    site.grant(grant, f"{BRIDGE} SDN.Use")
    assert await site.outcome("POST", "/nodes/n1/lxc", OVERWRITE) == "OK"
    assert site.store.text("firewall/101.fw") == rules.format(int(is_kept))
    assert ("firewall=1" in site.config(101)["net0"]) == is_kept


async def test_a_restore_does_not_move_a_guest_to_another_pool(site):
    site.write_backup("unprivileged: 1\n")
    site.grant(VM_USER, "/pool/other PVEVMAdmin")
    assert "stays in its pool" in await site.outcome("POST", "/nodes/n1/lxc", {**OVERWRITE, "pool": "other"})


async def test_tasks_are_filtered_before_they_are_paged(site):
    async def work(handle):
        pass

    for user in [TOKEN] * 3 + ["bob@pve"] * 5:
        await site.tasks.wait(site.tasks.start("qmstart", "200", user, work), timeout_s=5)
    site.grant(TEAM)
    for start, count in ((0, 2), (2, 1)):
        _, _, body = await site.ask("GET", "/nodes/n1/tasks", {"limit": 2, "start": start, "vmid": 200})
        assert ([row["user"] for row in body["data"]], body["total"]) == ([TOKEN] * count, 3)


async def as_token(site, method, request):
    """Call GuestService directly, for what the REST API does not offer."""
    serve_with(site.access)
    with calling_as(Caller(CallerKind.user, TOKEN)):
        return await getattr(site.guests, method)(request, None)


async def test_guests_are_filtered_before_they_are_paged(site):
    site.grant("/vms/102 VM.Audit")
    page = await as_token(site, "ListGuests", guest_pb2.ListGuestsRequest(page_size=1))
    assert ([guest.vmid for guest in page.guests], page.next_page_token) == ([102], "")


async def test_a_queued_update_is_checked_against_the_config_that_it_replaces(site):
    site.grant(TEAM)
    async with site.host.queue.queue_slot(100, "an administrator's edit"):
        _, _, body = await site.ask("POST", f"{VM}/config", {"usb0": "spice"})
        site.write_guest(100, "usb0: 1-2\n")
    assert "Sys.Modify on / for usb0" in (await site.tasks.wait(body["data"], timeout_s=5)).error


async def test_a_prune_preview_hides_the_backups_of_other_teams(site):
    site.write_backup("")
    site.storages.path(ARCHIVE.replace("101", "201")).touch()
    site.grant(TEAM)
    _, _, body = await site.ask("GET", "/nodes/n1/storage/local/prunebackups")
    assert [row["volid"] for row in body["data"]] == [ARCHIVE]


async def test_a_team_sees_and_revokes_its_own_grant(site):
    site.grant(TEAM)
    grant = {"path": "/vms/100", "users": "bob@pve", "roles": "PVEVMUser"}
    assert await site.outcome("PUT", "/access/acl", grant) == "OK"
    assert [row["path"] for row in (await site.ask("GET", "/access/acl"))[2]["data"]] == ["/vms/100"]
    assert await site.outcome("PUT", "/access/acl", {**grant, "delete": 1}) == "OK"
    assert (await site.ask("GET", "/access/acl"))[2]["data"] == []


async def test_the_csi_plugin_resizes_a_volume_that_no_other_guest_lists(site):
    site.grant("/ VM.Audit VM.Config.Disk Datastore.Allocate Datastore.AllocateSpace Datastore.Audit")
    path = site.storages.path(volume := "local:9999/vm-9999-pvc-1.raw")
    path.parent.mkdir()
    path.write_bytes(bytes(4096))
    assert await site.outcome(*vm_put(scsi1=f"{volume},backup=0", scsi2=FOREIGN_DISK, scsi3=ISO)) == "OK"
    assert await site.outcome("PUT", f"{VM}/resize", {"disk": "scsi1", "size": "2M"}) == "OK"
    assert (path.stat().st_size, site.config(100)["scsi1"]) == (2 << 20, f"{volume},backup=0,size=2M")
    site.write_guest(200, f"unused0: {FOREIGN_DISK}\n")
    assert "cannot be resized" in await site.outcome("PUT", f"{VM}/resize", {"disk": "scsi2", "size": "2M"})
    assert "not owned" in await site.outcome("PUT", f"{VM}/resize", {"disk": "scsi3", "size": "2M"})


async def test_a_grant_that_the_deletion_of_its_guest_overtakes_is_refused(site, monkeypatch):
    """The grant would let the team create that guest again, outside its pool and quota."""
    site.grant(TEAM)
    write = site.store.write

    async def overtaken(path, *arguments, **more):
        monkeypatch.setattr(site.store, "write", write)
        site.put(USER_CFG, user_edits.forget_guest(100)(UserConfig.parse(site.store.text(USER_CFG))).render())
        return await write(path, *arguments, **more)

    monkeypatch.setattr(site.store, "write", overtaken)
    grant = {"path": "/vms/100", "users": "team@pve", "roles": "PVEVMAdmin", "propagate": 0}
    assert (await site.outcome("PUT", "/access/acl", grant)).startswith("403")
    assert "/vms/100" not in site.store.text(USER_CFG)


@pytest.mark.parametrize(
    "request_",
    [
        ("POST", "/pools", {"poolid": "team/more"}),
        ("PUT", "/pools", {"poolid": "team", "comment": "more"}),
        ("PUT", "/access/acl", {"path": "/pool/team/more", "users": "bob@pve", "roles": "PVEVMUser"}),
        ("PUT", "/access/acl", {"path": "/vms/100", "users": "bob@pve", "roles": "PVEVMUser", "propagate": 0}),
    ],
)
async def test_a_team_cannot_fill_the_user_file(site, request_):
    def grant(*grants):
        site.grant(f"{TEAM} PVEPoolAdmin", *grants)
        site.put(
            USER_CFG, site.store.text(USER_CFG) + "".join(f"pool:team/{n}:{'%C3%A4' * 256}:::\n" for n in range(90))
        )

    grant("/pool/other PVEPoolAdmin")
    assert "pool 'team' would take more than 128 KiB" in await site.outcome(*request_)
    assert await site.outcome("DELETE", "/pools", {"poolid": "team/0"}) == "OK"
    assert await site.outcome("POST", "/pools", {"poolid": "other/more"}) == "OK"
    grant("/pool PVEPoolAdmin")
    assert await site.outcome(*request_) == "OK"
