"""Build a template from an ISO image and another from a clone, with Debian's Packer."""

import json

from api.typed_client import TypedClient, fields, properties
from cluster.guest_lab import micro

NODE = "/nodes/n1"


class Packer(TypedClient):
    client = "Packer"

    def it_builds_from_an_iso_image(self):
        self.upload(f"{NODE}/storage/local", "iso", "packer.iso", bytes(4096))
        disk = {
            "type": "scsi",
            "disk_size": "1G",
            "storage_pool": "local",
            "storage_pool_type": "directory",
            "format": "raw",
        }
        builder = {"type": "proxmox-iso", "iso_file": "local:iso/packer.iso", "unmount_iso": True, "disks": [disk]}
        # No installer runs that could answer the power button.
        (header := self.directory / "header").write_text(f"Authorization: {self.served.header['Authorization']}")
        stop = f"curl -fsSk -X POST -H @{header} '{self.served.url}{NODE}/qemu/440/status/stop?wait=60'"
        config = self.build(440, builder | {"boot_command": ["a<enter>"]}, {"type": "shell-local", "inline": [stop]})
        assert properties(config["scsi0"])[""] == "local:440/base-440-disk-0.raw" and "packer.iso" not in str(config)
        self.destroy(f"{NODE}/qemu/440")
        self.destroy(f"{NODE}/storage/local/content/local:iso/packer.iso")

    def it_builds_from_a_clone(self):
        self.task("POST", f"{NODE}/qemu", {"vmid": 441, **micro("local", name="packer-source")})
        self.task("POST", f"{NODE}/qemu/441/template")
        assert "base-442" in self.build(442, {"type": "proxmox-clone", "clone_vm": "packer-source"})["scsi0"]
        for vmid in (442, 441):
            self.destroy(f"{NODE}/qemu/{vmid}")

    def build(self, vmid, builder, *provisioners):
        """Run a build and return the config of its template."""
        login = self.served.entrance
        builder |= {"proxmox_url": self.served.url, "insecure_skip_tls_verify": True, "node": "n1", "vm_id": vmid}
        builder |= {"username": login.user, "password": login.password, "communicator": "none", "boot_wait": "1s"}
        builder |= {"memory": 32, "disable_kvm": True, "scsi_controller": "virtio-scsi-pci", "template_name": "packer"}
        builder |= {"network_adapters": [{"model": "virtio", "bridge": "vmbr0"}]}
        (file := self.directory / "packer.json").write_text(
            json.dumps({"builders": [builder], "provisioners": provisioners})
        )
        self.run(["packer", "build", "-color=false", file])
        return self.expect(f"{NODE}/qemu/{vmid}/config", fields("name"), {"template": 1, "name": "packer"})
