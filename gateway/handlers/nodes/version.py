"""`/version`: reports the compatible Proxmox VE release, because clients select features by its major number."""

from gateway.call import Call
from gateway.operation import Operation
from gateway.schema import Value, record, text
from kvorum import __version__

RELEASE = "9.2"
# Clients read the release after the first slash.
MANAGER = f"pve-manager/{RELEASE}.0/kvorum-{__version__}"


async def version(_call: Call) -> Value:
    return {"release": RELEASE, "version": f"{RELEASE}.0", "repoid": f"kvorum-{__version__}"}


OPERATIONS = (
    Operation(
        method="GET",
        path="/version",
        summary="Get the API and Kvorum versions",
        handler=version,
        result=record(
            {
                "release": text("Compatible Proxmox VE release, as MAJOR.MINOR"),
                "version": text(),
                "repoid": text("Kvorum version"),
            }
        ),
        is_local=True,
    ),
)
