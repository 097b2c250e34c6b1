"""Submits the forms that start an operation or need a server, and checks their effect.

Every server runs inside a lab node.
"""

import datetime
import hashlib
import json
import re
import shutil
import sys
from contextlib import contextmanager

import pytest
from playwright.sync_api import expect
from web_guests import create_container, create_vm

from agent.pki import certificates
from kvorum.v1.guest_pb2 import GUEST_KIND_CONTAINER

from cluster.guest_lab import until
from support.oci_images import web_server

pytestmark = pytest.mark.soak

TRUST_STORE = "/etc/ssl/certs/ca-certificates.crt"
ACME_PORT = 14000
IMAGE_PORT = 8098


@pytest.fixture
def root(lab, new_ui):
    lab.node("n1").run(["chpasswd"], stdin="root:form test password\n")
    return new_ui().log_in("root@pam", "form test password")


@contextmanager
def serving(node, port, *command):
    pid = node.run(["sh", "-c", '"$@" >/dev/null 2>&1 & echo $!', "sh", *command]).stdout.strip()
    try:
        until(lambda: f":{port} " in node.run(["ss", "-ltn"]).stdout, f"a server on port {port}")
        yield
    finally:
        node.run(["kill", pid])


@pytest.fixture
def acme_directory(lab):
    """Start Pebble on n1, make the node trust it, and return its directory URL."""
    n1, now = lab.node("n1"), datetime.datetime.now(datetime.UTC)
    ca, key = certificates.make_authority("pebble", now=now), certificates.new_key()
    request = certificates.make_request(key, "localhost")
    leaf = certificates.sign_gateway(request, ca, names=["localhost"], addresses=["127.0.0.1"], now=now)
    settings = {
        "listenAddress": f"127.0.0.1:{ACME_PORT}",
        "certificate": "/run/pebble.pem",
        "privateKey": "/run/pebble.key",
        "httpPort": 80,
    }
    n1.path("/run/pebble.pem").write_bytes(leaf)
    n1.path("/run/pebble.key").write_bytes(certificates.key_to_pem(key))
    n1.path("/run/pebble.json").write_text(json.dumps({"pebble": settings}))
    trusted = n1.path(TRUST_STORE).read_bytes()
    n1.path(TRUST_STORE).write_bytes(trusted + ca.certificate)
    with serving(n1, ACME_PORT, "env", "PEBBLE_VA_NOSLEEP=1", "pebble", "-config", "/run/pebble.json"):
        yield f"https://localhost:{ACME_PORT}/dir"
    n1.path(TRUST_STORE).write_bytes(trusted)


def test_vnet_firewall(ui, api, client):
    sdn = api.cluster.sdn
    sdn.zones.post(zone="fenced", type="simple")
    sdn.vnets.post(vnet="dmz", zone="fenced")
    client.tasks.wait(client.sdn.apply())
    firewall = sdn.vnets("dmz").firewall
    ui.go("datacenter/sdn")
    ui.row_action(re.compile("^dmz"), "Show firewall")
    ui.add("Add rule", {"Source": "10.52.0.0/24", "Service": "SSH"})
    ui.edit("SSH", {"Action": "DROP"})
    (rule,) = firewall.rules.get()
    assert [rule[key] for key in ("type", "action", "macro", "source")] == ["forward", "DROP", "SSH", "10.52.0.0/24"]
    ui.add("Edit options", {"Forward policy": "DROP"})
    assert firewall.options.get()["policy_forward"] == "DROP"
    ui.edit("SSH", action="Remove")
    assert firewall.rules.get() == []
    for name in ("fenced/dmz", "fenced"):
        client.sdn.delete(name)
    client.tasks.wait(client.sdn.apply())


def test_a_cluster_link_is_edited(root, api, lab):
    def link(number):
        (row,) = [row for row in api.cluster.config.links.get() if (row["link"], row["node"]) == (number, "n1")]
        return row["address"], row["priority"]

    n1 = lab.node("n1")
    first = {node.name: f"10.79.0.{node.layout.number}" for node in lab.nodes}
    addresses = [*first.items(), ("n1", "10.79.0.201")]
    for name, address in addresses:
        lab.node(name).run(["ip", "address", "add", f"{address}/24", "dev", "vmbr0"])
    root.go("datacenter/cluster")
    root.main = root.main.get_by_role("region", name="Links")
    for priority in (20, 0):
        root.edit(n1.address, {"Priority": priority})
        assert link(0) == (n1.address, priority)
    root.add("Add link", {f"Address of {name}": address for name, address in first.items()})
    root.edit("10.79.0.1", {"Address of n1": "10.79.0.201", "Priority": 5})
    assert link(1) == ("10.79.0.201", 5)
    root.edit("10.79.0.201", action="Remove link")
    expect(root.row("10.79.0.201")).to_have_count(0)
    for name, address in reversed(addresses):
        lab.node(name).run(["ip", "address", "del", f"{address}/24", "dev", "vmbr0"])


def test_an_acme_certificate_is_ordered_and_revoked(root, api, acme_directory):
    def custom():
        return [row for row in api.nodes("n1").certificates.info.get() if row["filename"] == "pveproxy-ssl.pem"]

    root.go("node/n1/certificates")
    root.add("Register account", {"ACME directory URL": acme_directory})
    root.submit({"Name": "trial", "Email": "ops@example.org", "I accept the terms of service": True})
    assert api.cluster.acme.account.get() == [{"name": "trial"}]
    root.add("Edit domains", {"Domains": ["localhost"], "Account": "trial"})
    assert set(api.nodes("n1").config.get()["acme"].split(",")) == {"account=trial", "domains=localhost"}

    root.add("Order certificate")
    (ordered,) = custom()
    assert "Pebble" in ordered["issuer"] and ordered["san"] == ["localhost"]
    expect(root.row("pveproxy-ssl.pem")).to_be_visible()
    root.add("Revoke certificate")
    assert custom() == []

    api.nodes("n1").config.put(delete="acme")
    root.edit("trial", action="Deactivate")
    assert api.cluster.acme.account.get() == []


def test_a_dns_plugin_is_added_and_chosen(root, api, client):
    plugin, data = api.cluster.acme.plugins("office"), "RFC2136_NAMESERVER=127.0.0.1\nRFC2136_TSIG_KEY=schlüssel"
    client.store.write("priv/acme/default", b"{}", parents=True)
    root.go("node/n1/certificates")
    root.add("Add DNS plugin", {"Name": "office", "Provider": "rfc2136", "Credentials": data})
    root.edit("rfc2136", {"Validation delay (s)": 5})
    assert [plugin.get()[key] for key in ("data", "validation-delay")] == [data, 5]
    root.add("Edit domains", {"Domains": ["*.example.test"], "Plugin": "office"})
    settings = client.acme.settings("n1")
    assert (list(settings.names), settings.plugin) == (["*.example.test"], "office")
    client.acme.set_names([], node="n1")
    client.store.delete("priv/acme/default")
    root.edit("rfc2136", action="Remove")
    assert [row["plugin"] for row in api.cluster.acme.plugins.get()] == ["standalone"]


def test_all_guests_are_started(ui, api, client):
    def running():
        guests = api.nodes("n1").lxc.get() + api.nodes("n1").qemu.get()
        return {int(row["vmid"]) for row in guests if row["status"] == "running"}

    before = running()
    create_container(client, 490, onboot="1")
    create_container(client, 491)
    ui.go("node/n1/notes")
    ui.add(("Actions", "Start all guests"))
    until(lambda: 490 in running(), "the guest that starts at boot")
    assert api.nodes("n1").lxc(491).status.current.get()["status"] == "stopped"
    ui.add(("Actions", "Start all guests"), {"Also start all other guests": True})
    until(lambda: 491 in running(), "the other guest")
    # The lab is shared, so this also started the guests that other tests left.
    for vmid in running() - before:
        client.tasks.wait(client.guests.stop(vmid))
    for vmid in (490, 491):
        client.tasks.wait(client.guests.delete(vmid))


def test_a_backup_is_test_restored(ui, client):
    create_container(client, 492)
    ui.go("guest/492/backups")
    ui.add("Back up now", {"Notes": "rehearsal"})
    ui.edit("rehearsal", {"Test command": "test -x /bin/sh"}, action="Test restore")
    (result,) = [one for one in client.backups.coverage() if one.vmid == 492]
    assert result.restored_time and not result.test_error
    ui.edit("rehearsal", action="Delete")
    client.tasks.wait(client.guests.delete(492))


def test_an_oci_image_is_pulled_and_a_container_updated_and_rolled_back(ui, lab, client, tmp_path):
    n1, address = lab.node("n1"), f"127.0.0.1:{IMAGE_PORT}"
    settings = {"version": "0.1", "storage": {"inmemory": {}}, "http": {"addr": address}}
    n1.path("/run/registry.yml").write_text(json.dumps(settings))
    with serving(n1, IMAGE_PORT, "docker-registry", "serve", "/run/registry.yml"):
        ui.go("storage/n1/local/vztmpl")
        for tag in ("v1", "v2"):
            shutil.copy(web_server(tmp_path, tag), n1.path("/run/image.tar"))
            ends = "oci-archive:/run/image.tar", f"docker://{address}/web:{tag}"
            n1.run(["skopeo", "copy", "--dest-tls-verify=false", *ends])
            ui.click("Pull OCI image")
            ui.fill({"Image": f"{address}/web:{tag}", "Advanced": True, "Verify the registry's certificate": False})
            ui.submit()
            expect(ui.row(f"web_{tag}.tar")).to_be_visible()
    template = "local:vztmpl/web_v1.tar"
    client.tasks.wait(client.guests.create(473, GUEST_KIND_CONTAINER, {"rootfs": "shared:0"}, template=template))
    ui.go("guest/473/summary")
    steps = {"v2": {"New image": "local:vztmpl/web_v2.tar"}, "v1": {"Return to the previous image": True}}
    for tag, values in steps.items():
        ui.add(("More", "Update OCI image"), values)
        assert f"archive=web_{tag}.tar" in client.guests.get(473).config["image"]
    ui.go("guest/473/options")
    expect(ui.row("archive=web_v1.tar")).to_be_visible()
    expect(ui.row("rootfs:%20")).to_have_count(0)
    client.tasks.wait(client.guests.delete(473))
    ui.go("storage/n1/local/vztmpl")
    for tag in steps:
        ui.edit(f"web_{tag}.tar", action="Delete")


def test_a_directory_is_mapped_and_shared_with_a_vm(ui, api, client):
    create_vm(client, 474)
    ui.go("datacenter/mappings")
    ui.add("Add directory mapping", {"Name": "media", "Directories": "node=n1,path=/srv"})
    entries = ["node=n1,path=/srv/shared", "node=n2,path=/srv/shared"]
    ui.edit("media", {"Directories": "\n".join(entries)})
    assert api.cluster.mapping.dir("media").get()["map"] == entries
    ui.go("guest/474/hardware")
    ui.add(("Add", "Shared directory"), {"Directory mapping": "media"})
    ui.edit("virtiofs0", {"Cache": "never", "Extended attributes": True})
    assert client.guests.get(474).config["virtiofs0"] == "media,cache=never,expose-xattr=1"
    client.tasks.wait(client.guests.delete(474))
    ui.go("datacenter/mappings")
    ui.edit("media", action="Remove")
    assert api.cluster.mapping.dir.get() == []


def test_the_image_catalog_is_updated_and_an_image_downloaded(ui, lab):
    n1 = lab.node("n1")
    template = (lab.shared / "template/cache/busybox.tar.gz").read_bytes()
    served = n1.path("/run/mirror")
    served.mkdir()
    (served / "tiny.tar.gz").write_bytes(template)
    checksum = hashlib.sha512(template).hexdigest()
    (served / "index").write_text(f"Type: lxc\nLocation: tiny.tar.gz\nsha512sum: {checksum}\nDescription: Tiny\n")
    # This file replaces the default sources, which are public servers.
    sources = "/etc/kvorum/image-sources.cfg"
    n1.run(["tee", sources], stdin=f"aplinfo: mirror\n\turl http://{n1.address}:{IMAGE_PORT}/index\n")
    server = [sys.executable, "-m", "http.server", str(IMAGE_PORT), "-b", n1.address, "-d", "/run/mirror"]
    with serving(n1, IMAGE_PORT, *server):
        ui.go("storage/n1/local/vztmpl")
        ui.click("Browse catalog")
        ui.add("Update list")
        ui.click("Download", ui.dialog.locator("tbody tr").filter(has_text="tiny.tar.gz"))
        ui.submit()
    assert n1.path("/var/lib/vz/template/cache/tiny.tar.gz").read_bytes() == template
    ui.click("Close")
    ui.edit("tiny.tar.gz", action="Delete")
    n1.run(["rm", sources])


def test_another_option_does_not_replace_one_that_is_set(ui, api, client):
    create_vm(client, 493, citype="nocloud")
    ui.go("guest/493/options")
    ui.click("Set another option")
    ui.fill({"Option": "memory", "Value": 64})
    ui.dialog.locator("[type=submit]").click()
    ui.expect_error("Option", "already set")
    ui.submit({"Option": "localtime", "Value": 1})
    config = api.nodes("n1").qemu(493).config.get()
    assert (str(config["memory"]), str(config["localtime"])) == ("32", "1")
    expect(ui.row(re.compile("nocloud", re.IGNORECASE))).to_be_visible()
    client.tasks.wait(client.guests.delete(493))


def test_the_cluster_configuration_is_restored(root, api, client):
    api.pools.post(poolid="saved")
    client.backups.create_job("saved", {"schedule": "yearly", "all": "1"})
    client.tasks.wait(client.backups.create({"cluster-config": "1", "storage": "local", "notes-template": "settings"}))
    api.pools("saved").delete()
    client.backups.delete_job("saved")
    create_vm(client, 494)
    root.go("storage/n1/local/backups")
    root.row_action("settings", "Restore")
    root.fill({"What to restore": "0"})
    expect(root.dialog).to_contain_text("only to a cluster without guests")
    for resource in api.cluster.ha.resources.get():
        api.cluster.ha.resources(resource["sid"]).delete()
    # Other tests leave guests in the shared lab. Linked clones have higher IDs than their templates.
    for guest in sorted(api.cluster.resources.get(type="vm"), key=lambda guest: -guest["vmid"]):
        api(f"nodes/{guest['node']}/{guest['id']}/config").put(protection=0)
        client.tasks.wait(client.guests.stop(guest["vmid"]))
        client.tasks.wait(client.guests.delete(guest["vmid"], purge=True))
    expect(root.dialog.locator("[type=submit]")).to_be_enabled()
    root.submit()
    assert "saved" in {pool["poolid"] for pool in api.pools.get()} and not client.backups.jobs()
    root.edit("settings", {"What to restore": "1"}, action="Restore")
    assert [job.id for job in client.backups.jobs()] == ["saved"]
    root.edit("settings", action="Delete")
    api.pools("saved").delete()
    client.backups.delete_job("saved")
