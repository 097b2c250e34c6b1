"""Finds raw `lxc.cgroup*` settings that will not do what their author expects. Pure."""

import re
from collections.abc import Collection, Iterator

from kvorum.config.guest import GuestConfig

_ALLOWS_DEV_NULL = re.compile(r"a|c (1|\*):(3|\*) .*")


def cgroup_warnings(config: GuestConfig, v1_controllers: Collection[str]) -> Iterator[str]:
    """Yield a warning for each setting that liblxc ignores on this host, and for rules that deny /dev/null."""
    used, other = ("lxc.cgroup.", "lxc.cgroup2.") if v1_controllers else ("lxc.cgroup2.", "lxc.cgroup.")
    pairs = list(config.pairs())
    for key, value in pairs:
        name = key.removeprefix(other)
        # Many configs have each rule in both forms. `dir` and `relative` are not controllers.
        if name != key and (used + name, value) not in pairs and not name.startswith(("dir", "relative")):
            cause = f"this node uses cgroup {'v1' if v1_controllers else 'v2'}"
            yield f"'{key}: {value}' has no effect, because {cause}; use a key that starts with {used}"
    emptied_by = ""
    for key, value in pairs:
        if key == f"{used}devices.allow" and _ALLOWS_DEV_NULL.fullmatch(value):
            emptied_by = ""
        elif (key, value) in ((f"{used}devices.deny", "a"), ("lxc.cgroup2.devices.allow", "")) and key.startswith(used):
            emptied_by = f"{key}: {value}".strip()
    if emptied_by:
        yield f"'{emptied_by}' also denies /dev/null and the other standard devices; remove it, or allow them after it"
