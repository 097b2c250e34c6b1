"""`tag-style` is edited with controls, and applies to every open tab."""

import pytest
from playwright.sync_api import expect
from web_guests import create_vm

pytestmark = pytest.mark.soak

USER, PASSWORD = "tagged@pve", "a long password"
NAVY, YELLOW, RED, WHITE, BLACK = (
    f"rgb({one})" for one in ("0, 0, 128", "255, 238, 0", "170, 0, 0", "255, 255, 255", "0, 0, 0")
)


@pytest.fixture
def viewer(new_ui, api, client):
    """A tab of a user without Sys.Audit, on a guest whose tags are not in alphabetical order."""
    create_vm(client, 730, name="shop", tags="web;Prod;constructor")
    api.access.users.post(userid=USER, password=PASSWORD)
    api.access.acl.put(path="/vms/730", users=USER, roles="PVEVMAdmin")
    try:
        tab = new_ui().log_in(USER, PASSWORD)
        tab.go("guest/730/options")
        yield tab
    finally:
        api.cluster.options.put(delete="tag-style")
        api.access.users(USER).delete()
        client.tasks.wait(client.guests.delete(730))


def has_colors(within, tag, background, text):
    element = within.locator(".tag", has_text=tag)
    expect(element).to_have_css("background-color", background)
    expect(element).to_have_css("color", text)


def test_a_new_style_reaches_a_user_without_sys_audit(ui, viewer, api):
    in_tree = viewer.page.get_by_role("treeitem", name="730 shop").locator(".tag")
    expect(viewer.header.locator(".tag")).to_have_text(["constructor", "Prod", "web"])
    expect(in_tree).to_have_text(["", "", ""])
    expect(in_tree.first).to_have_css("border-radius", "50%")

    ui.go("datacenter/options")
    ui.row_action("Tag style", "Edit")
    ui.click("Add colour")
    expect(ui.field("Tag 1")).to_be_focused()
    expect(ui.dialog.locator("datalist option", has_text="web")).to_have_js_property("value", "web")
    ui.fill({"Tag 1": "prod", "Background of prod": "#000080"})
    ui.click("Add colour")
    for tag, error in (("", "Enter a tag"), ("a:b", "not a valid tag"), ("PROD", "listed twice")):
        ui.fill({"Tag 2": tag})
        ui.click("Save")
        expect(ui.dialog.locator(".field-error")).to_contain_text(error)
    ui.fill({"Tag 2": "web", "Background of web": "#ffee00", "Text colour of web": "#aa0000"})
    ui.check_accessibility()
    ui.submit({"Shape in the tree": "full", "Order": "config"})
    style = {"shape": "full", "ordering": "config", "color-map": "prod:000080;web:ffee00:aa0000"}
    assert api.cluster.options.get()["tag-style"] == style
    expect(ui.row("Tag style")).to_contain_text("Full tags in the tree, as entered, not case-sensitive")

    expect(in_tree).to_have_text(["web", "Prod", "constructor"])
    viewer.row_action("Tags", "Edit")
    for place in (viewer.header, viewer.page.locator("[role=tree]"), viewer.row("Tags"), viewer.dialog):
        has_colors(place, "Prod", NAVY, WHITE)
        has_colors(place, "web", YELLOW, RED)
    viewer.click("Cancel")

    ui.edit("Tag style", {"Shape in the tree": "dense", "Case": "1", "Automatic text colour of web": True})
    has_colors(viewer.header, "web", YELLOW, BLACK)
    expect(viewer.header.locator(".tag", has_text="Prod")).not_to_have_css("background-color", NAVY)
    expect(in_tree.first).to_have_css("width", "6px")
    expect(in_tree.first).to_have_css("background-color", YELLOW)

    ui.row_action("Tag style", "Edit")
    ui.click("Remove prod")
    ui.click("Remove web")
    ui.submit({"Shape in the tree": "none", "Case": "0"})
    expect(in_tree).to_have_count(0)
    assert api.cluster.options.get()["tag-style"] == {"shape": "none", "ordering": "config", "case-sensitive": 0}


def test_other_changes_do_not_reload_the_style(viewer, client):
    requests = []
    # Let the requests of the login finish.
    viewer.page.wait_for_timeout(1500)
    viewer.page.on("request", lambda request: requests.append(request.url))
    client.guests.update(730, {"tags": "Zulu;alpha"})
    expect(viewer.header.locator(".tag")).to_have_text(["alpha", "Zulu"])
    assert not [url for url in requests if "/cluster/options" in url]
