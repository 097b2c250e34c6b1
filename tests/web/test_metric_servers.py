"""The pages for metric servers and for a node's time."""

import pytest
from playwright.sync_api import expect


@pytest.mark.soak
def test_a_metric_server_is_added_shown_as_failing_and_removed(ui, api):
    ui.go("datacenter/metric-servers")
    ui.click("Add metric server")
    ui.fill({"Name": "main", "Server": "127.0.0.1", "Port": 18089, "Protocol": "HTTP", "Token": "sesame"})
    ui.allow_errors("500")
    ui.click("Add", within=ui.dialog)
    expect(ui.dialog).to_contain_text("Connection refused")
    ui.submit({"Protocol": "UDP"})
    expect(ui.row("main")).to_contain_text("n1: udp://127.0.0.1:18089: Connection refused", timeout=60_000)
    ui.check_accessibility()
    ui.row_action("main", "Edit")
    ui.submit({"Disabled": True})
    expect(ui.row("main")).to_contain_text("Disabled")
    assert api.cluster.metrics.server("main").get().items() >= {"type": "influxdb", "port": 18089, "disable": 1}.items()
    ui.row_action("main", "Remove")
    ui.submit()
    expect(ui.row("main")).to_have_count(0)


@pytest.mark.soak
def test_a_nodes_time_zone_is_changed(ui, api):
    before = api.nodes("n2").time.get()["timezone"]
    ui.go("node/n2/time")
    ui.click("Change time zone")
    try:
        ui.submit({"Time zone": "Asia/Kathmandu"})
        expect(ui.page.get_by_role("main")).to_contain_text("Asia/Kathmandu")
        time = api.nodes("n2").time.get()
        assert time["localtime"] - time["time"] == 20_700 and api.nodes("n1").time.get()["timezone"] == before
        ui.check_accessibility()
    finally:
        api.nodes("n2").time.put(timezone=before)
