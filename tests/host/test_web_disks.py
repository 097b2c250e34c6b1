"""The web UI's form that turns an empty disk into a storage. A lab has no disks of its own."""

import shutil
import sys

import pytest
from playwright.sync_api import expect, sync_playwright

from gateway import static_files

from host.group import ROOT
from host.machine import PASSWORD

sys.path.insert(0, str(ROOT / "tests/web"))
from web_ui import DESKTOP, Ui


@pytest.fixture(scope="module")
def ui(host):
    assert (static_files.ROOT / "index.html").exists(), "build the web UI first: make web"

    def serve_file(route):
        route.fulfill(path=static_files.ROOT / (route.request.url.split("/", 3)[3].partition("#")[0] or "index.html"))

    with sync_playwright() as playwright:
        browser = playwright.chromium.launch(
            executable_path=shutil.which("chromium"), args=["--ignore-certificate-errors"]
        )
        page = browser.new_context(base_url=f"https://localhost:{host.port(8006)}", viewport=DESKTOP).new_page()
        # The hosts' package is built without the UI.
        for pattern in ("/", "/assets/*"):
            page.route(pattern, serve_file)
        yield Ui(page).log_in("root@pam", PASSWORD)


@pytest.fixture
def empty_disk(host):
    yield "/dev/vdc"
    if "fresh" in {row["storage"] for row in host.api.storage.get()}:
        host.api.storage("fresh").delete()
    host.run("if findmnt /dev/vdc; then umount /dev/vdc; fi; if vgs fresh; then vgremove --yes fresh; fi")
    host.run("blkdiscard -fz --length 1M /dev/vdc; find /etc/systemd/system -name 'mnt-pve-*' -delete")
    # udev misses a write while it handles the previous one, and would list the disk as used for good.
    host.run("udevadm trigger --settle /dev/vdc")


@pytest.mark.parametrize(
    ("values", "usage", "stored"),
    [
        ({"Type": "directory"}, "ext4", {"type": "dir", "path": "/mnt/pve/fresh"}),
        ({"Type": "lvm"}, "LVM", {"type": "lvm", "vgname": "fresh"}),
        ({}, "LVM", {"type": "lvmthin", "vgname": "fresh", "thinpool": "fresh"}),
    ],
    ids=["directory", "lvm", "default"],
)
def test_a_storage_is_created_on_a_disk(ui, host, empty_disk, values, usage, stored):
    ui.page.reload()
    ui.go(f"node/{host.name}/disks")
    ui.edit(empty_disk, {"Name": "fresh", **values}, action="Create storage")
    expect(ui.row(empty_disk)).to_contain_text(usage)
    assert stored.items() <= host.api.storage("fresh").get().items()
    status = host.node.storage("fresh").status.get()
    assert status["active"] and 7 << 30 < status["total"] <= 8 << 30
