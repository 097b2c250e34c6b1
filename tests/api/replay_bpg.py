"""The requests of the bpg Terraform provider's resources: create, read, update, read and destroy."""

from api.typed_client import TypedClient, fields, properties
from cluster.guest_lab import until

NODE, LOCAL = "/nodes/n1", "/nodes/n1/storage/local"
VM = fields(
    "name description tags boot agent cpu bios keyboard ostype scsihw scsi0 ide2 net0 ciuser cipassword sshkeys ipconfig0",
    "cores sockets cpuunits vcpus shares acpi numa onboot protection tablet template",
    "migrate_downtime",
)
FILE = fields("volid content format parent", "size used vmid")
USER = fields("comment email firstname lastname keys", "enable expire", array="groups")
RULE = fields("pos type action comment dest dport iface log macro proto source sport digest", "enable")
INTERFACE = fields(
    "iface type address cidr cidr6 comments gateway method mtu netmask netmask6 vlan-id vlan-raw-device bridge_ports",
    "active autostart bridge_vlan_aware exists priority",
    array="families",
)
SDN = fields(
    "zone vnet subnet type ipam nodes dhcp alias gateway state",
    "mtu tag snat vlanaware isolate-ports",
    array="dhcp-range",
)


class Bpg(TypedClient):
    client = "Terraform, bpg (replayed)"

    def it_replaces_an_uploaded_file(self):
        for data in (b"first", b"the second"):
            self.upload(LOCAL, "iso", "bpg.iso", data)
            self.expect(f"{LOCAL}/content", FILE, {"size": len(data), "content": "iso"}, volid="local:iso/bpg.iso")
        self.destroy(f"{LOCAL}/content/local:iso/bpg.iso")

    def it_downloads_an_image_once(self):
        n2, storage = self.served.lab.node("n2"), f"{NODE}/storage/bpg"
        self.call("POST", "/storage", {"storage": "bpg", "type": "dir", "path": "/srv/bpg", "content": "import"})
        n2.run(["mkdir", "-p", "/srv/web"])
        n2.run(["qemu-img", "create", "-f", "qcow2", "/srv/web/cloud.qcow2", "8M"])
        n2.run(["busybox", "httpd", "-p", "8400", "-h", "/srv/web"])
        source = {"url": f"http://{n2.address}:8400/cloud.qcow2", "verify-certificates": 1}
        download = source | {"content": "import", "filename": "cloud.qcow2"}
        self.task("POST", f"{storage}/download-url", download)
        size = self.get(f"{NODE}/query-url-metadata", fields("filename mimetype", "size"), source)["size"]
        self.expect(f"{storage}/content", FILE, {"size": size}, volid="bpg:import/cloud.qcow2")
        assert "refusing to override existing file" in self.failure("POST", f"{storage}/download-url", download).status

        self.task("POST", f"{NODE}/qemu", {"vmid": 402, "scsi0": "file=local:0,import-from=bpg:import/cloud.qcow2"})
        assert properties(self.get(f"{NODE}/qemu/402/config", VM)["scsi0"])["size"] == "8M"
        self.destroy(f"{NODE}/qemu/402")
        self.destroy(f"{storage}/content/bpg:import/cloud.qcow2")
        self.destroy("/storage/bpg")

    def it_manages_a_user_with_its_group_role_and_token(self):
        user = "/access/users/bpg@pve"
        self.call("POST", "/access/groups", {"groupid": "bpg", "comment": ""})
        self.call("POST", "/access/roles", {"roleid": "Bpg", "privs": "VM.Audit,VM.Console"})
        blank = {"comment": "", "email": "", "firstname": "", "lastname": "", "keys": "", "enable": 1, "expire": 0}
        self.call("POST", "/access/users", blank | {"userid": "bpg@pve", "password": "correct horse", "groups": "bpg"})
        self.expect(user, USER, {"enable": 1, "expire": 0, "groups": ["bpg"], "keys": None, "email": None})
        grant = {"path": "/vms", "roles": "Bpg", "users": "bpg@pve", "propagate": 0, "delete": 0}
        self.call("PUT", "/access/acl", grant)
        acl = fields("path roleid type ugid", "propagate")
        self.expect(
            "/access/acl", acl, {"path": "/vms", "roleid": "Bpg", "propagate": 0, "type": "user"}, ugid="bpg@pve"
        )
        self.expect("/access/roles/Bpg", {}, {"VM.Audit": 1, "VM.Console": 1})
        assert self.call("POST", f"{user}/token/ci", {"privsep": 0, "comment": "CI"})["full-tokenid"] == "bpg@pve!ci"
        self.expect(
            f"{user}/token/ci", fields("comment", "privsep expire"), {"privsep": 0, "expire": 0, "comment": "CI"}
        )

        self.call("PUT", user, blank | {"email": "a@example.org", "enable": 0, "groups": ""})
        self.expect(user, USER, {"enable": 0, "email": "a@example.org", "groups": []})
        self.call("PUT", "/access/acl", grant | {"delete": 1})
        for path in (f"{user}/token/ci", user, "/access/roles/Bpg", "/access/groups/bpg"):
            self.destroy(path)

    def it_manages_firewall_rules_aliases_sets_and_options(self):
        self.task("POST", f"{NODE}/qemu", {"vmid": 403})
        guest, groups = f"{NODE}/qemu/403/firewall", "/cluster/firewall/groups"
        self.call("POST", f"{guest}/aliases", {"name": "Office", "cidr": "192.0.2.0/24", "comment": ""})
        alias = fields("name cidr comment digest", "ipversion")
        self.expect(f"{guest}/aliases/Office", alias, {"name": "Office", "cidr": "192.0.2.0/24"})
        self.call("POST", f"{guest}/ipset", {"name": "admins", "comment": "VPN"})
        self.call("POST", f"{guest}/ipset/admins", {"cidr": "198.51.100.7", "nomatch": 1})
        self.expect(f"{guest}/ipset/admins", fields("cidr comment", "nomatch"), {"nomatch": 1}, cidr="198.51.100.7")
        self.call("POST", groups, {"group": "bpg", "comment": ""})
        blank = dict.fromkeys(("comment", "dest", "dport", "macro", "proto", "source", "sport"), "")
        rules = [
            {"type": "in", "action": "ACCEPT", "enable": 1, "proto": "tcp", "dport": "22,80:90", "comment": "a, b"},
            {"type": "out", "action": "DROP", "enable": 0, "macro": "HTTPS", "dest": "192.0.2.9", "log": "nolog"},
        ]
        for path in (f"{guest}/rules", f"{groups}/bpg"):
            for rule in reversed(rules):
                self.call("POST", path, blank | rule)
            assert [row["pos"] for row in self.get(path, fields(integer="pos"))] == [0, 1]
            for position, rule in enumerate(rules):
                self.expect(f"{path}/{position}", RULE, dict.fromkeys(blank) | rule | {"pos": str(position)})
            self.call("PUT", f"{path}/0", blank | rules[0] | {"dport": "23", "comment": ""})
            self.call("PUT", f"{path}/0", {"moveto": 2})
            self.expect(f"{path}/1", RULE, rules[0] | {"dport": "23", "comment": None})
            for position in (1, 0):
                self.destroy(f"{path}/{position}", "no rule at position")

        options = {"dhcp": 0, "enable": 1, "ipfilter": 0, "macfilter": 1, "ndp": 0, "radv": 1, "log_level_in": "nolog"}
        options |= {"log_level_out": "info", "policy_in": "DROP", "policy_out": "ACCEPT"}
        cluster = {
            "ebtables": 1,
            "enable": 0,
            "log_ratelimit": "enable=1,burst=9,rate=2/second",
            "policy_forward": "ACCEPT",
        }
        for path, wanted in ((f"{guest}/options", options), ("/cluster/firewall/options", cluster)):
            self.call("PUT", path, wanted)
            self.expect(path, {}, wanted)
        self.call("PUT", "/cluster/firewall/options", {"delete": "ebtables,log_ratelimit"})
        self.call("DELETE", f"{guest}/ipset/admins/198.51.100.7")
        self.destroy(f"{guest}/ipset/admins", "no such IPSet")
        self.destroy(f"{guest}/aliases/Office", "no such alias")
        self.destroy(f"{groups}/bpg", "no such security group")
        self.destroy(f"{NODE}/qemu/403")

    def it_manages_a_bridge(self):
        network = "/nodes/n2/network"
        bridge = {"type": "bridge", "autostart": 1, "cidr": "198.51.100.1/24", "cidr6": "2001:db8:4::1/64"}
        self.call("POST", network, bridge | {"iface": "vmbr40", "comments": "Managed"})
        self.task("PUT", network)
        self.expect(network, INTERFACE, bridge | {"comments": "Managed\n", "mtu": None, "active": 1}, iface="vmbr40")
        self.call("PUT", f"{network}/vmbr40", bridge | {"mtu": 1400, "delete": "comments"})
        self.task("PUT", network)
        self.expect(network, INTERFACE, bridge | {"comments": None, "mtu": "1400"}, iface="vmbr40")
        self.call("DELETE", f"{network}/vmbr40")
        self.task("PUT", network)
        assert "interface does not exist" in self.failure("GET", f"{network}/vmbr40").errors["iface"]

    def it_stages_a_vlan(self):
        """The change is not applied, because a lab's kernel may lack 802.1Q."""
        network = "/nodes/n2/network"
        self.call("POST", network, {"iface": "vlan40", "type": "vlan", "autostart": 1, "vlan-raw-device": "vmbr0"})
        self.expect(network, INTERFACE, {"vlan-id": "40", "vlan-raw-device": "vmbr0", "mtu": None}, iface="vlan40")
        self.call("DELETE", network)

    def it_manages_a_zone_a_vnet_and_a_subnet(self):
        zone, vnet = "/cluster/sdn/zones/bpg", "/cluster/sdn/vnets/bpg0"
        subnet = f"{vnet}/subnets/bpg-203.0.113.0-24"
        self.call(
            "POST",
            "/cluster/sdn/zones",
            {"zone": "bpg", "type": "simple", "nodes": "n2", "mtu": 1400, "ipam": "pve", "dhcp": "dnsmasq"},
        )
        self.call("POST", "/cluster/sdn/vnets", {"vnet": "bpg0", "zone": "bpg", "alias": "Test", "isolate-ports": 0})
        addresses = {"gateway": "203.0.113.1", "dhcp-range": "start-address=203.0.113.10,end-address=203.0.113.20"}
        self.call("POST", f"{vnet}/subnets", {"subnet": "203.0.113.0/24", "type": "subnet", "snat": 0, **addresses})
        self.task("PUT", "/cluster/sdn")
        self.expect(
            f"{zone}?pending=1", SDN, {"type": "simple", "nodes": "n2", "mtu": 1400, "ipam": "pve", "pending": None}
        )
        self.expect(vnet, SDN, {"zone": "bpg", "alias": "Test", "tag": None})
        ranges = [{"start-address": "203.0.113.10", "end-address": "203.0.113.20"}]
        self.expect(subnet, SDN, {"vnet": "bpg0", "gateway": "203.0.113.1", "dhcp-range": ranges})
        until(
            lambda: self.served.lab.node("n2").run(["ip", "link", "show", "bpg0"], is_checked=False).stdout, "the vnet"
        )

        self.call("PUT", zone, {"nodes": "n1,n2", "delete": "mtu,dns,dnszone,reversedns"})
        self.call("PUT", subnet, {"gateway": "203.0.113.2", "delete": "dnszoneprefix,dhcp-range"})
        self.expect(zone, SDN, {"nodes": "n1,n2", "mtu": None})
        self.expect(subnet, SDN, {"gateway": "203.0.113.2", "dhcp-range": None})
        for path in (subnet, vnet, zone):
            self.destroy(path)
        self.task("PUT", "/cluster/sdn")
