"""The self-test page."""

import pytest
from playwright.sync_api import expect

pytestmark = pytest.mark.soak


def test_a_selftest_is_started_and_its_report_is_shown(ui):
    ui.go("node/n1/selftest")
    ui.click("Run self-test")
    ui.fill({"Nodes": ["n1"], "Guest storages": ["local"], "Backup storages": ["local"], "Guests": "ct"})
    ui.click("Run", within=ui.dialog)
    expect(ui.row("ct snapshot")).to_contain_text("Passed", timeout=180_000)
    expect(ui.main.get_by_text(": incomplete")).to_be_visible(timeout=60_000)
