"""The requests of the IONOS Cluster API provider and of the Proxmox CSI plugin. Both use go-proxmox, which sends JSON."""

import json
import re

from api.typed_client import TypedClient, fields, properties
from cluster.guest_lab import beats, client_of, micro, until

NODE, LOCAL = "/nodes/n1", "/nodes/n1/storage/local"
CONFIG = fields(
    "digest name description meta vmgenid hotplug agent tags lock boot ostype machine bios smbios1 cpu vga scsihw net0 scsi0",
    "sockets cores cpuunits vcpus balloon template tablet kvm onboot acpi numa",
)
STATUS = fields(
    "name status qmpstatus lock tags", "cpus netin netout disk mem maxmem maxdisk diskread diskwrite uptime", "cpu"
)
RESOURCE = fields(
    "id type node status name content storage plugintype pool tags",
    "vmid maxcpu mem maxmem disk maxdisk shared template uptime",
    "cpu",
)
CONTENT = fields("volid format notes", "size used vmid")


class ClusterApi(TypedClient):
    client = "Cluster API (replayed)"
    is_json = True

    def it_boots_a_machine_from_a_template_and_deletes_it(self):
        vm, iso = f"{NODE}/qemu/421", "local:iso/user-data-421.iso"
        template = micro("local", net0="virtio,firewall=1,bridge=vmbr0", tags="capi")
        del template["boot"]
        self.task("POST", f"{NODE}/qemu", {"vmid": 420, **template})
        self.task("POST", f"{NODE}/qemu/420/template")
        self.get(f"{NODE}/status", fields("kversion pveversion", "idle uptime", "cpu wait", "loadavg"))
        until(lambda: [row for row in self.get("/cluster/resources", RESOURCE) if row.get("template")], "the template")
        self.task(
            "POST", f"{NODE}/qemu/420/clone", {"newid": 421, "full": 1, "format": "raw", "name": "node", "target": "n1"}
        )
        assert "VM 421 already exists" in self.failure("GET", "/cluster/nextid", {"vmid": 421}).errors["vmid"]
        assert re.match(r"virtio=[0-9A-F:]{17},bridge", self.get(f"{vm}/config", CONFIG)["net0"])
        self.task(
            "POST", f"{vm}/config", {"sockets": 1, "cores": 1, "memory": 32, "net0": "virtio,bridge=vmbr0,mtu=1400"}
        )
        self.task("PUT", f"{vm}/resize", {"disk": "scsi0", "size": "1G"})

        # A reconciliation that is interrupted starts again with the upload.
        for _ in range(2):
            self.upload(LOCAL, "iso", "user-data-421.iso", bytes(4096))
        self.task("POST", f"{vm}/config", {"tags": "capi;go-proxmox+cloud-init"})
        boot = self.get(f"{vm}/config", CONFIG)["boot"]
        self.task("POST", f"{vm}/config", {"ide0": f"{iso},media=cdrom", "boot": f"{boot};ide0"})
        wanted = {"boot": "order=scsi0;net0;ide0", "memory": "32", "tags": "capi;go-proxmox+cloud-init"}
        assert re.fullmatch(
            r"virtio=[0-9A-F:]{17},bridge=vmbr0,mtu=1400", self.expect(f"{vm}/config", CONFIG, wanted)["net0"]
        )
        self.task("POST", f"{vm}/status/start")
        assert self.get(f"{vm}/status/current", STATUS)["qmpstatus"] == "running"
        with client_of(self.served.lab.node("n1")) as client:
            until(lambda: beats(client, 421), "the boot from the disk")

        self.task("POST", f"{vm}/config", {"ide0": "none,media=cdrom"})
        self.get(f"{LOCAL}/content/{iso}", CONTENT)
        self.destroy(f"{LOCAL}/content/{iso}")
        self.task("POST", f"{vm}/status/stop")
        self.destroy(vm)
        assert self.call("GET", "/cluster/nextid", {"vmid": 421}) == "421"
        self.destroy(f"{NODE}/qemu/420")


class Csi(TypedClient):
    client = "CSI plugin (replayed)"
    is_json = True

    def it_attaches_changes_grows_and_copies_a_volume_of_a_running_vm(self):
        vm = f"{NODE}/qemu/430"
        self.task("POST", f"{NODE}/qemu", {"vmid": 430, "start": 1, **micro("local")})
        self.get(f"{LOCAL}/status", fields("type content", "enabled active shared avail used total", "used_fraction"))
        new = {"vmid": 9999, "node": "n1", "storage": "local", "filename": "vm-9999-pvc-a.raw", "size": "4096"}
        volid = self.call("POST", f"{LOCAL}/content", new)
        self.expect(f"{LOCAL}/content", CONTENT, {"size": 4 * 2**20, "vmid": 9999}, volid=volid)

        options = {"backup": "0", "iothread": "1", "wwn": f"0x{b'PVC-ID01'.hex()}"}
        for more in ({}, {"iops_rd": "100", "size": "4M"}):
            line = ",".join([volid, *(f"{name}={value}" for name, value in (options | more).items())])
            self.task("POST", f"{vm}/config", {"scsi1": line})
            disk = self.expect(f"{vm}/config?current=1", CONFIG, {})["scsi1"]
            assert properties(disk) == {"": volid, **options, "size": "4M", **more}
        self.task("PUT", f"{vm}/resize", {"disk": "scsi1", "size": "8M"})
        self.expect(f"{LOCAL}/content", CONTENT, {"size": 8 * 2**20}, volid=volid)
        self.task("POST", f"{vm}/status/stop")

        assert self.call("PUT", f"{vm}/unlink", {"idlist": "scsi1", "force": "0"}) is None
        assert "pvc-a" not in str(self.get(f"{vm}/config", CONFIG))
        self.destroy(vm)
        source = f"{LOCAL}/content/{volid.partition(':')[2]}"
        # A copy needs root@pam, which the lab's token is not.
        copy = ["kvorum", "api", "create", source, "target=9999/vm-9999-snapshot-a.raw", "-o", "json"]
        self.wait(json.loads(self.served.lab.node("n1").run(copy).stdout))
        self.expect(f"{LOCAL}/content", CONTENT, {"size": 8 * 2**20}, volid="local:9999/vm-9999-snapshot-a.raw")
        self.destroy(source)
        self.destroy(f"{LOCAL}/content/9999/vm-9999-snapshot-a.raw")

    def it_recognises_a_missing_storage_and_replication_job(self):
        error = self.failure("GET", f"{NODE}/storage/gone/status")
        assert "Parameter verification failed" in error.status and "No such storage" in error.errors["storage"]
        assert "no such job" in self.failure("DELETE", "/cluster/replication/100-7").status
