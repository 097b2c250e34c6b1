"""Pure translation of libvirt errors into Kvorum errors with a cause and a remedy.

Most relevant errors arrive as "operation failed" with QEMU's message embedded, so rules match the text before the code.
The test fixtures are messages from libvirt 9.0 and QEMU 7.2.
"""

import re
from collections.abc import Callable
from dataclasses import dataclass

from kvorum import errors

# virErrorNumber values, repeated here to avoid importing libvirt.
NO_DOMAIN = 42
OPERATION_INVALID = 55
OPERATION_TIMEOUT = 68
OPERATION_ABORTED = 78
MIGRATE_UNSAFE = 81
MIGRATE_FINISH_OK = 93

_ErrorFactory = Callable[..., errors.KvorumError]


@dataclass(frozen=True, slots=True)
class _Rule:
    pattern: re.Pattern[str]
    make: _ErrorFactory
    # A format string that can refer to the pattern's named groups.
    message: str
    remedy: str


def _rule(pattern: str, make: _ErrorFactory, message: str, remedy: str) -> _Rule:
    return _Rule(re.compile(pattern, re.DOTALL), make, message, remedy)


_BY_TEXT = (
    _rule(
        r"Failed to get (?:shared )?\"(?:write|consistent read)\" lock|Is another process using the image",
        errors.Locked,
        "a disk image is in use by another process",
        "stop the guest that uses it; it may be running on another node",
    ),
    _rule(
        r"(?:Cannot access storage file|Could not open|Could not access file:?) '(?P<path>[^']+)'.*No such file",
        errors.NotFound,
        "disk image {path} does not exist",
        "check that its storage is mounted on this node, or remove the disk from the config",
    ),
    _rule(
        r"Cannot get interface MTU on '(?P<bridge>[^']+)': No such device",
        errors.NotFound,
        "bridge {bridge} does not exist on this node",
        "create the bridge, or change the NIC's bridge= option",
    ),
    _rule(
        r"(?:Unknown CPU|unknown CPU) (?P<what>model|feature):? '?(?P<name>[\w.-]+)",
        errors.Unsupported,
        "cpu: libvirt on this node does not know the {what} {name}",
        "use one that 'virsh cpu-models x86_64' or /usr/share/libvirt/cpu_map/x86_features.xml lists",
    ),
    _rule(
        r"Cannot allocate memory|cannot set up guest memory",
        errors.Refused,
        "not enough memory on this node",
        "stop or move other guests, or lower 'memory' in the config",
    ),
    # Proxmox VE's wording: clients that wait for a guest agent match these messages.
    _rule(
        r"guest agent is not configured",
        errors.Refused,
        "No QEMU guest agent configured",
        "set 'agent: 1' in the guest's config, then shut the guest down and start it again",
    ),
    _rule(
        r"unable to execute QEMU agent command '[^']*': (?P<why>.+)",
        errors.CommandFailed,
        "{why}",
        "",
    ),
    _rule(
        r"[Gg]uest agent (?:is not|disappeared|timed out)",
        errors.Refused,
        "QEMU guest agent is not running",
        "install and start qemu-guest-agent in the guest",
    ),
    _rule(
        r"migration of disk (?P<disk>\S+) failed: No space left on device",
        errors.Refused,
        "no space is left on the target storage of disk {disk}",
        "free some space on the target node",
    ),
    _rule(
        r"No space left on device",
        errors.Refused,
        "no space is left on a storage of this node",
        "free some space",
    ),
    _rule(
        r"already (?:exists with uuid|active|defined with uuid)",
        errors.Refused,
        "a domain with this guest's name or UUID already exists",
        "stop the guest first; if another guest has the same 'smbios1: uuid', change one of them",
    ),
    _rule(
        r"Unable to find an unused port in range 'migration'",
        errors.QuotaExceeded,
        "all migration ports of the target are in use",
        "wait for other migrations to finish",
    ),
    _rule(
        r"(?:Could not access KVM kernel module|failed to initialize kvm|Failed to set MSR|failed to set MSR)",
        errors.Refused,
        "KVM does not work on this node",
        "set kvm=0 on the VM, or enable virtualization in the firmware",
    ),
    _rule(
        r"Failed to connect socket to '(?P<path>[^']+)'",
        errors.Unreachable,
        "libvirt is not responding at {path}",
        "start libvirtd on this node",
    ),
    # QEMU 10 requests this flag for every multi-core VM on AMD, even if it was off when the state was saved.
    _rule(
        r"missing features: cmp_legacy$",
        errors.CommandFailed,
        "cannot load the state of a multi-core VM on an AMD node that has one core per socket",
        "give the node several cores per socket, or restart the VM with cores=1 and more sockets",
    ),
    # The caller's own connection is still open, so this is libvirt's to the other node.
    _rule(
        r"client socket is closed|Lost connection to destination host",
        errors.CommandFailed,
        "lost the connection to the target node",
        "check that node and the network, then migrate again",
    ),
    _rule(
        r"TLS handshake failed|[Cc]ertificate|TLS channel.*Not a migration stream",
        errors.Refused,
        "TLS certificate verification between the migration source and target failed",
        "check the certificates in /var/lib/kvorum/pki/qemu on both nodes",
    ),
)


def translate(code: int, message: str, *, subject: str) -> errors.KvorumError:
    """Convert a libvirt error to a KvorumError.

    The message is prefixed with `subject` (such as `guest 100`), and libvirt's original text is kept in the details.
    """
    detail = " ".join(message.split())
    details = {"libvirt": detail}
    for rule in _BY_TEXT:
        match = rule.pattern.search(message)
        if match is not None:
            text = rule.message.format(**match.groupdict())
            return rule.make(f"{subject}: {text}", remedy=rule.remedy, details=details)
    match code:
        case 42:
            return errors.NotFound(f"{subject}: not running on this node", details=details)
        case 78:
            return errors.Cancelled(f"{subject}: cancelled", details=details)
        case 68:
            return errors.Locked(
                f"{subject}: another operation is in progress", remedy="wait, then try again", details=details
            )
        case 81:
            return errors.Refused(
                f"{subject}: {detail}", remedy="put its disks on a shared storage with cache=none", details=details
            )
        case 55:
            return errors.Refused(f"{subject}: {detail}", details=details)
    return errors.CommandFailed(
        f"{subject}: {detail}", remedy="see /var/log/libvirt/qemu on this node", details=details
    )
