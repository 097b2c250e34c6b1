"""Appliance import, orphaned and reassigned disks, and a node's pools."""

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
