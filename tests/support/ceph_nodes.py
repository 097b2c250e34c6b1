"""Prepares lab nodes to run Ceph daemons. See ceph_stand_ins.py."""

import json
from pathlib import Path

DISKS = "/dev/shm/disks"
_SCRIPT = f"""
own=/var/lib/vz/ceph
mkdir -p $own/bin $own/disks $own/data/{{mon,mgr,mds,osd,bootstrap-osd,crash,stand-ins}} {DISKS} /run/systemd/system
install -d -o ceph -g ceph /run/ceph /var/log/ceph $own/data $own/data/*/
cat >$own/bin/stand-ins; chmod +x $own/bin/stand-ins
for name in systemctl lsblk lvs ceph-volume; do ln -sf stand-ins $own/bin/$name; done
truncate --size 6G $own/disks/{{b,c,d}}
mount --bind $own/bin /usr/local/sbin
mount --bind $own/disks {DISKS}
mount --bind $own/data /var/lib/ceph
"""


def equip(node):
    """Give a node the empty disks b, c and d, and its own Ceph directories. Repeat it after a power cut."""
    node.run(["bash", "-ec", _SCRIPT], stdin=Path(__file__).with_name("ceph_stand_ins.py").read_text())


def boot(node):
    """Start a node's Ceph daemons, as systemd would."""
    found = node.path("/var/lib/ceph").glob("*/ceph-*")
    node.run(["systemctl", "start", *(f"ceph-{path.parent.name}@{path.name[5:]}" for path in found)])


def kvorum(node, line, **options):
    return node.run(["kvorum", *line.split()], timeout_s=600, **options)


def result(node, line):
    return json.loads(kvorum(node, f"{line} -o json").stdout)


def refusal(node, line):
    """Return the output of a command that must fail, on one line."""
    done = kvorum(node, line, is_checked=False)
    assert done.returncode, done.stdout
    return " ".join((done.stdout + done.stderr).split())
