#!/usr/bin/python3
"""Stands in for systemctl, lsblk, lvs and ceph-volume on a lab node, which has no systemd or device mapper.

It starts real Ceph daemons, and makes real BlueStore OSDs on files. tests/host/test_ceph.py runs the real programs.
"""

import argparse
import json
import os
import re
import shutil
import subprocess
import sys
import time
from pathlib import Path

DISKS = Path("/dev/shm/disks")
STATE = Path("/var/lib/ceph/stand-ins")
VOLUMES = STATE / "volumes.json"
SMALL = ["--osd-memory-target", "900M", "--osd-mclock-skip-benchmark", "true"]


def run(*command, **options):
    return subprocess.run([*map(str, command)], check=True, stdout=subprocess.PIPE, text=True, **options).stdout.strip()


def pid_of(unit):
    try:
        pid = Path(f"/run/{unit}.pid").read_text()
        return int(pid) if Path(f"/proc/{pid}/cmdline").read_text() else 0
    except OSError:
        return 0


def start(unit):
    program, _, name = unit.partition("@")
    if not pid_of(unit):
        command = [program, "-f", "--id", name, "--setuser", "ceph", "--setgroup", "ceph", *SMALL * ("osd" in program)]
        for drop_in in Path(f"/etc/systemd/system/{program}@.service.d").glob("*"):
            command = ["env", *re.findall("Environment=(.*)", drop_in.read_text()), *command]
        with Path(f"/var/log/ceph/{unit}.out").open("a") as log:
            process = subprocess.Popen(
                command, stdin=subprocess.DEVNULL, stdout=log, stderr=log, start_new_session=True
            )
        Path(f"/run/{unit}.pid").write_text(str(process.pid))


def systemctl(*words):
    verb, *units = (word.removesuffix(".service") for word in words if not word.startswith("-"))
    with (STATE / "systemctl.log").open("a") as log:
        print(*words, file=log)
    for unit in units:
        if verb == "show":
            state = f"ActiveState={'active' if pid_of(unit) else 'inactive'}\n"
            print(pid_of(unit) if "--value" in words else state)
        if not unit.startswith("ceph-"):
            continue
        if (verb in ("stop", "restart") or "--now" in words) and (pid := pid_of(unit)):
            os.kill(pid, 15)
            while pid_of(unit):
                time.sleep(0.1)
        if verb in ("start", "restart"):
            start(unit)


def volumes():
    return json.loads(VOLUMES.read_text()) if VOLUMES.exists() else []


def lsblk(*_words):
    used = {one["devices"].partition("(")[0] for one in volumes()}
    blank = dict.fromkeys(("rota", "model", "serial", "pttype", "parttype", "mountpoint", "label"))
    rows = [
        blank
        | {"name": str(one), "size": one.stat().st_size, "type": "disk", "fstype": "LVM2_member" * (str(one) in used)}
        for one in sorted(DISKS.iterdir())
    ]
    print(json.dumps({"blockdevices": rows}))


def lvs(*_words):
    print(json.dumps({"report": [{"lv": volumes()}]}))


def prepare(given):
    client = ["ceph", "--name", "client.bootstrap-osd", "--keyring", "/var/lib/ceph/bootstrap-osd/ceph.keyring"]
    secrets = {"cephx_secret": run("ceph-authtool", "--gen-print-key")}
    secrets |= {"crush_device_class": given.crush_device_class} if given.crush_device_class else {}
    reused = [given.osd_id] if given.osd_id else []
    number = run(*client, "-i", "-", "osd", "new", given.osd_fsid, *reused, input=json.dumps(secrets))
    # Ceph's own program may print the key.
    print(secrets["cephx_secret"], file=sys.stderr)
    directory = Path(f"/var/lib/ceph/osd/ceph-{number}")
    directory.mkdir()
    tags = f"ceph.cluster_fsid={run('ceph-conf', 'fsid')},ceph.osd_id={number},ceph.osd_fsid={given.osd_fsid}"
    for kind, device in (("block", given.data), ("db", getattr(given, "block.db"))):
        if device:
            name = f"osd-{kind}-{given.osd_fsid}"
            row = {
                "lv_name": name,
                "lv_path": f"/dev/ceph/{name}",
                "lv_size": str(1 << 30),
                "lv_uuid": name,
                "lv_time": "",
            }
            row |= {
                "vg_name": f"ceph-{Path(device).name}",
                "lv_tags": f"{tags},ceph.type={kind}",
                "devices": f"{device}(0)",
            }
            VOLUMES.write_text(json.dumps([*volumes(), row]))
            (directory / f"block.{kind}".removesuffix(".block")).symlink_to(device)
            shutil.chown(device, "ceph")
    while (STATE / "hang").exists():
        (STATE / "hanging").touch()
        time.sleep(0.2)
    (directory / "keyring").write_text(f"[osd.{number}]\nkey = {secrets['cephx_secret']}\n")
    run("chown", "-R", "ceph:", directory)
    run("ceph-osd", "--mkfs", "--id", number, "--osd-uuid", given.osd_fsid, "--setuser", "ceph", "--setgroup", "ceph")


def ceph_volume(_lvm, verb, *words):
    parser = argparse.ArgumentParser()
    for name in ("data", "osd-fsid", "osd-id", "crush-device-class", "block.db", "block.db-size"):
        parser.add_argument(f"--{name}")
    for name in ("bluestore", "destroy"):
        parser.add_argument(f"--{name}", action="store_true")
    parser.add_argument("names", nargs="*")
    given = parser.parse_args(words)
    if verb == "prepare":
        prepare(given)
    elif verb == "activate":
        start(f"ceph-osd@{given.names[0]}")
    elif verb == "zap" and given.destroy:
        VOLUMES.write_text(json.dumps([one for one in volumes() if one["lv_path"] != given.names[0]]))
    elif verb == "zap":
        size = Path(given.names[0]).stat().st_size
        for length in (0, size):
            os.truncate(given.names[0], length)


if __name__ == "__main__":
    globals()[Path(sys.argv[0]).name.replace("-", "_")](*sys.argv[1:])
