"""How a lost cluster's guests and settings come back."""

import random

import pytest

from agent.backup.rebuild_plan import Disks, decide, merged


@pytest.mark.parametrize(
    ("disks", "has_backup", "has_target", "action"),
    [
        (Disks(found=["a"]), True, True, "adopt"),
        (Disks(), False, False, "adopt"),
        (Disks(found=["a"], missing_excluded=["b"]), True, False, "adopt"),
        (Disks(found=["a"], missing=["b"]), True, False, "restore"),
        (Disks(missing=["b"]), False, False, "lost"),
        (Disks(error="not mounted"), True, False, "blocked"),
        (Disks(error="not mounted"), True, True, "restore"),
        (None, True, False, "restore"),
    ],
)
def test_surviving_disks_come_before_backups(disks, has_backup, has_target, action):
    assert decide(disks, has_backup=has_backup, has_target=has_target)[0] == action


@pytest.mark.parametrize(
    ("path", "entry"),
    [
        ("storage.cfg", "dir: s{}\n\tpath /{}\n\n"),
        ("user.cfg", "user:u{}@pve:1:{}::::::\n"),
        ("datacenter.cfg", "key{}: {}\n"),
        ("priv/token.cfg", "u@pve!t{} {}\n"),
    ],
)
def test_merging_adds_what_is_absent_and_can_be_repeated(path, entry):
    rng = random.Random(46)
    for _ in range(50):
        own, old = ({key: rng.randrange(2) for key in rng.sample(range(6), rng.randrange(1, 5))} for _ in "ab")
        current, archived = ("".join(entry.format(*pair) for pair in one.items()).encode() for one in (own, old))
        content, differs = merged(path, current, archived)
        expected = "".join(entry.format(*pair) for pair in {**old, **own}.items()).encode()
        assert sorted(content.split()) == sorted(expected.split())
        assert differs == any(own.get(key, value) != value for key, value in old.items())
        assert merged(path, content, archived)[0] == content


def test_a_file_of_unknown_structure_is_kept():
    assert merged("firewall/cluster.fw", b"new", b"old") == (b"new", True)
