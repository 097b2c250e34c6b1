"""Stock Proxmox VE API clients against the lab's gateways.
Collected by `test_client_scenarios` to reuse its `lab` fixture: micro VM 100 on n1 and container 101 on n2.
"""

import json
import socket
import ssl

import pyotp
import pytest
import requests
from prometheus_client.parser import text_string_to_metric_families
from proxmoxer import ProxmoxAPI, ResourceException

from kvorum.node import GATEWAY_PORT
from lab import admin_user, relay
from lab.cluster import Lab

from cluster.guest_lab import SHARED_TEMPLATE, micro, until
from cluster.rest_client import Rest


@pytest.fixture(scope="module")
def rest(lab: Lab) -> Rest:
    """Use n2's gateway, while most requests concern n1."""
    lab.start_gateways()
    return Rest(relay.publish(lab.node("n2").layout, GATEWAY_PORT).address, admin_user.make(lab.node("n1")))


@pytest.mark.parametrize("with_token", [True, False])
def test_proxmoxer_creates_starts_updates_and_deletes_guest(rest: Rest, with_token: bool) -> None:
    """With a token and with a ticket, through a node that does not own the guest."""
    api = rest.by_token() if with_token else rest.by_password()
    assert api.version.get()["version"].startswith("9.")
    vmid = int(api.cluster.nextid.get())
    node = api.nodes("n1")
    rest.done(api, node.qemu.post(vmid=vmid, **{**micro("local"), "name": "shop"}))
    guest = node.qemu(vmid)
    config = guest.config.get()
    assert (config["name"], config["memory"]) == ("shop", "16")
    assert guest.config.put(digest=config["digest"], memory=20, tags="a;b", onboot=True) is None
    with pytest.raises(ResourceException, match="checksum mismatch"):
        guest.config.put(digest=config["digest"], memory=24)
    rest.done(api, guest.config.post(delete="tags", cores=1))
    changed = guest.config.get()
    assert (changed["memory"], changed["onboot"], changed["cores"], "tags" in changed) == ("20", 1, 1, False)
    upid = rest.done(api, guest.status.start.post())
    assert guest.status.current.get()["status"] == "running"
    assert node.tasks(upid).log.get()[-1]["t"] == "TASK OK"
    assert upid in [task["upid"] for task in api.cluster.tasks.get()]
    with pytest.raises(ResourceException, match=f"unable to destroy VM {vmid} - VM is running$"):
        guest.delete()
    rest.done(api, guest.status.stop.post())
    rest.done(api, guest.delete())
    with pytest.raises(ResourceException, match=f"nodes/n1/qemu-server/{vmid}.conf' does not exist"):
        guest.config.get()


def told(api: ProxmoxAPI, what: str) -> bool:
    """True once a freshly started node has published its status."""
    return any(row["id"] == what and "maxmem" in row for row in api.cluster.resources.get())


def test_lists_show_cluster_resources(rest: Rest) -> None:
    api = rest.by_token()
    cluster, *nodes = api.cluster.status.get()
    assert (cluster["type"], cluster["quorate"], cluster["nodes"]) == ("cluster", 1, 2)
    assert [(node["name"], node["online"], node["local"]) for node in nodes] == [("n1", 1, 0), ("n2", 1, 1)]
    found = {row["id"]: row for row in api.cluster.resources.get()}
    assert {"node/n1", "node/n2", "qemu/100", "lxc/101", "storage/n1/local", "storage/n2/shared"} <= found.keys()
    assert found["lxc/101"]["node"] == "n2"
    until(lambda: told(api, "node/n1"), "n1's first word of its load")
    assert api.nodes("n1").status.get()["memory"]["total"] > 0
    volumes = api.nodes("n1").storage("shared").content.get(content="vztmpl")
    assert SHARED_TEMPLATE in [volume["volid"] for volume in volumes]
    for empty in ("firewall/rules", "sdn/zones", "ha/groups", "replication"):
        assert api.cluster(empty).get() == []
    with pytest.raises(ResourceException, match=r"501 .*not implemented"):
        api.nodes("n1").ceph.releases.get()


# A separate test checks the certificate.
@pytest.mark.filterwarnings("ignore::urllib3.exceptions.InsecureRequestWarning")
def test_forged_token_is_rejected(rest: Rest) -> None:
    forged = {"Authorization": f"PVEAPIToken={rest.entrance.token}x"}
    answer = requests.get(f"https://{rest.address}/api2/json/nodes", headers=forged, verify=False, timeout=20)
    assert (answer.status_code, answer.json()["data"]) == (401, None)


def test_gateway_runs_unprivileged_with_own_certificate(lab: Lab, rest: Rest) -> None:
    node = lab.node("n2")
    pid = node.unit("gateway")["pid"]
    status = node.run(["cat", f"/proc/{pid}/status"]).stdout
    lines = dict(line.split(":\t", 1) for line in status.splitlines() if ":\t" in line)
    assert "0" not in lines["Uid"].split() and int(lines["CapEff"], 16) == 0 and lines["NoNewPrivs"] == "1"
    port = int(rest.address.rpartition(":")[2])
    context = ssl.create_default_context(cafile=str(node.path("/etc/kvorum/kvorum-root-ca.pem")))
    with socket.create_connection(("127.0.0.1", port)) as raw, context.wrap_socket(raw, server_hostname="n2") as line:
        assert line.version() == "TLSv1.3"


def test_api_command_works_on_node_without_http(lab: Lab) -> None:
    done = lab.node("n1").run(["kvorum", "api", "get", "/nodes/n1/qemu/100/config"])
    assert json.loads(done.stdout)["name"] == "micro"
    refused = lab.node("n1").run(["kvorum", "api", "get", "/nodes/n1/qemu/99/config"], is_checked=False)
    assert refused.returncode == 1 and "vmid" in refused.stderr


@pytest.mark.filterwarnings("ignore::urllib3.exceptions.InsecureRequestWarning")
def test_start_supports_wait_events_graphs_and_metrics(rest: Rest, lab: Lab) -> None:
    """Goes through n2 to a dedicated guest on n1, because other tests count their guests' starts."""
    api, headers = rest.by_token(), {"Authorization": f"Bearer {rest.entrance.token}"}
    url, vmid = f"https://{rest.address}", int(api.cluster.nextid.get())
    rest.done(api, api.nodes("n1").qemu.post(vmid=vmid, **micro("local")))
    with requests.get(
        f"{url}/events?types=guest,task", headers=headers, verify=False, timeout=60, stream=True
    ) as stream:
        lines = stream.iter_lines(chunk_size=1, decode_unicode=True)
        assert next(line for line in lines if line.startswith("event")) == "event: started"
        start = f"{url}/api2/json/nodes/n1/qemu/{vmid}/status/start?wait=60"
        done = requests.post(start, headers={**headers, "X-Request-Id": "night-1"}, verify=False, timeout=90).json()
        assert done["task"] == {"status": "stopped", "exitstatus": "OK"}
        events = (json.loads(line.removeprefix("data: ")) for line in lines if line.startswith('data: {"type'))
        heard: list[str] = []
        while "state running" not in heard or "ended ok" not in heard:
            event = next(events)
            if event["details"].get("type", "qmstart") == "qmstart":  # the create event may arrive late
                heard.append(f"{event['action']} {event['details'].get('state', '')}".strip())
        assert heard.index("started") < heard.index("ended ok")
    assert '"night-1"' in lab.node("n1").run(["kvorum", "task", "show", "-o", "json", done["data"]]).stdout
    graph = api.nodes("n1").qemu(vmid).rrddata
    # Samples are taken every ten seconds.
    until(lambda: any(row.get("maxcpu") == 1 for row in graph.get(timeframe="hour")), "the guest's first sample")
    assert len(graph.get(timeframe="hour")) == 60
    assert any(row.get("memtotal", 0) > 0 for row in api.nodes("n1").rrddata.get(timeframe="day", cf="MAX"))
    scraped = requests.get(f"{url}/metrics", headers=headers, verify=False, timeout=30)
    samples = {one.name: one.value for family in text_string_to_metric_families(scraped.text) for one in family.samples}
    assert samples["kvorum_store_quorate"] == 1 and samples["kvorum_node_memory_size_bytes"] > 0
    rest.done(api, api.nodes("n1").qemu(vmid).status.stop.post())
    rest.done(api, api.nodes("n1").qemu(vmid).delete())


def test_two_factor_session_is_listed_and_revoked_on_other_node(lab: Lab, rest: Rest) -> None:
    api, carol, password = rest.by_password(), "carol@pve", "correct horse"
    api.access.users.post(userid=carol, password=password)
    totp = pyotp.TOTP(pyotp.random_base32())
    api.access.tfa(carol).post(
        type="totp",
        totp=totp.provisioning_uri("carol"),
        value=totp.now(),
        description="phone",
        password=rest.entrance.password,
    )
    assert [one["type"] for one in api.access.tfa(carol).get()] == ["totp"]
    hers = rest.by_password(carol, password, otp=totp.now())
    assert [node["node"] for node in hers.nodes.get()] == ["n1", "n2"]

    def seen() -> str:
        """Nodes exchange sessions every few seconds."""
        reported = json.loads(lab.node("n1").run(["kvorum", "session", "list", carol, "-o", "json"]).stdout)
        return str(reported[0]["id"]) if reported else ""

    until(lambda: bool(seen()), "her session on n1")
    lab.node("n1").run(["kvorum", "session", "end", seen()])
    until(lambda: is_refused(hers), "the end of her session on n2")
    api.access.users(carol).delete()


def is_refused(api: ProxmoxAPI) -> bool:
    try:
        api.nodes.get()
    except ResourceException as error:
        return error.status_code == 401
    return False
