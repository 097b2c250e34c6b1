"""Selection of the files to import from a copy of Proxmox VE's /etc/pve."""

import os
import re
from pathlib import Path

from kvorum.errors import InvalidInput

TOTAL_MAX_BYTES = 2 << 20
_IMPORTED = re.compile(
    r"(storage|status|user|domains|datacenter|ha/(resources|groups|rules)|mapping/(pci|usb|dir)|priv/(token|tfa))\.cfg"
    r"|(jobs|replication|(priv/)?notifications|sdn/(zones|vnets|subnets|fabrics))\.cfg|vzdump\.cron"
    r"|sdn/pve-ipam-state\.json|priv/ipam\.db|nodes/[\w-]+/host\.fw|sdn/firewall/\w+\.fw"
    r"|nodes/[\w-]+/(qemu-server|lxc)/[1-9][0-9]{2,8}\.conf|firewall/(cluster|[0-9]+)\.fw"
    r"|priv/(storage|ceph|realm|metricserver)/\w[\w.-]*\.(pw|enc|keyring|secret|master\.pem)",
    re.ASCII,
)
# Keys, certificates and run-time state of the old cluster, which are not reported.
_IRRELEVANT = re.compile(
    r"(^|/)\.|\.(pem|key|pub|srl|old)$|(_status|known_hosts|authorized_keys|crm_commands|corosync\.conf)$"
    r"|^(sdn/mac-cache\.json|priv/macs\.db|priv/jobs/[^/]*)$"
)


def is_importable(path: str) -> bool:
    return _IMPORTED.fullmatch(path) is not None


def read_directory(directory: Path) -> dict[str, bytes]:
    """Return the files by relative path. Those that cannot be imported are empty, so that they are only reported."""
    if not (directory / "nodes").is_dir():
        raise InvalidInput(f"{directory} has no 'nodes' directory", field="DIR", remedy="pass a copy of /etc/pve")
    files: dict[str, bytes] = {}
    left = TOTAL_MAX_BYTES

    def fail(error: OSError) -> None:
        raise error

    try:
        for parent, _, names in os.walk(directory, onerror=fail):
            for path in (Path(parent, name) for name in names):
                relative = path.relative_to(directory).as_posix()
                # Proxmox VE leaves a file empty when its last entry is removed.
                if path.suffix != ".conf" and path.is_file() and not path.stat().st_size:
                    continue
                if is_importable(relative):
                    if (left := left - path.stat().st_size) < 0:
                        raise InvalidInput(
                            f"the configuration is larger than {TOTAL_MAX_BYTES >> 20} MiB",
                            field="DIR",
                            remedy="import it in parts",
                        )
                    files[relative] = path.read_bytes()
                elif relative.isprintable() and not _IRRELEVANT.search(relative):
                    files[relative] = b""
    except OSError as error:
        raise InvalidInput(f"cannot read {error.filename}: {error.strerror}", field="DIR") from error
    return files
