"""`make tour-web`: opens every page and dialog in a healthy and a broken cluster. See `web_tour.py` for the checks."""

import re
from pathlib import Path

import pytest
from web_guests import create_container, create_vm
from web_tour import Tour

from cluster.guest_lab import until

PAGES = Path(__file__).parents[2] / "web/src/pages"
SCOPES = ["datacenter", "guest/205", "node/n1", "storage/n1/shared", "account", "pool/website", "guest/201"]
# The node that is off, and a guest and a storage on it.
BROKEN_SCOPES = ["datacenter", "node/n1", "node/n3", "guest/204", "storage/n3/local"]
NOTES = "## Public website\nRestart with `systemctl restart nginx`.\n\n- Owner: **web team**\n- Updated on Tuesdays"
LONG_NAME = "prod-postgresql-primary-frankfurt-01.databases.internal.example.org"
FOREIGN = "Основная база данных, 東京データセンターの本番環境, قاعدة البيانات, Größe der Δεδομένα"
ROLES = ["web", "mail", "ci-runner", "prod-postgresql-replica-frankfurt", "k8s-worker", "cache", "monitoring"]
UPDATE = {
    "Package": "linux-image-6.12.57+deb13-amd64-unsigned",
    "OldVersion": "1:10.0.2+ds-2+deb13u1~bpo12+1+b1",
    "Version": "1:10.0.6+ds-0+deb13u2~bpo12+1+b2",
    "Title": "QEMU full system emulation binaries (x86), with the modules for block devices",
    "Origin": "Debian Backports",
    "Action": "upgrade",
    "Security": 1,
    "NeedsReboot": 1,
}
SERVICE = {"desc": "Kvorum replicated configuration store", "state": "running", "active-state": "active"}


@pytest.fixture(scope="module")
def example_guests(client, api, lab):
    names = [node.name for node in lab.nodes] * 3
    hardware = {
        "net0": "virtio,bridge=vmbr0",
        "ide2": "shared:cloudinit",
        "ostype": "l26",
        "cores": "1",
        "memory": "512",
    }
    create_vm(client, 200, name="web", tags="prod", description=NOTES, start=True, **hardware)
    create_container(client, 201, hostname="dns", tags="infra", start=True)
    create_vm(client, 202, node=names[1], name="database", tags="prod", start=True)
    create_vm(client, 203, node=names[1], name="staging", tags="test")
    create_container(client, 204, node=names[2], hostname="proxy", tags="infra", start=True)
    api.pools.post(poolid="website", comment="Public website")
    api.pools.put(poolid="website", vms="200,202")
    client.tasks.wait(api.nodes("n1").qemu(200).snapshot.post(snapname="installed", description="Base system"))
    api.nodes("n1").qemu(200).config.put(cores=2)
    add_long_names(client, api)
    add_idle_guests(lab, 194)


def add_long_names(client, api):
    """Put long or non-Latin text in each kind of list, and give the overview a problem to show."""
    tags = "prod;database;customer-contract-2027;needs-review"
    nic = "virtio,bridge=vmbr0,firewall=1,mtu=1400"
    create_vm(client, 205, name=LONG_NAME, tags=tags, description=f"# {FOREIGN}\n{FOREIGN}", net0=nic, start=True)
    vm = api.nodes("n1").qemu(205)
    client.tasks.wait(vm.snapshot.post(snapname="before-the-upgrade-to-postgresql-17", description=FOREIGN))
    client.tasks.wait(client.backups.create({"vmid": "205", "storage": "shared", "notes-template": FOREIGN}))
    client.tasks.wait(client.guests.suspend(205))
    job = {"schedule": "yearly", "storage": "shared", "vmid": "200,205", "comment": FOREIGN}
    api.cluster.backup.post(id="backup-3f2a9c1e-production-databases", **job)
    for firewall in (vm.firewall, api.cluster.firewall):
        source = "2001:db8:1234:5678:9abc:def0::/96"
        firewall.rules.post(type="in", action="ACCEPT", macro="PostgreSQL", source=source, comment=FOREIGN, enable=1)
    user = "aleksandra.konstantinopolskaya-wolfeschlegel@pve"
    api.access.groups.post(groupid="database-administrators-emea", comment=FOREIGN)
    api.access.users.post(userid=user, firstname="Александра", lastname="山田", comment=FOREIGN)
    api.access.users(user).token("terraform-production-pipeline").post(comment=FOREIGN)
    api.access.acl.put(path="/vms/205", roles="PVEVMAdmin", users=user)
    api.pools.post(poolid="customer-databases-frankfurt-production", comment=FOREIGN)
    api.cluster.ha.resources.post(sid="vm:202", comment=FOREIGN)
    api.cluster.ha.rules.post(rule="databases-stay-in-frankfurt", type="node-affinity", resources="vm:202", nodes="n2")
    client.tasks.wait(client.backups.create({"vmid": "201", "storage": "shared", "protected": "1"}))
    api.cluster.sdn.zones.post(zone="overlay", type="vxlan", peers="10.77.0.1,10.77.0.2,10.77.0.3")
    api.cluster.sdn.vnets.post(vnet="backend", zone="overlay", tag=100200, alias="Databases of the customer portal")
    api.cluster.sdn.vnets("backend").subnets.post(subnet="2001:db8:1234:5678::/64", type="subnet")
    api.storage("shared").put(content="images,rootdir,iso,vztmpl,backup,snippets,import")


def add_idle_guests(lab, count):
    """Write the config files directly, which is much faster than a task for each guest."""
    script = 'while read -r path name; do printf "name: %s\\nmemory: 64\\n" "$name" >"/etc/kvorum/$path"; done'
    lines = [
        f"nodes/{lab.nodes[index % len(lab.nodes)].name}/qemu-server/{1000 + index}.conf "
        f"{ROLES[index % len(ROLES)]}-{index // len(ROLES) + 1:02}\n"
        for index in range(count)
    ]
    lab.node("n1").run(["sh", "-c", script], stdin="".join(lines))


@pytest.fixture(scope="module")
def broken_cluster(example_guests, api, lab):
    """A node is off, a storage is missing, and a backup job has failed."""
    # Only a storage that is switched off is saved without a test.
    api.storage.post(storage="zfs-nvme-mirror-frankfurt", type="zfspool", pool="missing/guests", nodes="n3", disable=1)
    api.storage("zfs-nvme-mirror-frankfurt").put(disable=0)
    api.cluster.backup.post(id="off-site-every-night", schedule="yearly", storage="local", vmid="204,205")
    lab.node("n3").kill()
    until(lambda: "offline" in {node["status"] for node in api.nodes.get()}, "the loss of n3")
    api.cluster.backup("off-site-every-night").run.post()
    yield
    lab.node("n3").start()
    api.storage("zfs-nvme-mirror-frankfurt").delete()


def start_tour(ui, state):
    """The lab has no repositories and no systemd, so those two lists are stand-ins."""
    services = [{"service": "kvorum-clusterfs", "unit-state": "enabled", "refusals": {}, **SERVICE}]
    for path, data in (("apt/update", [UPDATE]), ("apt/changelog", UPDATE["Version"]), ("services", services)):
        reply = {"success": 1, "data": data}
        ui.page.route(re.compile(f"/nodes/n1/{path}"), lambda route, _, reply=reply: route.fulfill(json=reply))
    return Tour(ui, state)


def visit_all(ui, state, scope):
    tour = start_tour(ui, state)
    links = tour.links(scope)
    tour.open_dialogs(scope, ".frame-header")
    for link in links:
        tour.visit(link)
    tour.check()


def test_one_page_and_its_dialogs(ui):
    tour = start_tour(ui, "healthy")
    tour.visit("node/n1/updates")
    assert f"node/n1/updates Changelog of {UPDATE['Package']}" in tour.dialogs
    tour.check()


@pytest.mark.soak
@pytest.mark.timeout(3600)
@pytest.mark.usefixtures("example_guests")
class TestHealthy:
    @pytest.mark.parametrize("scope", SCOPES)
    def test_pages(self, ui, scope):
        visit_all(ui, "healthy", scope)

    def test_login_and_shell(self, new_ui, admin):
        ui = new_ui()
        tour = Tour(ui, "healthy")
        ui.page.goto("/")
        ui.page.get_by_label("User name").wait_for()
        tour.capture("login")
        ui.log_in(admin.user, admin.password)
        for link in ("guest/200/summary", "guest/200/cloud-init", "guest/203/summary"):
            tour.visit(link)
        tour.open_dialogs("guest/203", ".frame-header")
        ui.go("datacenter/guests")
        ui.main.get_by_label("Filter").fill("prod")
        ui.main.get_by_label("Select all").check()
        tour.open_dialogs("datacenter/guests", ".page .card-header")
        ui.page.locator(".task-panel button[aria-expanded]").click()
        tour.capture("task-panel")
        ui.menu("Create", "Virtual machine")
        ui.click("Next")
        tour.capture("wizard", "dialog")
        ui.click("Cancel")
        ui.page.keyboard.press("Control+k")
        ui.dialog.get_by_role("combobox").fill("database")
        ui.dialog.get_by_role("option", name="database-administrators-emea").wait_for()
        tour.capture("search", "dialog")
        tour.check()


@pytest.mark.soak
@pytest.mark.timeout(3600)
@pytest.mark.usefixtures("broken_cluster")
class TestBroken:
    def test_the_tour_reaches_every_declared_page(self, ui):
        sources = "".join(path.read_text() for path in PAGES.glob("*/pages.ts"))
        tour = Tour(ui, "broken")
        reached = {link.rpartition("/")[2] for scope in SCOPES for link in tour.links(scope)}
        assert set(re.findall(r'\bid: "([\w-]+)"', sources)) - reached == set()
        tour.check()

    @pytest.mark.parametrize("scope", BROKEN_SCOPES)
    def test_pages(self, ui, scope):
        visit_all(ui, "broken", scope)
