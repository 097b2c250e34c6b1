"""Raw cgroup settings that a start warns about."""

import pytest

from agent.hypervisors.lxc.raw_keys import cgroup_warnings
from kvorum.config.guest import GuestConfig

OLD_TUN = "lxc.cgroup.devices.allow: c 10:200 rwm\n"
TUN = "lxc.cgroup2.devices.allow: c 10:200 rwm\n"
DENY_ALL = "lxc.cgroup2.devices.deny: a\n"


@pytest.mark.parametrize(
    ("text", "v1", "expected"),
    [
        (TUN, (), ""),
        (OLD_TUN, (), "uses cgroup v2; use a key that starts with lxc.cgroup2."),
        (OLD_TUN + TUN, (), ""),
        (OLD_TUN, ("devices",), ""),
        (TUN, ("devices",), "uses cgroup v1"),
        ("lxc.cgroup.relative: 1\n", (), ""),
        (DENY_ALL + TUN, (), "also denies /dev/null"),
        ("lxc.cgroup2.devices.allow:\n" + TUN, (), "also denies /dev/null"),
        (DENY_ALL + "lxc.cgroup2.devices.allow: c 1:3 rwm\n", (), ""),
    ],
)
def test_ignored_and_harmful_settings_are_named(text, v1, expected):
    found = list(cgroup_warnings(GuestConfig.parse(text), v1))
    assert [expected in warning for warning in found] == ([True] if expected else [])
