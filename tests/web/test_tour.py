"""`make tour-web`: opens every page in both themes and widths, checks it, and saves screenshots in build/tour/."""

from pathlib import Path

import pytest
from web_guests import create_container, create_vm
from web_ui import DESKTOP, PHONE

pytestmark = [pytest.mark.soak, pytest.mark.timeout(900)]

OUTPUT = Path(__file__).parents[2] / "build/tour"
NOTES = "## Public website\nRestart with `systemctl restart nginx`.\n\n- Owner: **web team**\n- Updated on Tuesdays"
LONG_NAME = "prod-postgresql-primary-frankfurt-01.databases.internal.example.org"
FOREIGN = "Основная база данных, 東京データセンターの本番環境, قاعدة البيانات, Größe der Δεδομένα"
ROLES = ["web", "mail", "ci-runner", "prod-postgresql-replica-frankfurt", "k8s-worker", "cache", "monitoring"]
# Each theme and each width gets one accessibility check.
VIEWS = [(DESKTOP, "light", True), (DESKTOP, "dark", False), (PHONE, "dark", True), (PHONE, "light", False)]


@pytest.fixture(scope="module", autouse=True)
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


def add_idle_guests(lab, count):
    """Write the config files directly, which is much faster than a task for each guest."""
    script = 'while read -r path name; do printf "name: %s\\nmemory: 64\\n" "$name" >"/etc/kvorum/$path"; done'
    lines = [
        f"nodes/{lab.nodes[index % len(lab.nodes)].name}/qemu-server/{1000 + index}.conf "
        f"{ROLES[index % len(ROLES)]}-{index // len(ROLES) + 1:02}\n"
        for index in range(count)
    ]
    lab.node("n1").run(["sh", "-c", script], stdin="".join(lines))


def capture(ui, name):
    """Save the current screen in all views and return its problems."""
    problems = ui.page.get_by_role("alert").all_inner_texts()
    for viewport, theme, is_checked in VIEWS:
        ui.page.set_viewport_size(viewport)
        ui.page.emulate_media(color_scheme=theme)
        ui.page.screenshot(path=OUTPUT / f"{viewport['width']}-{theme}" / f"{name}.png", caret="initial")
        if is_checked:
            problems += ui.accessibility_problems() + ["wider than the screen"] * ui.overflows()
    ui.page.set_viewport_size(DESKTOP)
    return [f"{name}: {problem}" for problem in problems]


@pytest.mark.parametrize(
    "scope", ["datacenter", "guest/205", "node/n1", "storage/n1/shared", "account", "pool/website", "guest/201"]
)
def test_pages(ui, scope):
    ui.go(scope)
    problems = []
    for link in ui.page.locator(".page-menu a").evaluate_all("links => links.map(link => link.hash.slice(2))"):
        ui.go(link)
        if ui.page.locator("iframe").count():
            ui.page.frame_locator("iframe").get_by_text("Connected", exact=True).wait_for()
        problems += capture(ui, link.replace("/", "-"))
    assert not problems, "\n".join(problems)


def test_login_and_dialogs(new_ui, admin):
    ui = new_ui()
    ui.page.goto("/")
    problems = capture(ui, "login")
    ui.log_in(admin.user, admin.password)
    ui.go("guest/200/summary")
    problems += capture(ui, "guest-200-summary")
    ui.go("datacenter/guests")
    ui.main.get_by_label("Filter").fill("prod")
    problems += capture(ui, "guests-filtered")
    ui.go("guest/200/cloud-init")
    problems += capture(ui, "guest-200-cloud-init")
    ui.page.locator(".task-panel button[aria-expanded]").click()
    ui.go("guest/200/hardware")
    problems += capture(ui, "task-panel")
    ui.menu("Create", "Virtual machine")
    ui.click("Next")
    problems += capture(ui, "wizard")
    ui.click("Cancel")
    ui.go("guest/203")
    ui.menu("More", "Delete")
    ui.dialog.get_by_text("CLI command").click()
    problems += capture(ui, "delete")
    assert not problems, "\n".join(problems)
