"""The Ceph page of a cluster without Ceph. Lab nodes have no empty disks and no systemd."""

import pytest
from playwright.sync_api import expect

pytestmark = pytest.mark.soak


def test_the_wizard_needs_disks_and_joining_needs_a_valid_config(lab, new_ui):
    lab.node("n1").run(["chpasswd"], stdin="root:ceph test password\n")
    ui = new_ui().log_in("root@pam", "ceph test password")
    ui.go("datacenter/ceph")
    ui.click("Set up Ceph")
    ui.click("Next", within=ui.dialog)
    expect(ui.dialog.locator("[aria-invalid=true]").first).to_be_visible()
    ui.click("Cancel", within=ui.dialog)
    ui.click("Join a Ceph cluster")
    ui.fill({"ceph.conf": "[global]", "ceph.client.admin.keyring": "x"})
    ui.click("Join", within=ui.dialog)
    expect(ui.dialog).to_contain_text("no valid fsid")
    ui.allow_errors("status of 4")
