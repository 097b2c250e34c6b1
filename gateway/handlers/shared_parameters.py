"""Parameters shared by many operations, and pure conversions between REST and proto names."""

from gateway.schema import Schema, integer, text
from kvorum.ids import VMID_MAX, VMID_MIN
from kvorum.v1 import guest_pb2

NODE = text("Node name", pattern=r"[a-zA-Z0-9](?:[a-zA-Z0-9-]{0,61}[a-zA-Z0-9])?")
VMID = integer("Guest ID", minimum=VMID_MIN, maximum=VMID_MAX)
STORAGE = text("Storage ID", pattern=r"[a-zA-Z][a-zA-Z0-9\-_.]*[a-zA-Z0-9]")
UPID = text("Task ID (UPID)")
DIGEST = text(
    "Digest from an earlier read; the update fails if the config has changed since",
    optional=True,
    pattern="[0-9a-fA-F]{1,64}",
)
# Result schema of operations that start a task.
TASK = text("UPID of the task that performs the operation")
TASK_OR_OK = text("UPID of the task, or OK if there is nothing to do on the node")
OPTIONAL_TASK = text("UPID of the task, or null if the operation has already succeeded", optional=True)
SID = text("HA resource ID: vm:100, ct:101 or a bare guest ID", pattern=r"(?:(?:vm|ct):)?[1-9][0-9]{2,8}")

STATES = {
    guest_pb2.GUEST_STATE_STOPPED: "stopped",
    guest_pb2.GUEST_STATE_RUNNING: "running",
    # A paused VM still has a process. Clients detect the pause from `qmpstatus`.
    guest_pb2.GUEST_STATE_PAUSED: "running",
    guest_pb2.GUEST_STATE_UNKNOWN: "unknown",
    guest_pb2.GUEST_STATE_UNSPECIFIED: "unknown",
}
DIRECTORIES = {"qemu": "qemu-server", "lxc": "lxc"}
KINDS = {"qemu": guest_pb2.GUEST_KIND_VM, "lxc": guest_pb2.GUEST_KIND_CONTAINER}
TYPES = {value: key for key, value in KINDS.items()}

NODE_PATH: dict[str, Schema] = {"node": NODE}
GUEST_PATH: dict[str, Schema] = {"node": NODE, "vmid": VMID}


def name_of(resource: str) -> str:
    """Return the last component of a resource name: `nodes/n1` -> `n1`."""
    return resource.rpartition("/")[2]


def digest_of(version: int) -> str:
    """Format a file version as a 40-digit hex digest, which clients treat as opaque."""
    return f"{version:040x}"


def version_of(digest: str) -> int:
    """Convert a digest to a file version.

    Only an empty digest gives 0 (matches any version); zero and out-of-range digests give a version that never matches.
    """
    most = 2**63 - 1
    return min(int(digest, 16) or most, most) if digest else 0
