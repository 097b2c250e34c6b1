"""The `dry-run` parameter, on which the removal dialogs rely: it gives the real refusal and never changes anything."""

import pytest
from proxmoxer import ResourceException
from web_guests import create_vm

from gateway.routes import OPERATIONS
from kvorum._internal.dry_run import METHODS


def removable_objects(lab, api, client, node):
    """Create an object for each method that has a dry run, and return their paths by method."""
    create_vm(client, 860, node=node, scsi0="local:0.01")
    create_vm(client, 861, node=node, scsi0="shared:0.01,format=qcow2", protection="1")
    api.storage.post(storage="dry", type="dir", path="/srv/dry", content="images", **{"trash-days": 1})
    api.storage.post(storage="dry2", type="dir", path="/srv/dry2")
    create_vm(client, 862, node=node, scsi0="dry:0.01")
    client.tasks.wait(client.guests.delete(862))
    client.tasks.wait(api.nodes(node).qemu(861).snapshot.post(snapname="dry"))
    volume = api.nodes(node).storage("local").content.post(vmid=863, filename="vm-863-disk-0.raw", size="1M")
    api.access.domains.post(realm="dry", type="ldap", server1="127.0.0.1", base_dn="dc=example", user_attr="uid")
    api.access.users.post(userid="dry@pve", password="long enough 1")
    created = {
        "DeleteAcmePlugin": ("cluster/acme/plugins", {"id": "dry", "type": "dns", "api": "cf", "data": "Q0ZfVG9rZW49eA=="}),
        "DeleteBackupJob": ("cluster/backup", {"id": "dry-job", "all": 1, "schedule": "2099-01-01", "storage": "shared"}),
        "DeleteFirewallEntry": ("cluster/firewall/aliases", {"name": "dry", "cidr": "192.0.2.1"}),
        "DeleteGroup": ("access/groups", {"groupid": "dry"}),
        "DeleteHaGroup": ("cluster/ha/groups", {"group": "dry", "nodes": node}),
        "DeleteMapping": ("cluster/mapping/dir", {"id": "dry", "map": f"node={node},path=/srv"}),
        "DeleteMetricServer": ("cluster/metrics/server/dry", {"type": "graphite", "server": "::1", "port": 1, "disable": 1}),
        "DeleteNotificationEntry": ("cluster/notifications/matchers", {"name": "dry"}),
        "DeletePool": ("pools", {"poolid": "dry"}),
        "DeleteRealmSyncJob": ("cluster/jobs/realm-sync/dry", {"realm": "dry", "schedule": "2099-01-01", "scope": "users"}),
        "DeleteRole": ("access/roles", {"roleid": "dry", "privs": "VM.Audit"}),
        "DeleteSdnObject": ("cluster/sdn/zones", {"zone": "dry", "type": "simple"}),
        "DeleteToken": ("access/users/dry@pve/token/dry", {}),
    }  # fmt: skip
    for path, parameters in created.values():
        api(path).post(**parameters)
    api.cluster.ha.resources.post(sid="vm:861", state="ignored")
    api.cluster.ha.rules.post(rule="near", type="node-affinity", resources="vm:861", nodes=node)
    # The API would ask for ZFS. The agent would add a missing source a moment later.
    job = f"local: 860-0\n\ttarget n1\n\tdisable 1\n\tsource {node}\n"
    lab.node("n1").run(["sh", "-c", 'printf %s "$0" >> /etc/kvorum/replication.cfg', job])
    (entry,) = (one for one in api.cluster.trash.get() if one["vmid"] == 862)
    return {method: f"{path.removesuffix('/dry')}/dry" for method, (path, _) in created.items()} | {
        "DeleteBackupJob": "cluster/backup/dry-job",
        "DeleteRealm": "access/domains/dry",
        "DeleteUser": "access/users/dry@pve",
        "DeleteReplicationJob": "cluster/replication/860-0",
        "DeleteTrashEntry": f"cluster/trash/{entry['id']}",
        "DeleteVolume": f"nodes/{node}/storage/local/content/{volume}",
        "DeleteStorage": "storage/dry2",
        "RemoveHaRule": "cluster/ha/rules/near",
        "RemoveHaResource": "cluster/ha/resources/vm:861",
        "DeleteSnapshot": f"nodes/{node}/qemu/861/snapshot/dry",
        "DeleteGuest": f"nodes/{node}/qemu/860",
    }


def traces(lab, client):
    """Return the store's files, and each node's tasks and audit records."""
    files = "cd /etc/kvorum; find . -name '.?*' -prune -o -path '*/ha' -prune -o -type f -print0 | sort -z | xargs -0 md5sum"
    found = {"files": lab.node("n1").run(["sh", "-ec", files]).stdout.splitlines()}
    for node in ("n1", "n2"):
        found[f"audit {node}"] = lab.node(node).run(["cat", "/var/lib/kvorum/audit/audit.log"]).stdout
    return found | {"tasks": {one.upid for one in client.tasks.list()}}


def test_a_removal_either_has_a_dry_run_or_rejects_the_parameter(api):
    removals = [one for one in OPERATIONS if one.method == "DELETE"]
    assert {one.rpc.partition("/")[2] for one in removals if "dry-run" in one.parameters} == METHODS
    assert not [one.path for one in removals if one.is_open and "dry-run" not in one.parameters]
    with pytest.raises(ResourceException, match=r"400.*dry-run"):
        api.nodes("n1").network.delete(**{"dry-run": 1})


def test_a_dry_run_changes_nothing_and_predicts_the_result(lab, api, client):
    paths = removable_objects(lab, api, client, "n2")
    assert paths.keys() == METHODS
    before = traces(lab, client)
    assert [api(path).delete(**{"dry-run": 1}) for path in paths.values()] == [None] * len(paths)
    for path, reason in (
        ("nodes/n2/storage/local/content/local:860/vm-860-disk-0.qcow2", "used by guest 860"),
        ("nodes/n2/qemu/861", "is protected"),
        ("storage/shared", "guests have volumes"),
        ("access/users/root@pam", "root@pam"),
    ):
        with pytest.raises(ResourceException, match=reason):
            api(path).delete(**{"dry-run": 1})
    assert traces(lab, client) == before
    api.nodes("n2").qemu(861).config.put(protection=0)
    tasks = {}
    for path in (*paths.values(), "nodes/n2/qemu/861", "storage/dry"):
        if upid := api(path).delete(**{"dry-run": 0}):
            client.tasks.wait(upid)
            tasks[path] = upid
    (record,) = (one for one in api.nodes("n2").audit.get(latest=1) if one["task"] == tasks[paths["DeleteGuest"]])
    assert record["task_status"] == "OK"
