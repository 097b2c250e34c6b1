"""The requests of Telmate's Terraform provider. Its library panics on an unexpected type, and matches whole messages."""

from api.typed_client import TypedClient, fields, properties
from cluster.guest_lab import micro

NODE = "/nodes/n1"
VM = fields(
    "name description tags boot agent cpu bios hotplug machine ostype scsihw smbios1 vga scsi0 ide2 net0 serial0 startup",
    number="cores sockets cpuunits vcpus numa kvm onboot protection tablet ciupgrade",
)


class Telmate(TypedClient):
    client = "Terraform, Telmate (replayed)"

    def it_clones_a_vm_and_waits_for_its_agent(self):
        vm = f"{NODE}/qemu/411"
        self.upload(f"{NODE}/storage/local", "iso", "telmate.iso", bytes(4096))
        self.task("POST", f"{NODE}/qemu", {"vmid": 410, **micro("local")})
        self.task("POST", f"{NODE}/qemu/410/template")
        self.task("POST", f"{NODE}/qemu/410/clone", {"newid": 411, "target": "n1", "name": "telmate", "full": 1})
        volume = properties(self.get(f"{vm}/config", VM)["scsi0"])[""]
        same = {"agent": "1", "bios": "seabios", "cores": 1, "sockets": 1, "numa": 0, "hotplug": "network,disk,usb"}
        same |= {
            "boot": "order=scsi0",
            "protection": 0,
            "tablet": 1,
            "onboot": 0,
            "description": "Managed",
            "cpu": "qemu64",
        }
        devices = {
            "scsi0": f"{volume},replicate=0",
            "ide2": "local:iso/telmate.iso,media=cdrom",
            "net0": "virtio,bridge=vmbr0",
        }
        self.call("PUT", f"{vm}/config", same | devices | {"tags": "a,b", "delete": "shares,vcpus,startup"})
        sized = {
            "scsi0": f"{volume},replicate=0,size=1M",
            "ide2": "local:iso/telmate.iso,size=4K,media=cdrom",
            "tags": "a;b",
        }
        assert self.expect(f"{vm}/config", VM, same | sized)["net0"].startswith("virtio=")

        interfaces = f"{vm}/agent/network-get-interfaces"
        assert self.failure("GET", interfaces).message.startswith("VM 411 is not running")
        self.task("POST", f"{vm}/status/start")
        assert self.failure("GET", interfaces).message.startswith("QEMU guest agent is not running")
        self.call("PUT", f"{vm}/config", {"tags": "", "memory": 32})
        self.expect(f"{vm}/pending", fields("key"), {"value": "16", "pending": "32"}, key="memory")
        self.expect(f"{vm}/config", VM, same | sized | {"tags": None})
        self.stop_and_destroy(vm)
        self.destroy(f"{NODE}/qemu/410")
        self.destroy(f"{NODE}/storage/local/content/local:iso/telmate.iso")

    def it_recognises_missing_objects(self):
        self.call("POST", "/access/users", {"userid": "telmate@pve"})
        for method, path, start in (
            ("GET", "/access/users/gone@pve", "no such user "),
            ("GET", "/access/users/telmate@pve/token/gone", "no such token "),
            ("DELETE", "/access/users/telmate@pve/token/gone", "no such token "),
            ("GET", "/access/groups/gone", "group 'gone' does not exist"),
            ("DELETE", "/access/groups/gone", "delete group failed: group 'gone' does not exist"),
            ("GET", "/cluster/ha/rules/gone", "no such ha rule "),
            ("GET", "/cluster/ha/resources/100", "no such resource"),
            ("DELETE", "/cluster/ha/resources/100", "cannot delete service"),
        ):
            assert (error := self.failure(method, path)).message.startswith(start), error
        self.destroy("/access/users/telmate@pve")

    def stop_and_destroy(self, guest):
        assert self.failure("DELETE", guest).message.endswith(" is running")
        self.task("POST", f"{guest}/status/stop", {"overrule-shutdown": 1})
        self.destroy(guest)
        assert self.failure("GET", f"{guest}/config").message.endswith(" does not exist")
