"""Login, keyboard use, and the loss of the login, the connection or the quorum."""

import time

import pyotp
from playwright.sync_api import expect

PASSWORD = "a-long-password"


def test_second_factors(new_ui, api, client, port):
    api.access.users.post(userid="careful@pve", password=PASSWORD)
    files = {entry.path: entry.content for entry in client.store.list(with_content=True)}
    site = f"webauthn: id=localhost,origin=https://localhost:{port}\n"
    client.store.write("datacenter.cfg", files.get("datacenter.cfg", b"") + site.encode())
    ui = new_ui().log_in("careful@pve", PASSWORD)
    devtools = ui.page.context.new_cdp_session(ui.page)
    devtools.send("WebAuthn.enable")
    devtools.send("WebAuthn.addVirtualAuthenticator", {"options": {"protocol": "ctap2", "transport": "usb"}})
    ui.go("account/security")
    ui.menu("Add", "Authenticator app")
    totp = pyotp.TOTP(ui.dialog.locator("code").inner_text())
    ui.submit({"Your current password": PASSWORD, "Code from the app": totp.now()})
    ui.menu("Add", "Security key")
    ui.submit({"Your current password": PASSWORD})

    ui.menu("careful@pve", "Log out")
    expect(ui.main).to_contain_text("Log in to Kvorum")
    ui.check_accessibility()
    ui.enter_password("careful@pve", PASSWORD)
    ui.click("Use security key")
    expect(ui.header).to_be_visible()
    ui.allow_errors("401")

    other = new_ui()
    other.enter_password("careful@pve", PASSWORD)
    # The current code has been used.
    other.page.get_by_label("Authenticator or recovery code").fill(totp.at(time.time() + 30))
    other.click("Log in")
    expect(other.header).to_be_visible()


def test_typed_input_survives_a_lost_connection_and_an_expired_login(ui, api, admin):
    ui.go("datacenter/pools")
    ui.click("Add pool")
    ui.fill({"Name": "kept"})
    ui.page.context.set_offline(True)
    expect(ui.page.locator(".banners")).to_contain_text("Connection lost")
    ui.page.context.clear_cookies()
    ui.page.context.set_offline(False)
    expect(ui.dialog).to_contain_text("Your login has expired")
    ui.submit({"Password": admin.password})
    expect(ui.page.locator(".banners")).to_be_empty()
    ui.submit()
    assert "kept" in [pool["poolid"] for pool in api.pools.get()]
    ui.allow_errors("401|ERR_INTERNET_DISCONNECTED")


def test_search_and_tree_work_by_keyboard(ui):
    keyboard = ui.page.keyboard
    keyboard.press("Control+k")
    ui.dialog.get_by_role("combobox").press_sequentially("local n1")
    ui.check_accessibility()
    keyboard.press("Enter")
    expect(ui.header).to_contain_text("Storage on n1")
    expect(ui.page.locator(".cursor")).to_have_text("local")
    ui.page.get_by_role("tree").press("ArrowLeft")
    keyboard.press("Enter")
    expect(ui.header.get_by_role("heading")).to_have_text("n1")


def test_lost_quorum_is_announced(ui, lab):
    lab.cut("n1")
    try:
        expect(ui.page.locator(".banners")).to_contain_text("No quorum")
    finally:
        lab.heal()
    expect(ui.page.locator(".banners")).to_be_empty()
    expect(ui.main).to_contain_text("CPUs in 3 nodes")
