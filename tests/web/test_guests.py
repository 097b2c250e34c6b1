"""Creating, using, editing and deleting guests."""

import hashlib
import re

from playwright.sync_api import expect
from web_guests import BIOS_TEXT_IS_VISIBLE, TEMPLATE, create_container, create_vm, fill_wizard, stop
from web_ui import PHONE


def test_vm_from_iso_upload_to_migration_and_deletion(ui, api, lab, tmp_path):
    iso = tmp_path / "test disc.iso"
    iso.write_bytes(bytes(range(256)) * 8192)
    ui.go("storage/n1/shared/iso")
    ui.click("Upload")
    ui.submit({"File": iso, "Checksum type": "sha256", "Checksum": hashlib.sha256(iso.read_bytes()).hexdigest()})
    expect(ui.row("test_disc.iso")).to_contain_text("2 MiB")

    ui.menu("Create", "Virtual machine")
    fill_wizard(ui, {"Name": "first", "ID": 100, "Node": "n1"}, {"ISO image": "shared:iso/test_disc.iso"})
    ui.check_accessibility()
    fill_wizard(ui, {"Size (GiB)": 1}, {"Memory (MiB)": 64}, {"Connect to a network": False})
    ui.submit()
    ui.click("Start", ui.header)
    ui.go("guest/100/console")
    ui.wait_for(BIOS_TEXT_IS_VISIBLE)

    ui.click("Migrate")
    expect(ui.dialog).to_contain_text("preflight check passed")
    ui.submit({"Target node": "n2"})
    expect(ui.header).to_contain_text("on n2")
    assert api.nodes("n2").qemu(100).status.current.get()["status"] == "running"
    ui.wait_for(BIOS_TEXT_IS_VISIBLE)

    ui.go("guest/100/hardware")
    ui.row_action("Processors", "Edit")
    ui.submit({"Cores": 1})
    expect(ui.row("Processors")).to_contain_text("Pending 1 core")
    ui.row_action("Processors", "Revert pending change")
    expect(ui.row("Processors")).not_to_contain_text("Pending")

    stop(ui)
    ui.menu("More", "Delete")
    expect(ui.dialog).to_contain_text("vm-100-disk-0")
    ui.submit({"Enter 100 to confirm": 100})
    assert not list(lab.shared.glob("images/100/*"))


def test_windows_11_gets_uefi_and_tpm(ui, api):
    ui.menu("Create", "Virtual machine")
    fill_wizard(ui, {"Name": "windows", "ID": 101, "Node": "n1"}, {"Operating system": "win11"}, {"Size (GiB)": 1})
    ui.click("Review")
    ui.submit()
    config = api.nodes("n1").qemu(101).config.get()
    assert config["bios"] == "ovmf"
    assert {"efidisk0", "tpmstate0", "sata0"} <= set(config)
    assert re.fullmatch(r"e1000=[\w:]{17},bridge=vmbr0,firewall=1", config["net0"])


def test_spice_file_is_downloaded(ui, client):
    create_vm(client, 110, vga="qxl", start=True)
    ui.go("guest/110/console")
    with ui.page.expect_download() as download:
        ui.click("Open in SPICE viewer")
    lines = download.value.path().read_text().splitlines()
    host = ui.page.evaluate("location.hostname")
    assert lines[0] == "[virt-viewer]" and {"type=spice", f"proxy=http://{host}:3128"} <= set(lines)
    client.tasks.wait(client.guests.stop(110))


def test_container_is_created_and_its_console_takes_input(ui, api):
    ui.menu("Create", "Container")
    fill_wizard(ui, {"Hostname": "box", "ID": 102, "Node": "n1"}, {"Template": TEMPLATE}, {"Size (GiB)": 0.1}, {})
    ui.submit()
    assert api.nodes("n1").lxc(102).config.get()["unprivileged"] == 1
    # The test template runs no getty.
    ui.go("guest/102/options")
    ui.row_action("Console mode", "Edit")
    ui.submit({"Console mode": "shell"})
    ui.click("Start", ui.header)
    ui.go("guest/102/console")
    screen = ui.page.frame_locator("iframe").locator(".xterm-screen")
    expect(screen).to_contain_text("#")
    screen.click()
    ui.page.keyboard.type("echo $(hostname)-$((6*7))\n")
    expect(screen).to_contain_text("box-42")
    stop(ui)


def test_snapshot_rollback_config_restore_and_clone(ui, api, client):
    create_vm(client, 103, cores="1")
    config = api.nodes("n1").qemu(103).config
    ui.go("guest/103/snapshots")
    ui.click("Take snapshot")
    ui.submit({"Name": "before"})
    config.put(cores=2)
    ui.row_action("before", "Roll back")
    ui.submit()
    assert config.get()["cores"] == 1

    config.put(memory=48, tags="mistake")
    ui.go("guest/103/history")
    expect(ui.main).to_contain_text("Memory changed from 32 MiB to 48 MiB")
    ui.main.get_by_label("Raw text").check()
    expect(ui.main.locator("ins").filter(has_text="memory: 48")).to_be_visible()
    ui.main.locator(".version-list button").nth(1).click()
    ui.click("Restore")
    ui.submit()
    assert (config.get()["memory"], config.get().get("tags")) == ("32", None)

    ui.menu("More", "Clone")
    ui.submit({"Name": "copy", "ID": 104})
    expect(ui.header).to_contain_text("copy")


def test_concurrent_edit_is_caught_and_both_changes_are_kept(ui, api, client):
    nic = "virtio=02:00:00:00:01:05,bridge=vmbr0"
    create_vm(client, 105, net0=nic)
    config = api.nodes("n1").qemu(105).config
    ui.go("guest/105/hardware")
    ui.row_action("net0", "Edit")
    ui.fill({"Model": "e1000"})
    expect(ui.dialog).to_contain_text("kvorum api set /nodes/n1/qemu/105/config net0=e1000=02:")
    config.put(net0=f"{nic},queues=2")
    ui.click("Save")
    ui.click("Reload and keep my edits")
    expect(ui.dialog.get_by_role("alert")).to_have_count(0)
    ui.submit()
    assert config.get()["net0"] == "e1000=02:00:00:00:01:05,bridge=vmbr0,queues=2"


def test_disks_cloud_init_and_bulk_tags(ui, api, client):
    create_vm(client, 106, name="cloud")
    ui.go("guest/106/hardware")
    ui.menu("Add", "Disk")
    ui.submit({"Size (GiB)": 1})
    ui.row_action("scsi1", "Resize")
    ui.submit({"Size to add (GiB)": 1})
    expect(ui.row("scsi1")).to_contain_text("2 GiB on shared")
    ui.menu("Add", "CD/DVD drive")
    ui.submit()
    ui.go("guest/106/cloud-init")
    ui.click("Add cloud-init drive")
    ui.submit()
    ui.row_action("User", "Edit")
    ui.submit({"User": "debian"})
    ui.go("datacenter/guests")
    ui.page.get_by_label("Select 106").check()
    ui.menu("Bulk actions", "Tag")
    ui.submit({"Tags to add": "prod;web"})
    config = api.nodes("n1").qemu(106).config.get()
    assert (config["ciuser"], config["tags"], config["sata0"]) == ("debian", "prod;web", "none,media=cdrom")


def test_notes_are_markdown_without_scripts(ui, client):
    markup = "<img src=x onerror=alert(1)> [link](javascript:alert(1)) a & b"
    create_vm(client, 107)
    ui.go("guest/107/summary")
    ui.click("Edit notes")
    ui.submit({"Notes": f"**Owner** {markup}"})
    notes = ui.main.locator(".markdown")
    expect(notes).to_have_text("Owner link a & b")
    assert notes.inner_html().strip() == "<p><strong>Owner</strong>  <a>link</a> a &amp; b</p>"


def test_restricted_user_on_a_phone(new_ui, api, client):
    create_container(client, 108, hostname="mine")
    create_vm(client, 109, name="theirs")
    api.access.users.post(userid="limited@pve", password="limited-password")
    api.access.acl.put(path="/vms/108", users="limited@pve", roles="PVEVMUser")
    ui = new_ui(PHONE, has_touch=True).log_in("limited@pve", "limited-password")
    expect(ui.main).to_contain_text("0 of 1")
    expect(ui.page.get_by_role("button", name="Create")).to_have_count(0)
    expect(ui.page.locator(".page-menu a")).to_have_text(["Overview", "Guests", "Tasks"])
    ui.click("Resources")
    expect(ui.page.get_by_role("tree")).not_to_contain_text("theirs")
    ui.page.get_by_role("treeitem", name="108 mine").tap()
    ui.click("Start", ui.header)
    ui.go("guest/108/snapshots")
    expect(ui.page.get_by_title("Requires VM.Snapshot on /vms/108")).to_be_disabled()
    ui.check_accessibility()

    ui.go("guest/108/console")
    console = ui.page.frame_locator("iframe")
    expect(console.locator(".xterm-screen")).to_contain_text("#")
    ui.click("Send keys", console)
    console.get_by_label("Text to send").fill("echo phone-$((6*7))")
    ui.page.keyboard.press("Enter")
    expect(console.locator(".xterm-screen")).to_contain_text("phone-42")
    assert not ui.overflows()
    stop(ui)
    ui.go("guest/108/tasks")
    ui.click("Start CT 108")
    expect(ui.dialog.get_by_role("log")).to_contain_text("TASK")
