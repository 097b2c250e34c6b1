"""Trouble appears on the overview within ten seconds, and leaves it when it is fixed."""

import time
from contextlib import contextmanager
from datetime import UTC, datetime

import pytest
from playwright.sync_api import expect
from web_guests import create_vm

SOON_MS = 10_000
ISO = "local:iso/installer.iso"


def entry(ui, text):
    return ui.main.get_by_role("region", name="Needs attention").get_by_role("listitem").filter(has_text=text)


def is_listed(ui, text, count=1):
    expect(entry(ui, text)).to_have_count(count, timeout=SOON_MS)


@contextmanager
def guest(client, vmid, **options):
    create_vm(client, vmid, **options)
    try:
        yield
    finally:
        client.tasks.wait(client.guests.stop(vmid))
        client.tasks.wait(client.guests.delete(vmid))


def test_a_paused_vm_is_listed_until_it_is_acknowledged_or_resumed(ui, client):
    with guest(client, 140, name="sleeper", start=True):
        ui.go("datacenter/summary")
        client.tasks.wait(client.guests.suspend(140))
        is_listed(ui, "VM 140 is paused")
        ui.click("Acknowledge", entry(ui, "VM 140 is paused"))
        ui.submit({"Comment": "for debugging"})
        is_listed(ui, "VM 140 is paused", 0)
        ui.click("Show 1 acknowledged")
        expect(entry(ui, "VM 140 is paused")).to_contain_text("for debugging")
        ui.click("Reopen")
        ui.check_accessibility()
        entry(ui, "VM 140 is paused").get_by_role("link", name="Open guest").click()
        expect(ui.header).to_contain_text("Paused")
        expect(ui.page.get_by_role("tree").get_by_title("paused")).to_be_visible()
        ui.click("Resume", ui.header)
        expect(ui.header).to_contain_text("Running")
        ui.go("datacenter/summary")
        is_listed(ui, "VM 140 is paused", 0)


@pytest.mark.soak
def test_a_failed_nightly_backup_is_listed_until_the_guest_is_backed_up(ui, client):
    with guest(client, 141, name="ledger"):
        ui.go("datacenter/summary")
        task_bar = ui.page.get_by_role("complementary", name="Recent tasks")
        schedule = f"{datetime.fromtimestamp(time.time() + 3, UTC):%H:%M:%S} UTC"
        options = {"vmid": "141", "storage": "shared"}
        client.backups.create_job("nightly", {**options, "schedule": schedule, "script": "/bin/false"})
        try:
            deadline = time.monotonic() + 60
            while not client.backups.jobs()[0].last_result.time:
                assert time.monotonic() < deadline
                ui.page.wait_for_timeout(200)
            is_listed(ui, "The last backup of VM 141 failed")
            ui.go("guest/141/tasks")
            expect(ui.header).to_contain_text("Backup failed")
            expect(ui.row("Backup")).to_contain_text("Failed")
            ui.go("datacenter/summary")
            client.tasks.wait(client.backups.create(options))
            is_listed(ui, "backup", 0)
            expect(ui.main).to_contain_text("Backup age")
            ui.page.reload()
            expect(task_bar).to_contain_text("Latest: Backup 141")
            expect(task_bar).to_contain_text("failed")
            ui.click("Dismiss", task_bar)
            expect(task_bar).not_to_contain_text("failed")
        finally:
            client.backups.delete_job("nightly")


@pytest.mark.soak
def test_an_ha_guest_with_a_local_iso_is_listed_until_it_is_ejected(ui, client, lab):
    lab.node("n1").run(["install", "-D", "/srv/shared/images/micro.raw", "/var/lib/vz/template/iso/installer.iso"])
    with guest(client, 142, name="installer", ide2=f"{ISO},media=cdrom"):
        ui.go("guest/142/summary")
        ui.menu("More", "Enable HA")
        expect(ui.dialog).to_contain_text("VM 142 cannot fail over: ide2: ")
        ui.submit()
        try:
            ui.go("datacenter/summary")
            is_listed(ui, "VM 142 cannot fail over")
            entry(ui, "VM 142 cannot fail over").get_by_role("link", name="Open hardware").click()
            expect(ui.header).to_contain_text("Cannot fail over")
            ui.go("datacenter/summary")
            client.guests.update(142, {"ide2": "none,media=cdrom"})
            is_listed(ui, "VM 142 cannot fail over", 0)
        finally:
            client.ha.remove("vm:142")


@pytest.mark.soak
def test_a_crash_and_a_config_error_are_listed_on_another_node(ui, client, lab):
    with guest(client, 143, node="n2", start=True):
        ui.go("datacenter/summary")
        pid = lab.node("n2").run(["cat", "/run/libvirt/qemu/kvorum-143.pid"]).stdout.strip()
        lab.node("n2").run(["kill", "-KILL", pid])
        is_listed(ui, "VM 143 stopped because its process crashed")
        client.tasks.wait(client.guests.start(143))
        is_listed(ui, "VM 143 stopped", 0)
        client.store.write("firewall/143.fw", b"[RULES]\nIN ACCEPT -source nowhere\n", parents=True)
        is_listed(ui, "Line 2 of firewall/143.fw is invalid")
    is_listed(ui, "143", 0)
