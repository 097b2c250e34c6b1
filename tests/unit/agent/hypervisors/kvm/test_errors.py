"""Translation of verbatim libvirt 9.0 and QEMU 7.2 error messages."""

import pytest

from agent.hypervisors.kvm.errors import translate
from kvorum import errors

QEMU = "internal error: process exited while connecting to monitor: 2026-01-01T00:00:00Z qemu-system-x86_64: "
LOCK = (
    QEMU + '-device scsi-hd,bus=scsi0.0: Failed to get "write" lock\nIs another process using the image [/srv/a.raw]?'
)
NO_FILE = "Cannot access storage file '/srv/shared/a.raw': No such file or directory"
MEMORY = QEMU + "cannot set up guest memory 'pc.ram': Cannot allocate memory"


@pytest.mark.parametrize(
    ("code", "message", "kind", "says"),
    [
        (1, LOCK, errors.Locked, "in use by another process"),
        (38, NO_FILE, errors.NotFound, "disk image /srv/shared/a.raw does not exist"),
        (38, "Cannot get interface MTU on 'vmbr7': No such device", errors.NotFound, "bridge vmbr7 does not exist"),
        (9, "migration of disk sda failed: No space left on device", errors.Refused, "target storage of disk sda"),
        (1, MEMORY, errors.Refused, "not enough memory"),
        (9, "CPU doesn't match specification: missing features: cmp_legacy", errors.CommandFailed, "one core per"),
        (1, "internal error: client socket is closed", errors.CommandFailed, "lost the connection to the target node"),
        (
            55,
            "operation failed: domain 'kvorum-100' already exists with uuid 0f6f",
            errors.Refused,
            "name or UUID already exists",
        ),
        (1, "Unable to find an unused port in range 'migration' (60000-60001)", errors.QuotaExceeded, "ports"),
        (1, QEMU + "failed to initialize kvm: Invalid argument", errors.Refused, "KVM does not work"),
        (38, "Failed to connect socket to '/run/libvirt/libvirt-sock'", errors.Unreachable, "is not responding"),
        (
            42,
            "Domain not found: no domain with matching name 'kvorum-100'",
            errors.NotFound,
            "not running on this node",
        ),
        (78, "operation aborted: job 'migration out' canceled by client", errors.Cancelled, "cancelled"),
        (
            68,
            "Timed out during operation: cannot acquire state change lock",
            errors.Locked,
            "another operation is in progress",
        ),
        (81, "Unsafe migration: Migration without shared storage is unsafe", errors.Refused, "Unsafe"),
        (1, QEMU + "Not a migration stream: Cannot read from TLS channel", errors.CommandFailed, "TLS channel"),
        (1, "Certificate does not match the hostname n2", errors.Refused, "certificate verification"),
        (9, "something\n  nobody has seen", errors.CommandFailed, "something nobody has seen"),
    ],
)
def test_error_names_cause(code: int, message: str, kind: type[errors.KvorumError], says: str) -> None:
    error = translate(code, message, subject="guest 100")
    assert type(error) is kind
    assert error.message.startswith("guest 100: ")
    assert says in error.message
    assert error.details["libvirt"] == " ".join(message.split())


def test_braces_in_message_are_literal() -> None:
    assert "{path}" in translate(9, "{path} {0}", subject="guest 100").message
