"""Fence, balance and inspect running VMs with the stock `fence_pve`, ProxLB and pvecontrol."""

import json

from api.typed_client import TypedClient, fields
from cluster.guest_lab import beat_after, client_of, micro, until


class ClusterTool(TypedClient):
    def start(self, vmid, storage):
        self.task("POST", "/nodes/n1/qemu", {"vmid": vmid, "start": 1, **micro(storage, name=f"vm{vmid}")})
        until(lambda: self.listed(vmid).get("status") == "running", "the VM in the list")

    def listed(self, vmid):
        return next((row for row in self.get("/cluster/resources", fields("node")) if row.get("vmid") == vmid), {})

    def remove(self, node, vmid):
        self.task("POST", f"/nodes/{node}/qemu/{vmid}/status/stop")
        self.destroy(f"/nodes/{node}/qemu/{vmid}")

    def config_file(self, content):
        """Write a YAML file, of which JSON is a subset."""
        (file := self.directory / f"{self.client}.yaml").write_text(json.dumps(content))
        return file


class Fence(ClusterTool):
    client = "fence_pve"

    def it_switches_a_vm_off_and_on(self):
        self.start(450, "local")
        # The exit code of `status` is 2 for a VM that is off.
        for action, code, status in (("status", 0, "running"), ("off", 0, "stopped"), ("status", 2, "stopped"),
                                     ("on", 0, "running"), ("reboot", 0, "running")):  # fmt: skip
            login, served = self.served.entrance, self.served
            options = {"ip": served.host, "ipport": served.port, "username": login.user, "password": login.password}
            options |= {
                "ssl_insecure": 1,
                "pve_node_auto": 1,
                "plug": 450,
                "action": action,
                "shell_timeout": 30,
                "power_timeout": 60,
            }
            self.run(
                ["/usr/sbin/fence_pve"], "".join(f"{name}={value}\n" for name, value in options.items()), code=code
            )
            assert self.call("GET", "/nodes/n1/qemu/450/status/current")["status"] == status, action
        self.remove("n1", 450)


class ProxLb(ClusterTool):
    client = "ProxLB"

    def it_moves_a_vm_with_a_local_disk_off_the_fuller_node(self):
        self.start(460, "local")
        n1, (user, name, secret) = self.served.lab.node("n1"), self.served.token
        login = {"hosts": [self.served.address], "user": user, "token_id": name, "token_secret": secret}
        settings = {
            "proxmox_api": login | {"ssl_verification": False, "timeout": 30},
            "balancing": {"enable": True, "balance_types": ["vm"]},
            "service": {"daemon": False},
        }
        # Lab nodes all report the host's memory, so n1 gets figures of its own in its private mount of /proc.
        n1.run(["sh", "-c", r"sed -E 's/^(MemFree|MemAvailable):.*/\1: 65536 kB/' /proc/meminfo >/run/meminfo"])
        n1.run(["mount", "--bind", "/run/meminfo", "/proc/meminfo"])
        try:
            until(lambda: self.call("GET", "/nodes/n1/status")["memory"]["free"] < 2**27, "the load on n1")
            output = self.run([self.programs / "python", "-m", "proxlb", "-c", self.config_file(settings)])
        finally:
            n1.run(["umount", "/proc/meminfo"])
        assert self.listed(460)["node"] == "n2" and "CRITICAL" not in output, output[-550:]
        with client_of(n1) as client:
            beat_after(client, 460, 0)
        self.remove("n2", 460)


class PveControl(ClusterTool):
    client = "pvecontrol"

    def it_shows_the_cluster(self):
        assert "healthy" in self.command("status").lower()
        for kind, wanted in (
            ("node", "n2"),
            ("vm", "micro"),
            ("storage", "local"),
            ("task", "qmcreate"),
            ("user", "root@pam"),
        ):
            assert wanted in self.command(kind, "list"), kind
        assert "micro" in self.command("report")

    def it_migrates_a_vm(self):
        self.start(470, "shared")
        self.command("vm", "migrate", "470", "--target", "n2", "--online", "--wait")
        until(lambda: (self.listed(470)["node"], self.listed(470)["status"]) == ("n2", "running"), "the VM on n2")
        self.remove("n2", 470)

    def command(self, *arguments):
        user, name, secret = self.served.token
        cluster = {"name": "lab", "host": self.served.address, "user": user, "token_name": name, "token_value": secret}
        file = self.config_file({"clusters": [cluster]})
        return self.run([self.programs / "pvecontrol", "--config", file, "--cluster", "lab", *arguments])
