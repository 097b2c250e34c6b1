"""User, ACL and pool edits: results, validation and permission explanations."""

import pytest

from agent.access import user_edits
from agent.access.authz.explain import explain
from agent.access.authz.filters import acl, groups, pools, users
from agent.access.authz.permissions import build_acl_index
from agent.access.authz.policy import need_of, require
from agent.access.authz.requirements import Principal
from agent.access.caller import Caller, CallerKind
from agent.access.user_edits import PoolMemberChange, TokenSpec, UserSpec
from kvorum.config.user_cfg import UserConfig
from kvorum.errors import AlreadyExists, InvalidInput, KvorumError, NotFound, PermissionDenied, Refused
from kvorum.v1 import access_pb2 as pb

REALMS = ("pam", "pve")
START = UserConfig.parse(
    """\
# people
user:alice@pve:1:0:Alice::::x:
user:bob@pve:1:0::::::
token:alice@pve!ci:0:1::
group:ops:alice@pve,bob@pve:on call:
group:dev:::
role:Starter:VM.PowerMgmt:
pool:shop::100:local:
pool:shop/web::200::
acl:1:/vms:@ops,alice@pve,alice@pve!ci:PVEVMUser:
acl:0:/:bob@pve:Starter:
"""
)


def test_new_user_joins_given_groups() -> None:
    spec = UserSpec(first_name=" Carol ", comment="likes: tea", groups=("dev",), is_enabled=False)
    after = user_edits.create_user("carol@pam", spec, REALMS)(START)
    user = after.users["carol@pam"]
    assert (user.first_name, user.comment, user.is_enabled) == ("Carol", "likes: tea", False)
    assert after.groups["dev"].members == ("carol@pam",)
    assert UserConfig.parse(after.render()) == after
    assert after.render().startswith("# people\n")


def test_omitted_fields_are_kept() -> None:
    after = user_edits.update_user("alice@pve", UserSpec(email="a@example.org"))(START)
    assert after.users["alice@pve"].first_name == "Alice"
    assert after.users["alice@pve"].keys == "x"
    assert after.groups == START.groups
    moved = user_edits.update_user("alice@pve", UserSpec(groups=("dev",)))(START)
    assert (moved.groups["ops"].members, moved.groups["dev"].members) == (("bob@pve",), ("alice@pve",))
    joined = user_edits.update_user("alice@pve", UserSpec(groups=("dev",), is_added=True))(START)
    assert joined.groups["ops"].members == ("alice@pve", "bob@pve")
    assert user_edits.update_user("alice@pve", UserSpec())(START) == START


def test_deleting_user_removes_all_references() -> None:
    after = user_edits.delete_user("alice@pve")(START)
    assert "alice@pve" not in after.render()
    assert {one.subject for one in after.grants} == {"@ops", "bob@pve"}


def test_deleting_group_removes_its_grants() -> None:
    after = user_edits.delete_group("ops")(START)
    assert {one.subject for one in after.grants} == {"alice@pve", "alice@pve!ci", "bob@pve"}


def test_revoke_undoes_grant() -> None:
    after = user_edits.grant("/vms/100/", ["@dev", "bob@pve"], ["NoAccess"], is_propagated=False)(START)
    assert len(after.grants) == len(START.grants) + 2
    assert user_edits.revoke("/vms/100", ["@dev", "bob@pve"], ["NoAccess"])(after).grants == START.grants
    assert user_edits.revoke("/vms", ["@dev"], ["PVEAdmin"])(START) == START


def test_a_guest_is_in_one_pool_at_most() -> None:
    with pytest.raises(Refused, match="already belongs to pool 'shop/web'"):
        user_edits.update_pool("shop", members=PoolMemberChange((200,)))(START)
    after = user_edits.update_pool("shop", members=PoolMemberChange((200,), is_moved=True))(START)
    assert after.pools["shop"].guests == {100, 200}
    assert after.pools["shop/web"].guests == frozenset()
    emptied = user_edits.update_pool("shop", members=PoolMemberChange((100, 200), ("local",), is_removed=True))(after)
    gone = user_edits.delete_pool("shop")(user_edits.delete_pool("shop/web")(emptied))
    assert gone.pools == {}


def test_reused_vmid_inherits_no_grants_or_pool() -> None:
    given = user_edits.grant("/vms/100", ["bob@pve"], ["PVEVMAdmin"], is_propagated=True)(START)
    after = user_edits.forget_guest(100)(given)
    assert (after.grants, after.pools["shop"].guests) == (START.grants, frozenset())
    assert user_edits.forget_guest(101)(START) == START


def test_token_has_privilege_separation_by_default() -> None:
    after = user_edits.create_token("bob@pve!x", TokenSpec(comment="c"))(START)
    assert after.tokens["bob@pve!x"].is_separated
    after = user_edits.update_token("bob@pve!x", TokenSpec(is_separated=False))(after)
    assert (after.tokens["bob@pve!x"].is_separated, after.tokens["bob@pve!x"].comment) == (False, "c")
    assert user_edits.delete_token("alice@pve!ci")(START).tokens == {}


@pytest.mark.parametrize(
    ("edit", "error", "field"),
    [
        (user_edits.create_user("alice@pve", UserSpec(), REALMS), AlreadyExists, ""),
        (user_edits.create_user("root@pam", UserSpec(), REALMS), AlreadyExists, ""),
        (user_edits.create_user("carol@ldap", UserSpec(), REALMS), InvalidInput, "user"),
        (user_edits.create_user("ca rol@pve", UserSpec(), REALMS), InvalidInput, "user"),
        (user_edits.create_user("carol@pve", UserSpec(groups=("x",)), REALMS), InvalidInput, "groups"),
        (user_edits.create_user("carol@pve", UserSpec(email="a:b@c"), REALMS), InvalidInput, "email"),
        (user_edits.create_user("carol@pve", UserSpec(expires=-1), REALMS), InvalidInput, "expires"),
        (user_edits.create_user("carol@pve", UserSpec(comment="x" * 600), REALMS), InvalidInput, "comment"),
        (user_edits.update_user("carol@pve", UserSpec()), NotFound, ""),
        (user_edits.update_user("root@pam", UserSpec(is_enabled=False)), Refused, ""),
        (user_edits.delete_user("root@pam"), Refused, ""),
        (user_edits.create_group("ops", ""), AlreadyExists, ""),
        (user_edits.create_group("a b", ""), InvalidInput, "group"),
        (user_edits.delete_group("x"), NotFound, ""),
        (user_edits.create_role("PVEAdmin", []), AlreadyExists, ""),
        (user_edits.create_role("x", ["VM.Fly"]), InvalidInput, "privileges"),
        (user_edits.update_role("PVEAdmin", [], is_added=True), Refused, ""),
        (user_edits.delete_role("Starter"), Refused, ""),
        (user_edits.delete_role("x"), NotFound, ""),
        (user_edits.grant("/etc", ["@ops"], ["PVEAdmin"], is_propagated=True), InvalidInput, "path"),
        (user_edits.grant("/", ["@nobody"], ["PVEAdmin"], is_propagated=True), InvalidInput, "subjects"),
        (user_edits.grant("/", ["carol@pve"], ["PVEAdmin"], is_propagated=True), InvalidInput, "subjects"),
        (user_edits.grant("/", ["bob@pve!x"], ["PVEAdmin"], is_propagated=True), InvalidInput, "subjects"),
        (user_edits.grant("/", ["@ops"], ["x"], is_propagated=True), InvalidInput, "roles"),
        (user_edits.grant("/", [], ["PVEAdmin"], is_propagated=True), InvalidInput, "subjects"),
        (user_edits.create_token("alice@pve!ci", TokenSpec()), AlreadyExists, ""),
        (user_edits.create_token("carol@pve!ci", TokenSpec()), NotFound, ""),
        (user_edits.create_token("alice@pve", TokenSpec()), InvalidInput, "token"),
        (user_edits.create_pool("a/b", ""), InvalidInput, "pool"),
        (user_edits.create_pool("shop", ""), AlreadyExists, ""),
        (user_edits.delete_pool("shop"), Refused, ""),
        (user_edits.update_pool("shop", members=PoolMemberChange((5,))), InvalidInput, "guests"),
        (user_edits.update_pool("shop", members=PoolMemberChange((300,), is_removed=True)), InvalidInput, "members"),
    ],
)
def test_invalid_edit_error_has_field_and_remedy(edit: user_edits.Edit, error: type[KvorumError], field: str) -> None:
    with pytest.raises(error) as caught:
        edit(START)
    assert caught.value.details.get("field", "") == field
    assert caught.value.remedy or field == "members"


def told(subject: str, path: str, config: UserConfig = START) -> str:
    return "\n".join(explain(build_acl_index(config), subject, path))


def test_explanation_lists_effective_and_ignored_grants() -> None:
    assert told("bob@pve", "/vms/100") == (
        "groups: @ops\n"
        "/vms: PVEVMUser for @ops, propagated\n"
        "/: Starter for bob@pve applies only to that path, since it does not propagate\n"
        "in pool shop, which adds nothing"
    )
    deeper = user_edits.grant("/vms/100", ["bob@pve"], ["NoAccess"], is_propagated=True)(START)
    assert told("bob@pve", "/vms/100", deeper).splitlines()[2:] == [
        "/vms/100: NoAccess for bob@pve; overrides inherited roles",
        "/: Starter for bob@pve applies only to that path, since it does not propagate",
        "NoAccess denies all privileges on this path",
    ]
    assert told("root@pam", "/") == "root@pam has all privileges on all paths"
    assert (
        told("bob@pve", "/nodes/n1").splitlines()[-1] == "no ACL entry for bob@pve or their groups applies to /nodes/n1"
    )


def test_token_explanation_covers_token_and_user() -> None:
    lines = told("alice@pve!ci", "/vms/200").splitlines()
    assert lines[0] == "alice@pve!ci has privilege separation: its grants are limited to the privileges of alice@pve"
    assert "alice@pve: /vms: PVEVMUser for alice@pve, propagated" in lines
    assert lines[-1] == "they have 10 privileges in common"
    whole = user_edits.update_token("alice@pve!ci", TokenSpec(is_separated=False))(START)
    assert told("alice@pve!ci", "/vms/200", whole).startswith("alice@pve!ci has no privilege separation")


def principal(*lines: str, name: str = "alice@pve") -> Principal:
    text = "user:alice@pve:1:0::::::\nuser:bob@pve:1:0::::::\ngroup:ops:bob@pve::\n" + "\n".join(lines)
    return Principal(Caller(CallerKind.user, name), build_acl_index(UserConfig.parse(text)), 5.0)


def may_grant(who: Principal, path: str, *roles: str, propagate: bool = True) -> bool:
    request = pb.UpdateAclRequest(path=path, subjects=["bob@pve"], roles=roles, propagate=propagate)
    need = need_of(who.caller, "/kvorum.v1.AccessService/UpdateAcl")
    assert need is not None
    try:
        require(need, request, who)
    except PermissionDenied:
        return False
    return True


def test_guest_admin_can_delegate_only_own_privileges() -> None:
    owner = principal("acl:1:/vms/100:alice@pve:PVEVMAdmin:")
    assert may_grant(owner, "/vms/100", "PVEVMUser")
    assert not may_grant(owner, "/vms/100", "PVEAdmin")
    assert not may_grant(owner, "/vms/100", "NoAccess")
    assert not may_grant(owner, "/vms/100", "made-up")
    assert not may_grant(owner, "/vms/101", "PVEVMUser")
    assert not may_grant(owner, "/", "PVEVMUser")
    here_only = principal("acl:0:/vms/100:alice@pve:PVEVMAdmin:")
    assert may_grant(here_only, "/vms/100", "PVEVMUser", propagate=False)
    assert may_grant(here_only, "/vms/100", "PVEVMUser"), "nothing is below a guest"
    assert not may_grant(principal("acl:0:/pool/a:alice@pve:PVEPoolAdmin:"), "/pool/a", "PVEPoolAdmin")
    user = principal("acl:1:/vms/100:alice@pve:PVEVMUser:")
    assert not may_grant(user, "/vms/100", "PVEVMUser")
    assert may_grant(principal("acl:1:/:alice@pve:Administrator:"), "/vms/100", "NoAccess")


def test_access_lists_are_filtered_by_permission() -> None:
    def lists() -> tuple[pb.ListUsersResponse, pb.ListGroupsResponse, pb.ListAclResponse, pb.ListPoolsResponse]:
        return (
            pb.ListUsersResponse(users=[pb.User(user="alice@pve"), pb.User(user="bob@pve", groups=["ops"])]),
            pb.ListGroupsResponse(groups=[pb.Group(group="ops"), pb.Group(group="dev")]),
            pb.ListAclResponse(entries=[pb.AclEntry(path="/"), pb.AclEntry(path="/vms/100")], problems=["x"]),
            pb.ListPoolsResponse(pools=[pb.Pool(pool="shop"), pb.Pool(pool="lab")]),
        )

    def seen(who: Principal) -> tuple[list[str], list[str], list[str], list[str], int]:
        people, teams, entries, held = lists()
        users(people, who)
        groups(teams, who)
        acl(entries, who)
        pools(held, who)
        return (
            [one.user for one in people.users],
            [one.group for one in teams.groups],
            [one.path for one in entries.entries],
            [one.pool for one in held.pools],
            len(entries.problems),
        )

    assert seen(principal()) == (["alice@pve"], [], [], [], 0)
    everybody = (["alice@pve", "bob@pve"], ["ops", "dev"], ["/", "/vms/100"], ["shop", "lab"], 1)
    assert seen(principal("acl:1:/:alice@pve:PVEAuditor:")) == everybody
    some = principal(
        "acl:1:/access/groups/ops:alice@pve:PVEUserAdmin:",
        "acl:1:/vms:alice@pve:Administrator:",
        "acl:1:/pool/lab:alice@pve:PVEPoolUser:",
    )
    assert seen(some) == (["alice@pve", "bob@pve"], ["ops"], ["/vms/100"], ["lab"], 0)
