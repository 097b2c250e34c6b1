"""What all tables share, the page menu, the search, bulk actions and backups by guest."""

import re
import shutil

import pytest
from playwright.sync_api import expect
from web_guests import create_container, create_vm
from web_ui import PHONE

from cluster.backup_site import add_repository
from cluster.guest_lab import until

IDS = [761, 762, 763]


@pytest.fixture
def trio(client, api):
    for vmid in IDS:
        client.tasks.wait(api.nodes("n1").qemu.post(vmid=vmid, name=f"trio-{vmid}", scsi0="shared:0.01,format=qcow2"))
    yield
    for vmid in set(IDS) & {row["vmid"] for row in api.cluster.resources.get(type="vm")}:
        client.tasks.wait(client.guests.delete(vmid))


def test_a_list_keeps_its_state_and_selects_ranges(ui, trio):
    ui.go("datacenter/guests")
    ui.page.goto("/#/datacenter/guests?guests.filter=trio")
    for _ in range(2):
        ui.click("Guest")
    ui.main.get_by_label("Select 763").click()
    ui.main.get_by_label("Select 761").click(modifiers=["Shift"])
    expect(ui.main).to_contain_text("3 selected")
    ui.main.get_by_role("link", name="762 trio-762").click()
    expect(ui.header).to_contain_text("trio-762")
    ui.page.go_back()
    expect(ui.main.locator("td.lead")).to_have_text([f"{vmid} trio-{vmid}" for vmid in reversed(IDS)])
    expect(ui.main).to_contain_text("3 selected")
    assert ui.page.url.endswith("guests?guests.filter=trio&guests.sort=-Guest")


def test_a_long_list_and_the_tree_scroll_to_their_last_guest(ui, api, trio):
    rows = api.cluster.resources.get()
    model = next(row for row in rows if row["id"] == "qemu/761")
    rows += [model | {"id": f"qemu/{vmid}", "vmid": vmid, "name": f"many-{vmid}"} for vmid in range(1000, 1500)]
    ui.page.route("**/cluster/resources*", lambda route: route.fulfill(json={"success": 1, "data": rows}))
    ui.page.reload()
    ui.go("datacenter/guests")
    for scroller in (ui.main.locator(".table.virtual"), ui.page.get_by_role("tree")):
        expect(scroller.get_by_text("many-1000")).to_be_attached()
        expect(scroller.get_by_text("many-1499")).to_have_count(0)
        scroller.evaluate("one => one.scrollTo(0, one.scrollHeight)")
        expect(scroller.get_by_text("many-1499")).to_be_in_viewport()
        expect(scroller.get_by_text("many-1000")).to_have_count(0)


def test_a_link_to_a_row_of_a_long_list_shows_all_of_it(ui):
    rows = [{"groupid": f"g{number:03}"} for number in range(130)]
    ui.page.route("**/access/groups", lambda route: route.fulfill(json={"success": 1, "data": rows}))
    ui.page.goto("/#/datacenter/groups?row=g100")
    expect(ui.main.locator("tr.found", has_text="g100")).to_be_in_viewport(ratio=1)


def test_a_long_name_is_copied_as_one_line(ui, api, trio):
    name = "postgres-primary-frankfurt-01.example.org"
    api.nodes("n1").qemu(761).config.put(name=name)
    ui.page.context.grant_permissions(["clipboard-read"])
    ui.go("datacenter/guests")

    def copy():
        ui.page.keyboard.press("Control+c")
        return ui.page.evaluate("navigator.clipboard.readText()")

    ui.row(name).locator(".name").evaluate("""({ firstChild: first, lastChild: last }) =>
        getSelection().setBaseAndExtent(first.firstChild, "761 postgres-".length, last.firstChild, ".example".length)""")
    assert copy() == "primary-frankfurt-01.example"
    ui.main.locator("tbody").select_text()
    lines = copy().splitlines()
    assert {f"761 {name}", "762 trio-762"} <= set(lines)


def test_a_long_list_below_a_notice_fits_its_page(ui, api, trio):
    rows = api.cluster.resources.get()
    rows.append({"id": "node/gone", "type": "node", "node": "gone", "status": "offline"})
    records = api.nodes("n1").audit.get(latest=1, limit=1) * 300
    ui.page.route("**/cluster/resources*", lambda route: route.fulfill(json={"success": 1, "data": rows}))
    ui.page.route("**/audit?*", lambda route: route.fulfill(json={"success": 1, "data": records}))
    ui.page.reload()
    ui.go("datacenter/audit")
    expect(ui.main.get_by_text("Cannot load the records of gone.")).to_be_in_viewport()
    expect(ui.main.locator(".table.virtual")).to_be_visible()
    assert ui.page.locator(".page").evaluate("page => page.scrollHeight - page.clientHeight") == 0


def test_back_does_not_select_a_new_guest_with_a_reused_id(ui, api, client, trio):
    ui.go("datacenter/guests")
    for vmid in (761, 762):
        ui.main.get_by_label(f"Select {vmid}").check()
    ui.go("datacenter/storage")
    client.tasks.wait(client.guests.delete(762))
    client.tasks.wait(api.nodes("n1").qemu.post(vmid=762, name="successor"))
    expect(ui.page.get_by_role("tree")).to_contain_text("successor")
    ui.page.go_back()
    expect(ui.main.get_by_label("Select 761")).to_be_checked()
    expect(ui.main.get_by_label("Select 762")).not_to_be_checked()


def test_filter_and_search_match_translations_without_accents(ui, admin, trio):
    ui.menu(admin.user, "Ελληνικά")
    expect(ui.page.locator("html")).to_have_attribute("lang", "el")
    expect(ui.header).to_be_visible()
    ui.page.goto("/#/datacenter/guests?guests.filter=σταματημενο")
    expect(ui.row("trio-")).to_have_count(3)
    ui.page.keyboard.press("Control+k")
    ui.dialog.get_by_role("combobox").fill("ΧΡΗΣΤΕΣ")
    expect(ui.dialog.get_by_role("option").first).to_contain_text("Χρήστες")


def test_a_bulk_action_does_not_skip_a_guest_for_a_lock_that_has_ended(ui, api, client, trio):
    path = "nodes/n1/qemu-server/761.conf"
    config = client.store.get(path).content
    client.store.write(path, config + b"lock: snapshot\n")
    ui.page.route("**/events?*", lambda route: None)
    ui.page.reload()
    ui.go("datacenter/guests")
    ui.main.get_by_label("Select 761").check()
    ui.menu("Bulk actions", "Snapshot")
    expect(ui.dialog.locator("td.value")).to_contain_text("locked")
    client.store.write(path, config)
    ui.submit({"Name": "after"})
    assert "after" in {one["name"] for one in api.nodes("n1").qemu(761).snapshot.get()}


def test_bulk_snapshot_backup_and_delete(ui, api, client, trio):
    vms = api.nodes("n1").qemu
    ui.go("datacenter/guests")
    for vmid in IDS:
        ui.main.get_by_label(f"Select {vmid}").check()
    ui.add(("Bulk actions", "Snapshot"), {"Name": "before"})
    assert all("before" in {one["name"] for one in vms(vmid).snapshot.get()} for vmid in IDS)
    ui.add(("Bulk actions", "Back up"), {"Storage": "shared"})
    backups = api.nodes("n1").storage("shared").content.get(content="backup")
    assert {one["notes"] for one in backups if one.get("vmid") in IDS} == {f"trio-{vmid}" for vmid in IDS}

    vms(762).config.put(protection=1)
    ui.menu("Bulk actions", "Delete")
    expect(ui.dialog.locator("td.value")).to_contain_text(["Ready", "Will be refused", "Ready"])
    ui.fill({"Enter the number of selected guests to confirm": 3})
    ui.click("Delete", ui.dialog)
    expect(ui.dialog.get_by_role("alert")).to_contain_text("1 guest failed: 762")
    expect(ui.dialog.locator("td.value")).to_contain_text(["Done", "protect", "Done"])
    expect(ui.dialog.get_by_role("status")).to_have_text("3 of 3")
    vms(762).config.put(protection=0)
    ui.submit()
    assert not set(IDS) & {row["vmid"] for row in api.cluster.resources.get(type="vm")}
    ui.allow_errors("status of [45]")
    for one in backups:
        if one.get("vmid") in IDS:
            client.tasks.wait(api.nodes("n1").storage("shared").content(one["volid"]).delete())


def test_a_job_is_switched_off_in_its_row_and_found_by_search(ui, api):
    api.cluster.backup.post(id="quarterly-archive", schedule="yearly", storage="shared", all=1)
    api.pools.post(poolid="only-storage")
    ui.page.reload()
    ui.go("datacenter/summary")
    # The K key of a Russian layout.
    ui.page.dispatch_event("body", "keydown", {"key": "л", "code": "KeyK", "ctrlKey": True})
    search = ui.dialog.get_by_role("combobox")
    for text, result in (("quota", "Quota"), ("only-st", "only-storage"), ("quarterly", "quarterly-archive")):
        search.fill(text)
        expect(ui.dialog.get_by_role("option").filter(has_text=result).first).to_be_visible()
    search.press("Enter")
    row = ui.main.locator("tr.found")
    expect(row.locator("time")).to_have_attribute("title", re.compile(r"\d{4}-01-01 00:00:00"))
    expect(row.locator("time")).to_contain_text("in ")
    row.get_by_label("Enable quarterly-archive").click()
    expect(row.get_by_label("Enable quarterly-archive")).not_to_be_checked()
    assert api.cluster.backup("quarterly-archive").get()["enabled"] == 0
    ui.click("Pools", ui.page.get_by_role("group", name="Group by"))
    expect(ui.page.get_by_role("treeitem", name="only-storage")).to_be_visible()
    api.cluster.backup("quarterly-archive").delete()
    api.pools.delete(poolid="only-storage")


def test_the_menu_has_groups_that_fold(ui):
    menu = ui.page.get_by_role("navigation", name="Pages")
    ui.go("datacenter/summary")
    assert menu.evaluate("one => one.scrollHeight <= one.clientHeight")
    expect(menu.get_by_role("link", name="Users")).to_be_hidden()
    ui.click("Access", menu)
    ui.page.set_viewport_size(PHONE)
    ui.click("Overview", menu)
    menu.get_by_role("link", name="Users").click()
    expect(ui.row("admin@pve")).to_be_visible()
    expect(menu.get_by_role("link")).to_have_count(0)


@pytest.mark.parametrize("storage", ["shared", pytest.param("browsed", marks=pytest.mark.soak)])
def test_backups_belong_to_their_guest_and_can_be_browsed(ui, api, client, lab, storage):
    if storage != "shared":
        add_repository(lab, client, storage)
        until(lambda: storage in str(api.cluster.resources.get(type="storage")), "the storage's status")
    create_container(client, 764, hostname="old-proxy")
    client.tasks.wait(client.backups.create({"vmid": "764", "storage": storage, "notes-template": "of the proxy"}))
    client.tasks.wait(client.guests.delete(764))
    create_vm(client, 764, name="new-vm")
    ui.go("guest/764/backups")
    expect(ui.main).to_contain_text("There are no backups.")

    ui.go(f"storage/n1/{storage}/backups")
    heading = ui.main.locator("tr.group", has_text="CT 764")
    expect(heading).to_contain_text("old-proxy (deleted)")
    expect(heading.get_by_role("img", name="Timeline of 1 backup")).to_be_visible()
    ui.row_action("of the proxy", "Browse files")
    expect(ui.dialog.get_by_role("heading").first).to_contain_text("Files of CT 764 old-proxy")
    ui.dialog.get_by_label("Filter").fill("bin")
    ui.click("bin/", ui.dialog)
    expect(ui.dialog.get_by_role("navigation", name="Path").get_by_role("button")).to_have_text(["Backup", "bin"])
    expect(ui.dialog.locator("tr", has_text="→").first).to_contain_text("busybox")
    expect(ui.dialog.get_by_label("Filter")).to_have_value("")
    ui.check_accessibility()
    ui.click("Backup", ui.dialog)
    expect(ui.dialog.get_by_role("button", name="etc/")).to_be_visible()
    ui.click("Close", ui.dialog)
    ui.edit("of the proxy", action="Delete")
    client.tasks.wait(client.guests.delete(764))
    if storage != "shared":
        client.storages.remove(storage)
        shutil.rmtree(lab.layout.shared / storage)
