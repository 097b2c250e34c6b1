"""The fields of notifications that matchers can test, with their values where those are fixed."""

from collections.abc import Mapping

FIELDS: Mapping[str, tuple[str, ...]] = {
    "type": (
        "task",
        "node",
        "fencing",
        "store",
        "update",
        "test",
        "health",
        "package-updates",
        "replication",
        "vzdump",
    ),
    "hostname": (),
    "task-type": (),
    "guest": (),
    "job-id": (),
    "phase": ("begin", "end"),
    "kind": (),
    "problem": (),
}
