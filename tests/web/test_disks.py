"""Appliance import, orphaned and reassigned disks, and a node's disks and pools."""

from urllib.parse import parse_qsl, urlsplit

import pytest
from playwright.sync_api import expect

from kvorum.v1.guest_pb2 import GUEST_KIND_VM

from support.appliance import write_ova


def test_an_appliance_is_imported_and_an_orphan_deleted(ui, api, client, lab):
    uploads = lab.node("n1").layout.disk / "var/lib/vz/import"
    write_ova(lab.shared / "images/micro.raw", uploads)
    ui.go("storage/n1/local/appliances")
    ui.row_action("app.ova", "Import")
    ui.submit({"ID": "400"})
    assert api.nodes("n1").qemu(400).config.get()["sata0"].endswith("400/vm-400-disk-0.qcow2,size=1M")
    client.tasks.wait(client.guests.delete(400))
    for path in uploads.glob("*[Aa]pp*"):
        path.unlink()
    api.nodes("n1").storage("local").content.post(vmid=401, filename="vm-401-disk-0.raw", size="1M")
    ui.go("storage/n1/local/orphans")
    ui.row_action("vm-401-disk-0", "Delete")
    ui.submit()
    expect(ui.row("vm-401-disk-0")).to_have_count(0)


def test_a_disk_is_reassigned(ui, api, client):
    client.tasks.wait(client.guests.create(402, GUEST_KIND_VM, {"scsi0": "local:0.001"}, node="n1"))
    client.tasks.wait(client.guests.create(403, GUEST_KIND_VM, {"memory": "16"}, node="n1"))
    ui.go("guest/402/hardware")
    ui.row_action("scsi0", "Reassign to another guest")
    ui.submit({"Target guest": "403", "Attach as": "virtio0"})
    expect(ui.row("scsi0")).to_have_count(0)
    assert api.nodes("n1").qemu(403).config.get()["virtio0"].startswith("local:403/vm-403-disk-0.qcow2")
    for vmid in (402, 403):
        client.tasks.wait(client.guests.delete(vmid))


def test_the_pools_page_loads_on_a_node_without_pools(ui, api):
    ui.go("node/n1/pools")
    expect(ui.main).to_contain_text("Thin pools")
    assert api.nodes("n1").disks.lvmthin.get() == []


def test_a_deleted_guest_is_recovered_from_the_trash(ui, api, client):
    ui.go("datacenter/storage")
    ui.menu("Add storage", "Directory")
    ui.submit({"Name": "bin", "Path": "/var/lib/vz/bin"})
    expect(ui.row("bin")).to_be_visible()
    assert api.storage("bin").get()["trash-days"] == "2"
    client.tasks.wait(client.guests.create(404, GUEST_KIND_VM, {"name": "phoenix", "scsi0": "bin:0.001"}, node="n1"))
    client.tasks.wait(client.guests.delete(404))
    ui.go("datacenter/trash")
    ui.row_action("phoenix", "Recover")
    ui.submit({"Guest ID": 405})
    expect(ui.row("phoenix")).to_have_count(0)
    assert api.nodes("n1").qemu(405).config.get()["scsi0"].startswith("bin:405/vm-405-disk-0.qcow2")
    client.tasks.wait(client.guests.delete(405))
    ui.go("datacenter/storage")
    ui.go("datacenter/trash")
    ui.row_action("phoenix", "Purge")
    ui.submit()
    expect(ui.row("phoenix")).to_have_count(0)
    api.storage("bin").delete()


def disk_row(name, **fields):
    row = {"devpath": f"/dev/{name}", "size": 1 << 40, "type": "ssd", "health": "PASSED", "serial": f"S-{name}"}
    return row | fields


@pytest.fixture
def root(lab, new_ui):
    lab.node("n1").run(["chpasswd"], stdin="root:disk test password\n")
    return new_ui().log_in("root@pam", "disk test password")


@pytest.fixture
def sent(root):
    """Give n1 disks and a ZFS pool, which no lab has, and collect the requests that would change them."""
    tree = [
        {"name": "mirror-0", "children": [{"name": "/dev/sdx1", "state": "ONLINE"}, {"name": "42", "state": "UNAVAIL"}]}
    ]
    answers = {
        "list": [
            disk_row("sda", used="partitions", mirror="degraded"),
            disk_row("sdb", used="ext4", health="FAILED", wearout=4),
            disk_row("sdc"),
            disk_row("sdd", size=4 << 40),
        ],
        "zfs": [{"name": "tank", "health": "DEGRADED", "size": 2, "free": 1}],
        "zfs/tank": {"name": "tank", "state": "DEGRADED", "errors": "none", "children": tree},
        "lvm": {"children": []},
    }
    requests = []

    def respond(route):
        request, address = route.request, urlsplit(route.request.url)
        path = address.path.partition("/disks/")[2]
        if request.method != "GET" and "dry-run" not in address.query:
            requests.append((request.method, path, dict(parse_qsl(request.post_data or address.query))))
        route.fulfill(json={"success": 1, "data": answers.get(path, []) if request.method == "GET" else None})

    root.page.route("**/nodes/n1/disks/**", respond)
    yield requests
    root.page.unroute_all(behavior="ignoreErrors")


def test_disks_are_wiped_replaced_and_pooled(root, sent):
    root.go("node/n1/disks")
    expect(root.row("/dev/sdb").locator(".badge.error")).to_have_text(["Failed", "96%"])
    root.row_action("/dev/sdb", "Wipe")
    with pytest.raises(AssertionError, match="Type /dev/sdb"):
        root.submit({"Type /dev/sdb to confirm": "/dev/sda"})
    root.submit({"Type /dev/sdb to confirm": "/dev/sdb"})
    root.add("Replace the missing disk", {"New disk": "/dev/sdd"})
    root.row_action("/dev/sdc", "Create storage")
    root.fill({"Name": "fresh", "Type": "zfs", "Layout": "raidz2"})
    expect(root.dialog).to_contain_text("needs at least 4 disks")
    root.fill({"Layout": "mirror", "Disks": ["/dev/sdc (1 TiB, S-sdc)", "/dev/sdd (4 TiB, S-sdd)"]})
    expect(root.dialog).to_contain_text("about 1 TiB")
    root.submit({"Compression": "zstd"})
    pool = {"name": "fresh", "raidlevel": "mirror", "devices": "/dev/sdc,/dev/sdd", "compression": "zstd"}
    assert sent == [
        ("PUT", "wipedisk", {"disk": "/dev/sdb"}),
        ("POST", "replace", {"disk": "/dev/sdd"}),
        ("POST", "zfs", pool | {"ashift": "12", "add_storage": "1"}),
    ]


def test_a_zfs_pool_is_repaired_and_removed(root, sent):
    root.go("node/n1/pools")
    root.row_action("tank", "Devices")
    root.click("Replace", root.dialog.locator("tbody tr").filter(has_text="UNAVAIL"))
    root.submit({"New disk": "/dev/sdc", "Type 42 to confirm": "42"})
    root.page.keyboard.press("Escape")
    root.edit("tank", {"Wipe its disks": False, "Type tank to confirm": "tank"}, action="Remove")
    assert sent == [
        ("POST", "replace", {"disk": "/dev/sdc", "old": "42", "pool": "tank"}),
        ("DELETE", "zfs/tank", {"cleanup-config": "1", "cleanup-disks": "0"}),
    ]
