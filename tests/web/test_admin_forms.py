"""Submits the Add and Edit forms of the datacenter, node and storage pages, and checks their effect.

The forms that the tests of a feature already submit are not repeated.
"""

import json
import re
import sys

import pytest
from playwright.sync_api import expect
from web_guests import create_vm

from cluster.guest_lab import until

pytestmark = pytest.mark.soak


@pytest.fixture
def root(lab, new_ui):
    lab.node("n1").run(["chpasswd"], stdin="root:form test password\n")
    return new_ui().log_in("root@pam", "form test password")


def has(found, **expected):
    assert {name: found.get(name) for name in expected} == expected


def remove(ui, row, action="Remove"):
    ui.edit(row, action=action)
    expect(ui.row(row)).to_have_count(0)


def add_in(ui, region, button, values):
    ui.click(button, ui.main.get_by_role("region", name=region, exact=True))
    ui.submit(values)


def test_firewall_names(ui, api):
    firewall = api.cluster.firewall
    ui.go("datacenter/firewall")
    ui.add("Add alias", {"Name": "office", "Address or network": "192.0.2.0/24"})
    ui.edit("office", {"Address or network": "192.0.2.0/25", "Comment": "Büro"})
    has(firewall.aliases("office").get(), cidr="192.0.2.0/25", comment="Büro")
    ui.add("Add IP set", {"Name": "blocked"})
    ui.row_action("blocked", "Open")
    ui.add("Add address", {"Address or network": "198.51.100.0/24"})
    ui.edit("198.51.100.0/24", {"Exclude": True})
    has(firewall.ipset("blocked").get()[0], cidr="198.51.100.0/24", nomatch=1)
    ui.add("Add security group", {"Name": "Mail"})
    ui.row_action(re.compile("^mail", re.IGNORECASE), "Open")
    add_in(ui, "Rules of mail", "Add rule", {"Service": "SMTP", "Source": "dc/office"})
    ui.edit("SMTP", {"Action": "DROP", "Source": ""})
    has(firewall.groups("mail").get()[0], action="DROP", macro="SMTP", source=None)
    for row in ("SMTP", re.compile("^mail"), "198.51.100.0/24", "blocked", "office"):
        remove(ui, row)
    ui.go("node/n1/firewall")
    ui.add("Edit options", {"Input log level": "info", "Enabled": False})
    has(api.nodes("n1").firewall.options.get(), log_level_in="info", enable=0)
    api.nodes("n1").firewall.options.put(delete="log_level_in,enable")


def test_interfaces_and_name_resolution(ui, api, lab):
    node = api.nodes("n1")
    for name in ("ena", "enb", "enc"):
        lab.node("n1").run(["ip", "link", "add", name, "type", "veth", "peer", "name", f"{name}p"])
    ui.go("node/n1/network")
    ui.add("Add interface", {"Type": "bond", "Name": "bond0", "Members": ["ena", "enb"]})
    ui.add("Add interface", {"Type": "vlan", "Name": "vlan7", "Parent interface": "bond0", "VLAN ID": 7})
    ui.click("Add interface")
    expect(ui.field("Ports").get_by_label("ena", exact=True)).to_be_disabled()
    ui.submit({"Name": "vmbr7", "Ports": ["vlan7"], "VLAN-aware": True})
    ui.edit(re.compile("^vmbr7"), {"Ports": ["enc"], "Comment": "Labor"})
    has(node.network("bond0").get(), slaves="ena enb", bond_mode="active-backup")
    has(node.network("vlan7").get(), **{"vlan-raw-device": "bond0", "vlan-id": "7"})
    has(node.network("vmbr7").get(), bridge_ports="vlan7 enc", bridge_vlan_aware=1)
    remove(ui, re.compile("^vmbr7"))
    ui.edit(re.compile("^vlan7"), {"IPv4 address": "198.51.100.7/24"})
    ui.add("Revert")
    for name in ("ena", "enb", "enc"):
        lab.node("n1").run(["ip", "link", "del", name])

    dns, hosts = node.dns.get(), node.hosts.get()["data"]
    ui.add("Edit DNS", {"Search domains": "example.org", "Name server 1": "127.0.0.53"})
    has(node.dns.get(), search="example.org", dns1="127.0.0.53")
    ui.add("Edit hosts file", {"/etc/hosts": f"{hosts}192.0.2.9 nas\n"})
    assert node.hosts.get()["data"].endswith("192.0.2.9 nas\n")
    node.hosts.post(data=hosts)
    if dns:
        node.dns.put(**dns)


def test_sdn(ui, api, client):
    sdn = api.cluster.sdn
    ui.go("datacenter/sdn")
    ui.add("Add zone", {"Name": "tagged", "Type": "vlan", "Bridge": "vmbr0"})
    ui.add("Add zone", {"Name": "overlay", "Type": "vxlan", "Peers": ["10.77.0.1", "10.77.0.2"]})
    ui.edit("overlay", {"Nodes": ["n1"]})
    has(sdn.zones("overlay").get(), peers="10.77.0.1,10.77.0.2", nodes="n1")
    ui.add("Add zone", {"Name": "carrier", "Type": "qinq", "Bridge": "vmbr0", "Service VLAN": "100"})
    ui.add("Add fabric", {"Name": "mesh", "IPv4 prefix": "10.15.0.0/24"})
    ui.add("Add node", {"Node": "n1", "IPv4 address": "10.15.0.1", "Interfaces": "nic1\nnic2"})
    ui.edit(re.compile("10.15.0.1"), {"IPv4 address": "10.15.0.7"})
    has(sdn.fabrics.node("mesh")("n1").get(), ip="10.15.0.7", interfaces=["name=nic1", "name=nic2"])
    for name in ("tagged", "overlay", "carrier", re.compile("10.15.0.7"), "mesh"):
        remove(ui, name)
    ui.add("Add zone", {"Name": "plain", "DHCP": "dnsmasq"})
    ui.add("Add vnet", {"Name": "lab1", "Zone": "plain"})
    ui.edit(re.compile("^lab1"), {"Description": "Test bench"})
    ui.add("Add subnet", {"Subnet": "10.51.0.0/24", "Gateway": "10.51.0.1"})
    ui.edit("10.51.0.0/24", {"DHCP ranges": "10.51.0.5-10.51.0.9", "Source NAT": True})
    has(sdn.vnets("lab1").get(), alias="Test bench")
    has(sdn.vnets("lab1").subnets.get()[0], snat=1, gateway="10.51.0.1")
    ui.add("Apply changes")
    ui.add("Reserve address", {"Address": "10.51.0.77"})
    assert "10.51.0.77" in [row["ip"] for row in sdn.ipams("pve").status.get()]
    remove(ui, "10.51.0.77", "Release")
    sdn.lock.post()
    ui.add(("More SDN actions", "Release lock"))
    for name in ("plain/lab1/10.51.0.0/24", "plain/lab1", "plain"):
        client.sdn.delete(name)
    client.tasks.wait(client.sdn.apply())


def test_ha(ui, api, client):
    ha = api.cluster.ha
    ui.go("datacenter/ha")
    for vmid in (480, 481):
        create_vm(client, vmid, name=f"ha{vmid}")
        expect(ui.page.get_by_role("tree")).to_contain_text(f"ha{vmid}")
        ui.add("Add resource", {"Guest": f"vm:{vmid}", "Requested state": "stopped"})
    ui.edit("ha480", {"Recovery priority": -5, "Restart attempts": 3})
    has(ha.resources("vm:480").get(), priority=-5, max_restart=3, state="stopped")
    first, second = "VM 480 (ha480)", "VM 481 (ha481)"
    ui.add("Add rule", {"Name": "home", "Resources": [first], "Nodes": {"n1": 2, "n2": ""}})
    ui.edit("home", {"Nodes": {"n1": 5}, "Never run on other nodes": True})
    has(ha.rules("home").get(), nodes="n1:5,n2", strict=1)
    apart = {"Type": "resource-affinity", "Resources": [first, second], "Only a preference": True}
    ui.add("Add rule", {"Name": "spread", **apart})
    has(ha.rules("spread").get(), affinity="negative", soft=1)
    ui.edit("spread", {"Only a preference": False, "Disabled": True})
    has(ha.rules("spread").get(), soft=None, disable=1)
    order = {"Type": "start-order", "Resources": [second], "Start after": [first], "Delay (s)": 20}
    ui.add("Add rule", {"Name": "later", **order})
    ui.edit("later", {"Delay (s)": "", "Longest wait (s)": 90})
    has(ha.rules("later").get(), after="vm:480", delay=None, deadline=90)
    for rule in ("home", "spread", "later"):
        remove(ui, rule)
    ui.click("Check capacity")
    expect(ui.dialog).to_contain_text("failure of any 1 node")
    ui.click("Close")
    ui.edit("ha481", {"Target node": "n2"}, action="Relocate")
    until(lambda: client.guests.get(481).node == "nodes/n2", "the relocation")

    chosen = client.ha.status().profile.name
    ui.add("Change profile", {"Profile": "patient"})
    assert [one.name for one in client.ha.profiles() if one.chosen] == ["patient"]
    client.ha.set_profile(chosen)
    ui.add("Disarm HA", {"Arm again after": "600"})
    until(lambda: 0 < client.ha.status().disarm.arms_in_seconds <= 600, "the disarmed state")
    ui.click("Arm HA")
    until(lambda: not client.ha.status().HasField("disarm"), "the armed state")
    for vmid in (480, 481):
        remove(ui, f"ha{vmid}")
        client.tasks.wait(client.guests.delete(vmid))


def test_users_roles_tokens_and_pools(ui, api, admin):
    access = api.access
    ui.go("datacenter/users")
    ui.click("Add user")
    ui.fill({"User name": "eva", "Password": "first password", "Repeat password": "first passwort"})
    ui.dialog.locator("[type=submit]").click()
    ui.expect_error("Repeat password", "differ")
    ui.submit({"Repeat password": "first password", "Email": "eva@example.org"})
    ui.edit("eva@pve", {"First name": "Εύα", "Email": "", "Enabled": True})
    has(access.users("eva@pve").get(), firstname="Εύα", email=None)
    passwords = {"New password": "second password", "Repeat new password": "second password"}
    ui.edit("eva@pve", {"Your current password": admin.password, **passwords}, action="Change password")
    assert access.ticket.post(username="eva@pve", password="second password")["ticket"]

    ui.go("datacenter/tokens")
    ui.add("Add token", {"Name": "ci", "User": "eva@pve"})
    secret = ui.dialog.locator("code").last.inner_text()
    ui.click("Close")
    ui.edit("eva@pve!ci", {"Comment": "Builds", "Separate privileges": False})
    ui.edit("eva@pve!ci", action="Renew secret")
    assert ui.dialog.locator("code").last.inner_text() not in ("", secret)
    ui.click("Close")
    has(access.users("eva@pve").token("ci").get(), comment="Builds", privsep=0)

    ui.go("datacenter/roles")
    ui.add("Add role", {"Name": "Starter", "Privileges": ["VM.Audit"]})
    ui.edit("Starter", {"Privileges": ["VM.PowerMgmt"]})
    assert set(access.roles("Starter").get()) == {"VM.Audit", "VM.PowerMgmt"}
    ui.go("datacenter/pools")
    ui.add("Add pool", {"Name": "bench"})
    ui.edit("bench", {"Comment": "Test bench"})
    ui.go("pool/bench/members")
    ui.add("Add members", {"Storages": ["shared"]})
    pool = api.pools.get(poolid="bench")[0]
    assert (pool["comment"], pool["members"][0]["storage"]) == ("Test bench", "shared")
    ui.go("pool/bench/permissions")
    ui.add("Add permission", {"Role": "Starter", "Grant to": "tokens", "Name": "eva@pve!ci"})
    assert ("/pool/bench", "eva@pve!ci") in [(grant["path"], grant["ugid"]) for grant in access.acl.get()]
    remove(ui, "eva@pve!ci")
    api.pools.put(poolid="bench", storage="shared", delete=1)
    for page, row in (("pools", "bench"), ("roles", "Starter"), ("tokens", "eva@pve!ci"), ("users", "eva@pve")):
        ui.go(f"datacenter/{page}")
        remove(ui, row)


def test_realms(ui, api):
    realms = {
        "people": {"Type": "ldap", "Base DN": "dc=example,dc=org", "Server": "127.0.0.1", "Port": 1},
        "corp": {"Type": "ad", "Domain": "example.org", "Server": "127.0.0.1"},
        "sso": {"Type": "openid", "Issuer URL": "https://127.0.0.1:1/", "Client ID": "kvorum", "Client secret": "s"},
    }
    ui.go("datacenter/realms")
    for name, values in realms.items():
        unchecked = {"Test the connection before saving": False}
        ui.add("Add realm", {"Name": name, **values, **unchecked})
        ui.edit(re.compile(f"^{name}"), {"Comment": "Staff", **unchecked})
        has(api.access.domains(name).get(), type=values["Type"], comment="Staff")
        remove(ui, re.compile(f"^{name}"))


def test_notifications_mappings_and_node_notes(ui, api):
    notifications = api.cluster.notifications
    mail = {"Sender address": "kvorum@example.org", "Recipient addresses": "ops@example.org"}
    targets = {
        "SMTP": {"Server": "127.0.0.1", **mail},
        "Sendmail": mail,
        "Gotify": {"Server URL": "http://127.0.0.1:1", "Token": "secret"},
    }
    ui.go("datacenter/notifications")
    for kind, values in targets.items():
        name = f"to-{kind.lower()}"
        ui.add(("Add target", kind), {"Name": name, **values, "Disabled": True})
        ui.edit(name, {"Comment": "On call"})
        has(notifications.endpoints(kind.lower())(name).get(), comment="On call", disable=1)
    ui.add("Add matcher", {"Name": "urgent", "Targets": ["to-smtp"], "Severities": ["Error"]})
    ui.edit("urgent", {"Targets": ["to-gotify"], "Severities": ["Warning"], "Message types": ["Fencing and recovery"]})
    matcher = notifications.matchers("urgent").get()
    has(matcher, target=["to-smtp", "to-gotify"], **{"match-field": ["exact:type=fencing"]})
    assert ",".join(matcher["match-severity"]) == "error,warning"
    for row in ("urgent", *(f"to-{kind.lower()}" for kind in targets)):
        remove(ui, row)

    ui.go("datacenter/mappings")
    for kind, device in (("PCI", "node=n1,path=0000:01:00.0,id=10de:1b80"), ("USB", "node=n1,id=046d:c52b")):
        ui.add(f"Add {kind} mapping", {"Name": "gadget", "Devices": device})
        ui.edit("gadget", {"Comment": "Front port"})
        has(api.cluster.mapping(kind.lower())("gadget").get(), description="Front port")
        remove(ui, "gadget")

    ui.go("node/n1/notes")
    ui.add("Edit notes", {"Notes": "Rack **4**"})
    expect(ui.main.locator(".markdown strong")).to_have_text("4")
    api.nodes("n1").config.put(delete="description")


STORAGES = {
    "nfs": {"Server": "127.0.0.1", "Export": "/export/vms"},
    "cifs": {"Server": "127.0.0.1", "Share": "vms"},
    "iscsi": {"Portal": "127.0.0.1", "Target": "iqn.2026-01.org.example:vms"},
    "lvm": {"Volume group": "vg0"},
    "lvmthin": {"Volume group": "vg0", "Thin pool": "data"},
    "zfspool": {"Pool or dataset": "tank"},
    "btrfs": {"Path": "/mnt/btrfs"},
    "rbd": {"Monitors": "127.0.0.1"},
    "cephfs": {"Monitors": "127.0.0.1"},
    "pbs": {"Server": "127.0.0.1", "Datastore": "main", "Password": "secret"},
}


def test_every_storage_type(ui, api):
    """They are added disabled, because the lab has none of these servers."""
    labels = {one["type"]: one["label"] for one in api.cluster("storage-types").get()}
    assert labels.keys() == {*STORAGES, "dir", "restic"}
    ui.go("datacenter/storage")
    for kind, values in STORAGES.items():
        ui.add(("Add storage", labels[kind]), {"Name": f"new-{kind}", **values, "Disabled": True})
        ui.edit(f"new-{kind}", {"Nodes": ["n1"]})
        has(api.storage(f"new-{kind}").get(), type=kind, nodes="n1", disable=1)
        remove(ui, f"new-{kind}")


def test_storage_pickers(ui, api):
    """The scans are mocked, because the lab has neither ZFS nor an NFS server."""

    def mock_scan(path, row):
        body = json.dumps({"success": 1, "data": [row]})
        ui.page.route(f"**/nodes/n1/scan/{path}", lambda route: route.fulfill(body=body))

    mock_scan("zfs", {"pool": "tank"})
    mock_scan("nfs?server=127.0.0.1", {"path": "/export/vms", "options": "*"})
    labels = {one["type"]: one["label"] for one in api.cluster("storage-types").get()}
    ui.go("datacenter/storage")
    ui.menu("Add storage", labels["zfspool"])
    expect(ui.dialog.locator("datalist option")).to_have_js_property("value", "tank")
    ui.fill({"Name": "Data Disk", "Pool or dataset": "tank"})
    ui.dialog.locator("[type=submit]").click()
    ui.expect_error("Name", "without spaces")
    ui.click("Cancel")

    ui.menu("Add storage", labels["nfs"])
    ui.fill({"Server": "127.0.0.1"})
    ui.click("List exports")
    ui.click("/export/vms")
    expect(ui.field("Export")).to_have_value("/export/vms")


def test_files_are_downloaded_and_the_console_log_is_shown(ui, client, lab, tmp_path):
    image = tmp_path / "tiny.iso"
    image.write_bytes(bytes(range(256)) * 64)
    ui.go("storage/n1/local/iso")
    ui.add("Upload", {"File": image})
    with ui.page.expect_download() as download:
        ui.row_action("tiny.iso", "Download")
    assert (download.value.suggested_filename, download.value.path().read_bytes()) == ("tiny.iso", image.read_bytes())
    remove(ui, "tiny.iso", "Delete")

    create_vm(client, 482, serial0="socket", start=True)
    until(lambda: client.guests.console_log(482).strip(), "output on the serial port")
    ui.go("guest/482/console-log")
    expect(ui.main.locator("pre")).to_contain_text(re.compile(r"\w"))
    client.tasks.wait(client.guests.stop(482))
    client.tasks.wait(client.guests.delete(482))


def test_a_url_is_checked_and_downloaded(ui, api, lab):
    n1 = lab.node("n1")
    (n1.layout.disk / "var/lib/vz/served.iso").write_bytes(bytes(2048))
    serve = ["timeout", "300", sys.executable, "-m", "http.server", "8099", "-b", n1.address, "-d", "/var/lib/vz"]
    server = n1.run(["sh", "-c", '"$@" >/dev/null 2>&1 & echo $!', "sh", *serve]).stdout.strip()
    until(lambda: ":8099" in n1.run(["ss", "-ltn"]).stdout, "the web server")
    ui.go("storage/n1/local/iso")
    ui.click("Download from URL")
    ui.fill({"URL": f"http://{n1.address}:8099/served.iso"})
    ui.click("Check URL")
    expect(ui.dialog).to_contain_text("2 KiB")
    ui.submit()
    has(api.nodes("n1").storage("local").content.get(content="iso")[-1], volid="local:iso/served.iso", size=2048)
    remove(ui, "served.iso", "Delete")
    n1.run(["kill", server])


def test_members_are_renamed_readdressed_and_removed(root, api, client, lab):
    def members():
        return {row["name"]: row["ip"] for row in api.cluster.status.get() if row["type"] == "node" and row["online"]}

    n3 = lab.node("n3")
    root.go("datacenter/cluster")
    root.main = root.main.get_by_role("region", name="Members")
    for old, new in (("n3", "rack3"), ("rack3", "n3")):
        root.edit(old, {"New name": new}, action="Rename")
        until(lambda new=new: new in members(), "the new name")
    n3.run(["ip", "address", "add", "10.77.0.203/24", "dev", "vmbr0"])
    for address in ("10.77.0.203", n3.address):
        expect(root.row("n3")).to_contain_text("Online")
        root.edit("n3", {"Address": address}, action="Change address")
        until(lambda address=address: members().get("n3") == address, "the new address")
    n3.run(["ip", "address", "del", "10.77.0.203/24", "dev", "vmbr0"])

    expect(root.row("n3")).to_contain_text("Online")
    root.edit("n3", {"Type n3 to confirm": "n3", "Remove it although it is online or owns guests": True}, "Remove")
    assert "n3" not in members()
    root.add("Add node")
    token = root.dialog.locator("code").filter(has_text="kv1.").inner_text()
    n3.run(["kvorum", "cluster", "leave", "--force"])
    n3.run(["kvorum", "cluster", "join", lab.node("n1").address, "-"], stdin=token)
    until(lambda: "n3" in members(), "the join")
