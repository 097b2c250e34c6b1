"""A mistake in user.cfg is located and does not widen access."""

import pytest

from agent.access import cache
from agent.access.authz.permissions import may
from kvorum.config.user_cfg import User, UserConfig
from kvorum.config.user_cfg_check import acl_problems, check

USERS = "user:ann@pve:1:0::::Büro::\nuser:bob@pve:1:0::::::\n"
ADMINS = USERS + "acl:1:/:ann@pve,bob@pve:Administrator:\n"


def can_start(content, user):
    acl_index = cache.read(dict.fromkeys(cache.FILES, b"") | {"user.cfg": content}).acl_index
    return may(acl_index, user, ["VM.PowerMgmt"], "/vms/100", now=0)


@pytest.mark.parametrize("encoding", ["latin-1", "utf-8-sig"])
def test_other_encodings_are_read_and_preserved(encoding):
    content = ADMINS.encode(encoding)
    assert can_start(content, "ann@pve") and not check(content)
    assert UserConfig.parse(content).with_item(User("cy@pve")).to_bytes().startswith(USERS.encode(encoding))


@pytest.mark.parametrize(
    "lines",
    [
        "alc:1:/vms/100:ann@pve:NoAccess:",
        "acl:/vms/100:ann@pve:NoAccess:",
        "acl:yes:/vms:ann@pve:NoAccess:",
        "acl:1:/vms/1 00:ann@pve:PVEAuditor:",
        "acl:1:/vms/100:annpve:NoAccess:",
        "acl:1:/vms/100:ann@pve:NoAccess!:",
        "acl:1:/vms/100:ann@pve NoAccess:",
        "acl:1:/vms/100:ann@pve:PVEVMUser,NoAcess:",
        "acl:1:/vms/100:ops:NoAccess:\ngroup:ops:ann@pve::",
        "grop:ops:ann@pve::\nacl:1:/vms/100:@ops:NoAccess:",
        "group:ops:annpve::\nacl:1:/vms/100:@ops:NoAccess:",
    ],
)
def test_a_damaged_restriction_still_restricts(lines):
    content = (ADMINS + lines).encode()
    assert not can_start(content, "ann@pve")
    assert can_start(content, "bob@pve")
    assert str(check(content)[0]).startswith("user.cfg:4: ")


def test_an_empty_path_does_not_grant_everything():
    assert not can_start((USERS + "acl:1::ann@pve:Administrator:").encode(), "ann@pve")


def test_the_acl_list_names_a_misspelt_role():
    config = UserConfig.parse("acl:1:/vms:gone@pve:NoAcess:\n")
    assert acl_problems(config) == ["line 1: unknown role 'NoAcess' (did you mean 'NoAccess'?)"]
