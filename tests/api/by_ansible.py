"""Test the stock community.proxmox modules and inventory from the `ansible` package with `playbook.yml`."""

import json
import os
import subprocess
from pathlib import Path
from typing import Any

import requests

from api.api_lab import Served
from api.checks import NOT_BUILT, Check, Outcome

CLIENT = "community.proxmox"
PLAYBOOK = Path(__file__).parent / "playbook.yml"
PLAY_S = 900
LISTING_S = 120


def check(served: Served, programs: Path, directory: Path) -> list[Check]:
    """Requires VM 100 on n1 and container 101 on n2."""
    job = {"id": "ansible", "schedule": "yearly", "vmid": "100", "storage": "shared"}
    requests.post(
        f"{served.url}/cluster/backup", job, headers=served.header, verify=False, timeout=60
    ).raise_for_status()
    return [*play(served, programs, directory), inventory(served, programs, directory)]


def environment(served: Served, programs: Path, directory: Path) -> dict[str, str]:
    user, name, secret = served.token
    return {
        "PATH": f"{programs}:{os.defpath}",
        "HOME": str(directory),
        "LC_ALL": "C.UTF-8",
        "ANSIBLE_STDOUT_CALLBACK": "ansible.posix.json",
        "ANSIBLE_LOCALHOST_WARNING": "false",
        "ANSIBLE_DEPRECATION_WARNINGS": "false",
        "PYTHONWARNINGS": "ignore",
        "PROXMOX_HOST": served.host,
        "PROXMOX_PORT": str(served.port),
        "PROXMOX_URL": f"https://{served.address}",
        "PROXMOX_USER": user,
        "PROXMOX_TOKEN_ID": name,
        "PROXMOX_TOKEN_SECRET": secret,
        "PROXMOX_VALIDATE_CERTS": "false",
        "PROXMOX_API_TIMEOUT": "60",
    }


def play(served: Served, programs: Path, directory: Path) -> list[Check]:
    """Each task of the playbook is a check."""
    command = [str(programs / "ansible-playbook"), "-i", "localhost,", "-c", "local", str(PLAYBOOK)]
    command += ["-e", f"ansible_python_interpreter={programs / 'python'}"]
    done = subprocess.run(
        command,
        env=environment(served, programs, directory),
        capture_output=True,
        text=True,
        timeout=PLAY_S,
        check=False,
    )
    try:
        plays = json.loads(done.stdout[done.stdout.index("{") :])["plays"]
    except ValueError:
        return [Check(CLIENT, "the playbook", Outcome.failed, (done.stderr or done.stdout)[-600:])]
    return [judged(task["task"]["name"], task["hosts"]["localhost"]) for play in plays for task in play["tasks"]]


def judged(name: str, result: dict[str, Any]) -> Check:
    if not result.get("failed"):
        return Check(CLIENT, name, Outcome.passed)
    output = str(result.get("msg", result))
    return Check(
        CLIENT, name, Outcome.absent if "501" in output and NOT_BUILT in output else Outcome.failed, output[:600]
    )


def inventory(served: Served, programs: Path, directory: Path) -> Check:
    """Check the inventory, including guest facts."""
    name = "the inventory lists nodes and guests with their settings"
    settings = directory / "lab.proxmox.yml"
    settings.write_text(
        json.dumps({"plugin": "community.proxmox.proxmox", "validate_certs": False, "want_facts": True})
    )
    command = [str(programs / "ansible-inventory"), "-i", str(settings), "--list"]
    done = subprocess.run(
        command,
        env=environment(served, programs, directory),
        capture_output=True,
        text=True,
        timeout=LISTING_S,
        check=False,
    )
    try:
        found = json.loads(done.stdout)
        guests, hosts = found["_meta"]["hostvars"], set(found["proxmox_all_qemu"]["hosts"])
        assert "micro" in hosts and "box" in found["proxmox_all_lxc"]["hosts"], found
        micro = guests["micro"]
        assert (micro["proxmox_vmid"], micro["proxmox_memory"]) == (100, {"__ansible_unsafe": "16"}), micro
    except (AssertionError, KeyError, ValueError) as error:
        return Check(CLIENT, name, Outcome.failed, f"{error!r:.300} {done.stderr[:600]}")
    return Check(CLIENT, name, Outcome.passed)
