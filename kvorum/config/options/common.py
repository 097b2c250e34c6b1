"""Options and sub-options that several tables share."""

from kvorum.config.limits import check_notes
from kvorum.config.vlans import parse_ranges

from . import formats
from .model import DISK, GENERAL, IGNORED, Option

DNS_NAME = r"[A-Za-z0-9](?:[A-Za-z0-9.-]{0,253}[A-Za-z0-9])?"
DNS_HINT = "letters, digits, hyphens and dots"
MAC = r"[0-9a-fA-F][02468aceACE](:[0-9a-fA-F]{2}){5}"
MAC_HINT = "a unicast address such as BC:24:11:00:00:01"
MIB_HINT = "MiB, such as 2048"
MAX_MEMORY_MIB = 16 * 1024 * 1024

# fmt: off
NIC = (
    Option("bridge", "string", "Bridge to connect to.", pattern=r"[A-Za-z0-9_.:-]{1,15}", hint="a name such as vmbr0",
           refers_to="bridge"),
    Option("firewall", "boolean", "Filter the interface's traffic.", default="0"),
    Option("link_down", "boolean", "Disconnect the interface.", default="0"),
    Option("mtu", "integer", "MTU in the guest. The default and the maximum is the bridge's.", minimum=0, maximum=65535),
    Option("tag", "integer", "VLAN ID.", minimum=1, maximum=4094),
    Option("trunks", "string", "Tagged VLAN IDs, separated by semicolons.", check=parse_ranges),
)
VOLUME = (
    Option("size", "string", "Size of the volume. Change it by resizing the disk.", pattern=formats.SIZE,
           hint="a size such as 4G", tolerant=True),
    Option("format", "string", "Format of the volume.", choices=("raw", "qcow2", "vmdk", "subvol")),
    Option("import-from", "string", "Volume to copy into a new disk."),
    Option("backup", "boolean", "Include the volume in backups."),
    Option("replicate", "boolean", "Include the volume in replication.", default="1"),
    Option("ro", "boolean", "Attach read-only.", default="0"),
    Option("shared", "boolean", "Other guests may write to this raw volume too, or the host path is the same on every node.",
           default="0"),
)
BWLIMIT = Option("bwlimit", "properties", "Bandwidth limits for copying guest data, in KiB/s.", label="Bandwidth limits",
                 default_key="default", properties=tuple(
    Option(name, "integer", f"KiB/s for {operations}; 0 is unlimited.", label=name.title(), minimum=0, maximum=2**40)
    for name, operations in (("default", "operations without their own limit"), ("clone", "clones"),
                             ("migration", "migrations"), ("move", "disk moves"), ("restore", "restores"))
))
NOTES = Option("description", "string", "Notes, stored as the file's comment lines.", label="Notes", multiline=True,
               check=check_notes)
LOCATION = Option("location", "properties", "Geographic position.", support=IGNORED, properties=(
    Option("name", "string", "Name of the place."),
    Option("latitude", "number", "Degrees north.", minimum=-90, maximum=90),
    Option("longitude", "number", "Degrees east.", minimum=-180, maximum=180),
))
COMMON = (
    Option("description", "string", "Notes, stored as comment lines.", privilege=GENERAL, change="immediate", check=check_notes,
           multiline=True),
    Option("tags", "string", "Tags, separated by semicolons.", check=formats.tags, privilege=GENERAL, change="immediate"),
    Option("onboot", "boolean", "Start when the node boots.", default="0", privilege=GENERAL, change="immediate"),
    Option("startup", "properties", "Start and shutdown order.", privilege=GENERAL, change="immediate",
           default_key="order", properties=(
        Option("order", "integer", "Lower numbers start first and stop last.", minimum=0),
        Option("up", "integer", "Seconds to wait before starting the next guest.", minimum=0),
        Option("down", "integer", "Shutdown timeout in seconds.", minimum=0),
    )),
    Option("protection", "boolean", "Refuse to remove the guest or its disks.", default="0", privilege=GENERAL,
           change="immediate"),
    Option("template", "boolean", "The guest can be cloned but not started.", default="0", privilege=GENERAL,
           change="immediate"),
    Option("hookscript", "string", "Executable snippet that runs before and after each start and stop.",
           pattern=r"[^:/]+:snippets/[^/]+", hint="STORAGE:snippets/NAME", change="immediate", refers_to="volume"),
    Option("autosnapshot", "properties", "Take snapshots on a schedule.", privilege="VM.Snapshot", change="immediate",
           properties=(
        *(Option(period, "integer", f"Number of {period} snapshots to keep.", default="0", minimum=0, maximum=100)
          for period in ("hourly", "daily", "weekly", "monthly")),
        Option("vmstate", "boolean", "Include the RAM of a running VM.", default="0"),
    )),
    Option("unused", "string", "A detached volume. Deleting the entry erases it.", count=256, privilege=DISK,
           change="immediate", refers_to="volume"),
    *(Option(name, "string", "", internal=True) for name in ("lock", "digest", "parent", "snaptime", "snapstate", "migration")),
)
# fmt: on
