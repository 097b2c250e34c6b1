"""OpenTofu with both providers, and Packer with its plugin, run inside a one-node lab.

The environment names the programs, which are not in any distribution. See `make test-terraform`.
"""

import json
import os
import secrets
import shutil
import subprocess
import time
from pathlib import Path

import pytest

from lab import admin_user
from lab.cluster import Lab
from lab.images import container, micro

from cluster.guest_lab import until

HERE = Path(__file__).parent
KEY = "ssh-ed25519 AAAAC3NzaC1lZDI1NTE5AAAAIAABAgMEBQYHCAkKCwwNDg8QERITFBUWFxgZGhscHR4f me@example.org"
PROGRAMS = {
    "TOFU": "OpenTofu",
    "BPG_PROVIDER": "bpg's terraform-provider-proxmox",
    "TELMATE_PROVIDER": "Telmate's terraform-provider-proxmox",
    "PACKER": "Packer 1.11 or later",
    "PACKER_PLUGIN": "packer-plugin-proxmox",
}

pytestmark = pytest.mark.timeout(900)


def program(variable):
    if not (path := shutil.which(os.environ.get(variable, ""))):
        pytest.fail(f"set {variable} to the program file of {PROGRAMS[variable]}", pytrace=False)
    return str(Path(path).absolute())


class Site:
    """A node with a web server for images, and a template named `source`."""

    def __init__(self, node, entrance):
        self.node = node
        self.web = f"http://{node.address}:8400"
        url = f"https://{node.address}:8006"
        token, _, secret = entrance.token.rpartition("=")
        self.environment = {
            "CHECKPOINT_DISABLE": "1",
            "PROXMOX_VE_ENDPOINT": url,
            "PROXMOX_VE_API_TOKEN": entrance.token,
            "PROXMOX_VE_INSECURE": "true",
            "PM_API_URL": f"{url}/api2/json",
            "PM_API_TOKEN_ID": token,
            "PM_API_TOKEN_SECRET": secret,
            "PROXMOX_URL": f"{url}/api2/json",
            "PROXMOX_USERNAME": token,
            "PROXMOX_TOKEN": secret,
        }

    def furnish(self):
        (web := self.node.path("/var/lib/vz/web")).mkdir()
        subprocess.run(
            ["qemu-img", "convert", "-O", "qcow2", micro.build(), web / "cloud.qcow2"], check=True, timeout=60
        )
        shutil.copy(container.build(), web / "example.tar.gz")
        self.node.run(["busybox", "httpd", "-p", f"{self.node.address}:8400", "-h", "/var/lib/vz/web"])
        self.pve("pvesm set local --content images,rootdir,vztmpl,iso,import")
        self.pve(
            "qm create 300 --name source --memory 32 --serial0 socket --scsi0 local:0,import-from=/var/lib/vz/web/cloud.qcow2"
        )
        self.pve("qm template 300")

    def pve(self, line):
        return self.node.run(["kvorum", "api", "pve", "--", *line.split()]).stdout

    def guests(self):
        rows = json.loads(self.pve("pvesh get /cluster/resources --type vm"))
        return {row["vmid"] for row in rows}

    def run(self, directory, command, **environment):
        environment |= self.environment | {"HOME": str(directory)}
        command = ["env", "-C", str(directory), *command]
        done = self.node.run(command, environment=environment, timeout_s=600, is_checked=False)
        assert done.returncode == 0, done.stdout[-4000:] + done.stderr[-4000:]

    def tofu(self, directory, source, provider):
        """Return a function that runs OpenTofu in `directory`, with a provider that needs no registry."""
        (plugins := directory / "plugins").mkdir()
        (plugins / "terraform-provider-proxmox").symlink_to(provider)
        (config := directory / "tofurc").write_text(
            f'provider_installation {{\n  dev_overrides {{\n    "{source}" = "{plugins}"\n  }}\n}}\n'
        )

        def run(line, **variables):
            values = {f"TF_VAR_{name}": value for name, value in {"node": self.node.name, **variables}.items()}
            self.run(directory, [program("TOFU"), *line.split(), "-no-color"], TF_CLI_CONFIG_FILE=str(config), **values)

        return run

    def has_booted(self, vmid):
        time.sleep(1)
        return "COUNT" in self.node.run(["kvorum", "vm", "log", str(vmid)]).stdout


@pytest.fixture(scope="module")
def site():
    if not any(map(os.environ.get, PROGRAMS)):
        pytest.fail(f"name the programs to test in {', '.join(PROGRAMS)}", pytrace=False)
    with Lab(f"tofu{secrets.token_hex(2)}") as lab:
        lab.up(1)
        lab.start_gateways()
        made = Site(lab.node("n1"), admin_user.make(lab.node("n1")))
        made.furnish()
        yield made


def test_the_example_applies_and_then_shows_no_change(site, tmp_path):
    shutil.copy(HERE.parents[1] / "examples/opentofu/main.tf", tmp_path)
    tofu = site.tofu(tmp_path, "bpg/proxmox", program("BPG_PROVIDER"))
    variables = {"image_url": f"{site.web}/cloud.qcow2", "template_url": f"{site.web}/example.tar.gz"}
    variables |= {"ssh_key": KEY, "network": "10.77.0.0/24"}
    tofu("apply -auto-approve", **variables)
    for vmid in (201, 202, 203):
        until(lambda vmid=vmid: site.has_booted(vmid), f"the boot of VM {vmid}", max_wait_s=240)
        assert f"10.77.0.{vmid}" in site.pve(f"qm cloudinit dump {vmid} network")
    assert KEY in site.pve("qm cloudinit dump 201 user")
    assert site.pve("pct exec 210 hostname") == "cache\n"
    tofu("plan -detailed-exitcode", **variables)
    tofu("destroy -auto-approve", **variables)
    assert not site.guests() & {9000, 201, 202, 203, 210}


def test_telmates_provider_creates_changes_and_destroys(site, tmp_path):
    shutil.copy(HERE / "telmate.tf", tmp_path)
    tofu = site.tofu(tmp_path, "telmate/proxmox", program("TELMATE_PROVIDER"))
    for memory in ("256", "320"):
        tofu("apply -auto-approve", memory=memory)
        assert f"memory: {memory}\n" in site.pve("qm config 301 --current")
        assert f"memory: {memory}\n" in site.pve("pct config 302")
        assert site.pve("qm status 301") == site.pve("pct status 302") == "status: running\n"
        tofu("plan -detailed-exitcode", memory=memory)
    tofu("destroy -auto-approve")
    assert not site.guests() & {301, 302} and "telmate" not in site.pve("pvesh get /pools")


def test_packer_builds_from_an_iso_image_and_from_a_clone(site, tmp_path):
    packer = program("PACKER")
    (tmp_path / "empty.iso").write_bytes(bytes(4096))
    site.run(
        tmp_path, [packer, "plugins", "install", "--path", program("PACKER_PLUGIN"), "github.com/hashicorp/proxmox"]
    )
    variables = [f"-var=node={site.node.name}", f"-var=iso={tmp_path / 'empty.iso'}"]
    site.run(tmp_path, [packer, "build", "-color=false", *variables, str(HERE / "templates.pkr.hcl")])
    for vmid, name in ((401, "from-iso"), (402, "from-clone")):
        config = site.pve(f"qm config {vmid}")
        assert f"name: {name}\n" in config and f"base-{vmid}-disk-0" in config and ".iso" not in config
