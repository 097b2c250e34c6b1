"""A read-only NBD server for the disks in a snapshot that `restic mount` shows: nbdkit with `image_plugin`."""

from collections.abc import Callable, Mapping
from pathlib import Path

from agent.host.pipeline import Stage

_PLUGIN = Path(__file__).with_name("image_plugin.py")


def stage(
    socket: str, owner: int, *, snapshot: str, config: str, sizes: Mapping[str, int], on_line: Callable[[str], bool]
) -> Stage:
    """Return the server, whose exports are named by device. It reports like a worker, in lines for `on_line`."""
    settings = {"socket": socket, "owner": owner, "snapshot": snapshot, "config": config}
    settings |= {f"size-{device}": size for device, size in sizes.items()}
    server = ["nbdkit", "--foreground", "--exit-with-parent", "--readonly", "--threads=4", f"--unix={socket}"]
    argv = [*server, "python", str(_PLUGIN), *(f"{key}={value}" for key, value in settings.items())]
    environment = {"PYTHONPATH": str(_PLUGIN.parents[3]), "PYTHONDONTWRITEBYTECODE": "1"}
    return Stage(argv, env=environment, on_line=on_line)
