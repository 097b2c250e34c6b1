"""Planning the import of a Proxmox VE configuration."""

import pytest

from agent.access.authn import secret_files
from agent.imports.pve import Cluster, paths_to_read, plan_import
from agent.imports.pve_sdn import objects_of
from agent.network.sdn import addresses
from agent.notifications import config as notifications
from kvorum._internal import fabrics
from kvorum.config import SectionConfig, backup, replication

VM = "nodes/n1/qemu-server/100.conf"
COPY = {
    "storage.cfg": b"dir: local\n\tpath /var/lib/vz\n\nlvmthin: local-lvm\n\tthinpool data\n\tvgname pve\n\tnodes pve\n",
    "user.cfg": b"user:root@pam:0:0::::::\nuser:ops@pve:1:0::::::\n",
    "priv/token.cfg": b"ops@pve!ci 1234\n",
    "priv/kvorum-root-ca.key": b"other",
    "ha/resources.cfg": b"vm: 100\n\tstate started\n",
    "nodes/pve/qemu-server/100.conf": b"scsi0: local-lvm:vm-100-disk-0\nmemroy: 1\n\n[old]\nsnaptime: 1\n",
    "nodes/pve/lxc/101.conf": b"rootfs: gone:subvol-101-disk-0\n",
}
EXISTING = {"user.cfg": b"user:root@pam:1:0::::::"}


def plan(existing=EXISTING, node="n1"):
    writes, items = plan_import(COPY, Cluster(existing, ["n1"], {"pve": node}))
    return writes, {item.path: item for item in items}


def test_entries_are_added_and_nothing_is_replaced_or_started():
    writes, _ = plan()
    assert writes["user.cfg"] == b"user:root@pam:1:0::::::\nuser:ops@pve:1:0::::::\n"
    assert writes["ha/resources.cfg"] == b"vm: 100\n\tstate ignored\n"
    assert b"nodes n1" in writes["storage.cfg"] and writes[VM].count(b"meta: ") == 2
    assert secret_files.is_token_secret(secret_files.parse_tokens(writes["priv/token.cfg"])["ops@pve!ci"], "1234")
    assert "priv/kvorum-root-ca.key" not in writes


def test_the_report_says_what_will_not_work():
    _, items = plan()
    assert (items[VM].errors, items[VM].needs) == ([], ["volume local-lvm:vm-100-disk-0"])
    assert "memroy" in items[VM].warnings[0]
    assert "'gone'" in items["nodes/n1/lxc/101.conf"].errors[0]


def test_roles_that_gain_access_to_the_host_are_reported():
    roles = b"role:Terraform:Sys.Modify,VM.Config.Options:\nrole:Viewer:VM.Audit:\nacl:1:/:ops@pve:Administrator:\n"
    _, (item,) = plan_import({"user.cfg": b"user:ops@pve:1:0::::::\n" + roles}, Cluster({}, ["n1"], {}))
    assert [warning.partition(" has Sys.Modify")[0] for warning in item.warnings] == [
        "role Administrator",
        "role Terraform",
    ]


def test_an_existing_pool_gains_the_imported_members():
    copy = {"user.cfg": b"pool:web:Theirs:100,101,107:nfs:\n"}
    writes, (item,) = plan_import(copy, Cluster({"user.cfg": b"pool:web:Ours:105::\npool:db::107::\n"}, ["n1"], {}))
    assert writes == {"user.cfg": b"pool:web:Ours:100,101,105:nfs:\npool:db::107::\n"}
    assert "adding 100, 101, nfs to this cluster's pool web" in item.warnings
    assert plan_import(copy, Cluster(writes, ["n1"], {}))[0] == {}


def test_repeating_an_import_changes_nothing():
    writes, items = plan(plan()[0])
    assert writes == {} and not any(item.conflicts for item in items.values())


@pytest.mark.parametrize(
    ("existing", "node", "conflict"),
    [
        ({"nodes/n1/lxc/100.conf": b""}, "n1", "guest 100 already exists"),
        ({"storage.cfg": b"dir: local\n\tpath /srv\n"}, "n1", "another location"),
        ({}, "n9", "no node 'n9'"),
    ],
)
def test_conflicts_are_found(existing, node, conflict):
    assert any(conflict in text for item in plan(existing, node)[1].values() for text in item.conflicts)


@pytest.mark.parametrize(
    ("kind", "line", "error", "warning"),
    [
        ("qemu-server", "scsi0: san:vm-100-disk-0.qcow2", "", "cannot have new snapshots"),
        ("qemu-server", "scsi0: nas:100/vm-100-disk-0.qcow2\n[old]\nsnaptime: 1", "", "while the VM is stopped"),
        ("qemu-server", "scsi0: nas:100/snap-old-vm-100-disk-0.qcow2", "not a volume", ""),
        ("qemu-server", "[old]\nsnaptime: 1\nscsi0: nas:100/vm-100-disk-0.qed", "invalid volume name", ""),
        ("qemu-server", "scsi0: moved:100/vm-100-disk-0.raw", "rename disks to images", ""),
        ("qemu-server", "bios: ovmf\nefidisk0: san:vm-100-disk-0", "", "2 MB UEFI firmware"),
        ("lxc", "rootfs: san:vm-100-disk-0.qcow2", "cannot use a qcow2 volume", ""),
    ],
)
def test_volume_layouts_are_reported(kind, line, error, warning):
    storages = "lvm: san\n\tvgname san\n\tsnapshot-as-volume-chain 1\n\n"
    storages += (
        "dir: nas\n\tpath /nas\n\tsnapshot-as-volume-chain 1\n\ndir: moved\n\tpath /m\n\tcontent-dirs images=disks\n"
    )
    files = {"storage.cfg": storages.encode(), f"nodes/n1/{kind}/100.conf": f"{line}\n".encode()}
    item = plan_import(files, Cluster({}, ["n1"], {}))[1][-1]
    assert error in " ".join(item.errors) and bool(error) == bool(item.errors)
    assert warning in " ".join(item.warnings)


SETTINGS = {
    "sdn/zones.cfg": b"""simple: nat\n\tdhcp dnsmasq\n\tdnszone example.org\n\tipam pve\n\tnodes pve
\nevpn: wan\n\tcontroller bgp\n\tvrf-vxlan 100\n\nqinq: carrier\n\tbridge vmbr0\n\ttag 5\n\nvxlan: mesh\n\tfabric core\n""",
    "sdn/vnets.cfg": b"vnet: web\n\tzone nat\n\nvnet: far\n\tzone wan\n\ttag 200\n",
    "sdn/subnets.cfg": b"""subnet: nat-10.0.0.0-24\n\tvnet web\n\tgateway 10.0.0.1\n\tsnat 1
\nsubnet: nat-FD00:0::-64\n\tvnet web\n\nsubnet: wan-10.9.0.0-24\n\tvnet far\n""",
    "sdn/pve-ipam-state.json": b"""{"zones": {"nat": {"subnets": {"10.0.0.0/24": {"ips": {
        "10.0.0.1": {"gateway": 1}, "10.0.0.50": {"vmid": "100", "hostname": "www", "mac": "BC:24:11:00:00:01"}}}}}}}""",
    "sdn/fabrics.cfg": b"""ospf_node: core_pve\n\tinterfaces name=nic1,\n\tinterfaces name=nic2\n\tip 10.5.0.1
\nospf_fabric: core\n\tarea 0\n\tip_prefix 10.5.0.0/24\n\nospf_node: core_gone\n\tip 10.5.0.2\n\nbgp_fabric: edge\n""",
    "jobs.cfg": b"vzdump: nightly\n\tschedule 2:00\n\tenabled 1\n\tnode pve\n\tvmid 100\n",
    "vzdump.cron": b"""PATH="/usr/bin"\n\n30 2 * * 1,7 root vzdump 100 101 --quiet 1 --exclude-path '/a b' --exclude-path /c
0 0 1 * * root vzdump --all 1\n""",
    "replication.cfg": b"local: 100-0\n\ttarget pve2\n\tsource pve\n\nlocal: 100-1\n\ttarget gone\n",
    "notifications.cfg": b"""gotify: phone\n\tserver https://push.example.org\n\tdisable true\n\torigin user-created
\nmatcher: rule\n\tmatch-field exact:hostname=pve\n\ttarget phone\n\ttarget mail-to-root\n""",
    "priv/notifications.cfg": b"gotify: phone\n\ttoken secret\n",
    "nodes/pve/host.fw": b"[RULES]\nIN SSH(ACCEPT) -source +sdn/web-all\n",
    "nodes/gone/host.fw": b"[RULES]\nIN DROP\n",
    "nodes/pve/qemu-server/100.conf": b"net0: virtio,bridge=web\nnet1: virtio,bridge=far\n",
}


def plan_settings(existing=None, **changed):
    cluster = Cluster(existing or {}, ["n1", "n2"], {"pve": "n1", "pve2": "n2"})
    writes, items = plan_import(SETTINGS | changed, cluster)
    assert set(writes) - {VM} <= paths_to_read(SETTINGS | changed, cluster.renamed)
    return writes, {item.path: item for item in items}


def test_sdn_is_imported_with_its_addresses_and_the_rest_is_named():
    writes, items = plan_settings()
    assert objects_of(writes) == {
        "nat": {"type": "simple", "dhcp": "dnsmasq", "ipam": "pve", "nodes": "n1"},
        "carrier": {"type": "qinq", "bridge": "vmbr0", "tag": "5"},
        "nat/web": {"type": "vnet", "zone": "nat"},
        "nat/web/10.0.0.0/24": {"type": "subnet", "vnet": "web", "gateway": "10.0.0.1", "snat": "1"},
        "nat/web/fd00::/64": {"type": "subnet", "vnet": "web"},
    }
    assert addresses.parse(writes[addresses.PATH]) == [addresses.Address("web", "10.0.0.50", "bc:24:11:00:00:01", 100)]
    zones = items["sdn/zones.cfg"]
    assert all(word in text for word, text in zip(("EVPN", "fabric"), zones.errors, strict=True))
    assert "without 'dnszone'" in zones.warnings[0]
    assert fabrics.parse(writes[fabrics.PATH])[0] == {
        "fabric:core": {"protocol": "ospf", "area": "0", "ip_prefix": "10.5.0.0/24"},
        "fabric:core/n1": {"protocol": "ospf", "ip": "10.5.0.1", "interfaces": "name=nic1 name=nic2"},
    }
    protocol, node = items[fabrics.PATH].errors
    assert "unsupported protocol 'bgp'" in protocol and "no node 'gone'" in node
    assert fabrics.PATH not in plan_settings(writes)[0]
    assert items[VM].errors == ["net1: vnet far is not imported: EVPN zones are not supported"]


def test_jobs_are_imported_disabled_on_their_new_nodes():
    writes, items = plan_settings()
    nightly, cron = map(backup.parse_job, SectionConfig.load(writes["jobs.cfg"]))
    assert (nightly["node"], nightly["enabled"], cron["enabled"]) == ("n1", "0", "0")
    assert (cron["schedule"], cron.guests(), cron["exclude-path"]) == ("mon,sun 02:30", [100, 101], "/a b\n/c")
    assert items["jobs.cfg"].errors[0].startswith("vzdump.cron:4 is not imported")
    jobs = replication.valid_jobs(SectionConfig.load(writes["replication.cfg"]))
    assert jobs == [replication.Job("100-0", "n2", "n1", is_disabled=True)]
    assert "no node 'gone'" in items["replication.cfg"].warnings[1]


def test_a_realm_sync_job_stays_enabled_only_with_its_own_directory():
    realm = b"ldap: corp\n\tserver1 a.example.org\n\tbase_dn dc=a\n\tuser_attr uid\n"
    job = b"realm-sync: sync\n\trealm corp\n\tschedule daily\n\tremove-vanished entry\n\tscope both\n"
    files = {"domains.cfg": realm, "jobs.cfg": job, "vzdump.cron": b""}
    for existing in ({}, {"domains.cfg": realm}):
        writes, items = plan_settings(existing, **files)
        assert (writes["jobs.cfg"], items["jobs.cfg"].warnings) == (job, [])
    writes, items = plan_settings({"domains.cfg": realm.replace(b"dc=a", b"dc=b")}, **files)
    assert writes["jobs.cfg"] == job + b"\tenabled 0\n" and "imported disabled" in items["jobs.cfg"].warnings[0]
    _, items = plan_settings(**files | {"jobs.cfg": job.replace(b"both", b"all")})
    assert "invalid scope" in items["jobs.cfg"].errors[0]


def test_notification_secrets_go_only_to_the_imported_target():
    writes, items = plan_settings()
    entries = notifications.parse(writes["notifications.cfg"], writes["priv/notifications.cfg"])
    assert (entries["phone"].one("token"), entries["phone"].is_enabled) == ("secret", False)
    assert entries["rule"].one("match-field") == "exact:hostname=n1" and entries["mail-to-root"].kind == "sendmail"
    assert not items["notifications.cfg"].errors
    writes, _ = plan_settings({"notifications.cfg": b"gotify: phone\n\tserver https://other.example.org\n"})
    assert "priv/notifications.cfg" not in writes


def test_host_rules_follow_their_node_and_a_repeated_import_adds_nothing():
    writes, items = plan_settings()
    assert [path for path in writes if path.endswith(".fw")] == ["nodes/n1/host.fw"]
    assert "no node 'gone'" in items["nodes/gone/host.fw"].warnings[0]
    again, more = plan_settings(writes)
    assert again == {} and not any(item.conflicts for item in (*items.values(), *more.values()))


@pytest.mark.parametrize(
    ("existing", "changed", "conflict"),
    [
        ({}, {"firewall/100.fw": b"[OPTIONS]\nenable: 1\n[RULES]\nIN DROP -source +nothing\n"}, "firewall/100.fw:4"),
        ({}, {"firewall/cluster.fw": b"[group web]\nIN Nothing(DROP)\n"}, "firewall/cluster.fw:2"),
        ({}, {"nodes/pve2/host.fw": b"[RULES]\nIN DROP -source +sdn/far-all\n"}, "nodes/n2/host.fw:2"),
        ({}, {"firewall/cluster.fw": b"[IPSET management]\n0.0.0.0/0\n"}, "cluster.fw:2: Proxmox VE ignores"),
        ({}, {"firewall/100.fw": b"[IPSET ipfilter-net0]\n10.0.0.5\n::/0 # all\n"}, "100.fw:3: Proxmox VE ignores"),
        ({}, {"sdn/vnets.cfg": b"vnet web\n"}, "sdn/vnets.cfg:1"),
        ({}, {"sdn/pve-ipam-state.json": b"{"}, "invalid IPAM state"),
        ({"sdn/vnets.cfg": b"vnet: web\n\tzone lan\n\ttag 7\n"}, {}, "another network"),
    ],
)
def test_firewall_errors_and_clashing_vnets_stop_the_import(existing, changed, conflict):
    assert any(conflict in text for item in plan_settings(existing, **changed)[1].values() for text in item.conflicts)


@pytest.mark.parametrize(
    ("path", "text"),
    [
        ("firewall/cluster.fw", b"[OPTIONS]\npolicy_forward: DROP\n"),
        ("firewall/cluster.fw", b"[group lan]\nFORWARD REJECT -dest 10.0.0.0/8\n|FORWARD DROP\nFORWARD ACCEPT\n"),
        ("sdn/firewall/web.fw", b"[OPTIONS]\npolicy_forward: DROP\nenable: 1\n"),
    ],
)
def test_forward_rules_that_had_no_effect_are_reported(path, text):
    def warnings(**more):
        return [one for one in plan_settings(**{path: text}, **more)[1][path].warnings if "had no effect" in one]

    (warning,) = warnings()
    assert warning.startswith(f"{path}:2: ")
    assert not warnings(**{f"nodes/{node}/host.fw": b"[OPTIONS]\nnftables: 1\n" for node in ("pve", "gone")})


def test_a_vm_gets_the_boot_order_of_proxmox_ve_and_a_shared_uuid_is_reported():
    config = b"net0: virtio=BC:24:11:00:00:01\nsmbios1: uuid=0f6f9bd4-9c8b-4b6f-9d0c-2f0f1e2d3c4b\n"
    writes, (item,) = plan_import({VM: config}, Cluster({VM.replace("100", "200"): config}, ["n1"], {}))
    assert b"boot: cdn\n" in writes[VM]
    assert "200.conf has the same UUID" in item.warnings[0]
