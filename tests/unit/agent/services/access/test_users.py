"""Users, tokens, ACLs and pools through a real agent: authorization, immediate effect and secret handling."""

import asyncio
import base64
import json
import time
from collections.abc import Iterator
from contextlib import contextmanager
from typing import Any

import click
import grpc
import pyotp
import pytest
import pytest_asyncio
from argon2 import PasswordHasher
from click.testing import CliRunner

from agent.access.authn import passwords
from agent.access.authn.secret_files import SHADOW_CFG, TOKEN_CFG
from kvorum import errors
from kvorum.audit import verify
from kvorum.cli import live_names
from kvorum.cli.main import root
from kvorum.rpc import from_rpc_error
from kvorum.v1 import access_pb2 as pb
from kvorum.v1 import cluster_pb2
from kvorum.v1.access_pb2_grpc import AccessServiceStub
from kvorum.v1.cluster_pb2_grpc import ClusterServiceStub

PASSWORD = "correct horse"


class As:
    """An access service client. `who` is the authorization value, empty for local root."""

    def __init__(self, channel: grpc.aio.Channel, who: str = "") -> None:
        self._stub = AccessServiceStub(channel)
        self._cluster = ClusterServiceStub(channel)
        self._metadata = (("authorization", who),) if who else ()

    def __getattr__(self, method: str) -> Any:
        async def call(**fields: Any) -> Any:
            request_type = getattr(pb, f"{method}Request")
            return await getattr(self._stub, method)(request_type(**fields), metadata=self._metadata, timeout=10)

        return call

    async def status(self) -> Any:
        request = cluster_pb2.GetClusterStatusRequest()
        return await self._cluster.GetClusterStatus(request, metadata=self._metadata, timeout=5)


@contextmanager
def refused(kind: type[errors.KvorumError], words: str = "", field: str = "") -> Iterator[None]:
    with pytest.raises(grpc.aio.AioRpcError) as caught:
        yield
    seen = from_rpc_error(caught.value)
    assert type(seen) is kind, seen
    assert words in seen.message
    assert seen.details.get("field", "") == field


@pytest_asyncio.fixture
async def node(world: Any, monkeypatch: Any) -> Any:
    quick = PasswordHasher(time_cost=1, memory_cost=8, parallelism=1)
    monkeypatch.setattr(passwords, "_hasher", lambda: quick)
    passwords._dummy_hash.cache_clear()
    made = await world.node()
    await made.cluster.BootstrapCluster(cluster_pb2.BootstrapClusterRequest(cluster_name="test", address=made.address))
    return made


async def login(node: Any, user: str, password: str = PASSWORD) -> As:
    got = await As(node.channel).Login(user=user, password=password)
    return As(node.channel, f"PVEAuthCookie={got.ticket}")


async def test_user_lifecycle(node: Any) -> None:
    admin = As(node.channel)
    await admin.CreateGroup(group="ops", comment="on call")
    made = await admin.CreateUser(user="alice@pve", password=PASSWORD, groups=["ops"], first_name="Alice")
    assert (made.user.enabled, list(made.user.groups)) == (True, ["ops"])
    alice = await login(node, "alice@pve")
    with refused(errors.PermissionDenied, "Sys.Audit on /"):
        await alice.status()
    await admin.UpdateAcl(path="/", subjects=["@ops"], roles=["PVEAuditor"])
    assert (await alice.status()).cluster_name == "test"
    why = await alice.ExplainPermissions(path="/nodes/n1")
    assert list(why.steps) == ["groups: @ops", "/: PVEAuditor for @ops, propagated"]
    assert why.privileges.propagated["Sys.Audit"]
    await admin.UpdateUser(user="alice@pve", enabled=False)
    with refused(errors.Unauthenticated):
        await alice.status()
    await admin.UpdateUser(user="alice@pve", enabled=True)
    with refused(errors.Unauthenticated):
        await alice.status()  # disabling the user revoked the ticket
    await admin.DeleteUser(user="alice@pve")
    assert b"alice" not in node.store.entries["user.cfg"].content
    assert b"alice" not in node.store.entries[SHADOW_CFG].content
    with refused(errors.Unauthenticated):
        await login(node, "alice@pve")


async def test_user_can_change_own_password_but_not_permissions(node: Any) -> None:
    admin = As(node.channel)
    for name in ("alice@pve", "bob@pve"):
        await admin.CreateUser(user=name, password=PASSWORD)
    alice = await login(node, "alice@pve")
    with refused(errors.InvalidInput, "characters", field="password"):
        await alice.SetPassword(user="alice@pve", password="short")
    for denied in (
        alice.SetPassword(user="bob@pve", password="another one"),
        alice.SetPassword(user="root@pam", password="another one"),
        alice.UpdateUser(user="alice@pve", comment="x"),
        alice.UpdateAcl(path="/", subjects=["alice@pve"], roles=["Administrator"]),
        alice.CreateToken(token="bob@pve!x"),
        alice.CreateRole(role="x", privileges=["Sys.Modify"]),
        alice.GetUser(user="bob@pve"),
        alice.ListTokens(user="bob@pve"),
        alice.CreatePool(pool="x"),
        alice.DeleteUser(user="bob@pve"),
        alice.RevokeTickets(user="bob@pve"),
    ):
        with refused(errors.PermissionDenied):
            await denied
    assert [one.user for one in (await alice.ListUsers()).users] == ["alice@pve"]
    assert (await alice.GetUser()).user.user == "alice@pve"
    await alice.SetPassword(user="alice@pve", password="another one")
    with refused(errors.Unauthenticated):
        await alice.GetUser()  # a password change revokes tickets
    with refused(errors.Unauthenticated):
        await login(node, "alice@pve")
    await login(node, "alice@pve", "another one")
    with refused(errors.Unsupported):
        await admin.SetPassword(user="root@pam", password="another one")


async def test_token_secret_is_shown_once_and_revoked_on_renew_or_delete(node: Any) -> None:
    admin = As(node.channel)
    await admin.CreateUser(user="alice@pve", password=PASSWORD)
    await admin.UpdateAcl(path="/", subjects=["alice@pve"], roles=["PVEAuditor"])
    alice = await login(node, "alice@pve")
    made = await alice.CreateToken(token="alice@pve!ci", comment="builds")
    secret = made.secret
    assert made.token.privilege_separation
    assert secret.encode() not in b"".join(entry.content for entry in node.store.entries.values())
    token = As(node.channel, f"PVEAPIToken=alice@pve!ci={secret}")
    with refused(errors.PermissionDenied):
        await token.status()
    await admin.UpdateAcl(path="/", subjects=["alice@pve!ci"], roles=["PVEAuditor"])
    await token.status()
    for widening in (token.CreateToken(token="alice@pve!two"), token.SetPassword(user="alice@pve", password=PASSWORD)):
        with refused(errors.PermissionDenied):
            await widening
    renewed = await alice.UpdateToken(token="alice@pve!ci", renew=True)
    with refused(errors.Unauthenticated):
        await token.status()
    token = As(node.channel, f"PVEAPIToken=alice@pve!ci={renewed.secret}")
    await token.status()
    await alice.DeleteToken(token="alice@pve!ci")
    with refused(errors.Unauthenticated):
        await token.status()
    assert node.store.entries[TOKEN_CFG].content == b""
    assert "alice@pve!ci" not in node.store.entries["user.cfg"].content.decode()


async def test_credentials_change_only_with_the_password_or_soon_after_the_login(node: Any) -> None:
    await As(node.channel).CreateUser(user="alice@pve", password=PASSWORD)
    first = await As(node.channel).Login(user="alice@pve", password=PASSWORD)
    cache = node.agent.registry.access.register
    cache.now = lambda: time.time() + 590
    alice = await login(node, "alice@pve", first.ticket)
    await alice.AddRecoveryCodes()
    # The renewed ticket is only 20 seconds old, but it could be stolen.
    cache.now = lambda: time.time() + 610
    with refused(errors.InvalidInput, "your own password", field="confirmation-password"):
        await alice.SetPassword(password="another one")
    with refused(errors.InvalidInput, "your own password", field="password"):
        await alice.RemoveSecondFactor(id="recovery")
    with refused(errors.PermissionDenied, "wrong password"):
        await alice.SetPassword(password="another one", confirmation_password="wrong")
    await alice.SetPassword(password="another one", confirmation_password=PASSWORD)


async def test_a_user_reads_the_permissions_of_their_own_tokens_only(node: Any) -> None:
    for name in ("alice@pve", "bob@pve"):
        await As(node.channel).CreateUser(user=name, password=PASSWORD)
        await As(node.channel).CreateToken(token=f"{name}!ci")
    alice = await login(node, "alice@pve")
    await alice.ListPermissions(user="alice@pve!ci")
    with refused(errors.PermissionDenied):
        await alice.ListPermissions(user="bob@pve!ci")


async def test_a_second_factor_is_asked_for_after_the_password(node: Any) -> None:
    admin = As(node.channel)
    await admin.CreateUser(user="alice@pve", password=PASSWORD)
    alice = await login(node, "alice@pve")
    secret = pyotp.random_base32()
    totp, uri = pyotp.TOTP(secret), f"otpauth://totp/Kvorum:alice?secret={secret}"
    with refused(errors.InvalidInput, "TOTP code is wrong", field="code"):
        await alice.AddTotp(uri=uri, code="000000" if totp.now() != "000000" else "111111", password=PASSWORD)
    with refused(errors.InvalidInput, "invalid TOTP URI", field="uri"):
        await alice.AddTotp(uri="otpauth://totp/x?secret=AAAA", code="000000", password=PASSWORD)
    with refused(errors.PermissionDenied, "wrong password"):
        await alice.AddRecoveryCodes(password="wrong")
    made = await alice.AddTotp(uri=uri, description="phone", code=totp.now(), password=PASSWORD)
    codes = (await alice.AddRecoveryCodes(password=PASSWORD)).codes
    assert len(set(codes)) == 10
    assert not any(code.encode() in node.store.entries["priv/tfa.cfg"].content for code in codes)
    assert [one.kind for one in (await alice.ListSecondFactors()).factors] == ["totp", "recovery"]
    assert (await admin.GetUser(user="alice@pve")).user.has_second_factor

    asked = await admin.Login(user="alice@pve", password=PASSWORD)
    assert (list(asked.second_factors), asked.csrf_token) == (["totp", "recovery"], "")
    with refused(errors.Unauthenticated):  # not valid as a ticket
        await As(node.channel, f"PVEAuthCookie={asked.ticket}").GetUser()
    with refused(errors.Unauthenticated):
        await admin.Login(user="alice@pve", password=asked.ticket)
    with refused(errors.Unauthenticated):
        await admin.Login(user="alice@pve", password="totp:12345", challenge=asked.ticket)
    with refused(errors.Unauthenticated):
        await admin.Login(user="alice@pve", password=f"totp:{totp.now()}", challenge="PVE:!tfa!alice@pve:FF::AA")
    code = totp.now()
    got = await admin.Login(user="alice@pve", password=f"totp:{code}", challenge=asked.ticket)
    assert not got.second_factors
    assert (await As(node.channel, f"PVEAuthCookie={got.ticket}").GetUser()).user.user == "alice@pve"
    with refused(errors.Unauthenticated):  # single-use code
        await admin.Login(user="alice@pve", password=PASSWORD, otp=code)
    got = await admin.Login(user="alice@pve", password=PASSWORD, otp=f"recovery:{codes[3]}")
    assert got.csrf_token
    with refused(errors.Unauthenticated):
        await admin.Login(user="alice@pve", password=PASSWORD, otp=f"recovery:{codes[3]}")
    # Ticket renewal needs no second factor.
    assert (await admin.Login(user="alice@pve", password=got.ticket)).csrf_token
    await alice.UpdateSecondFactor(id=made.id, enabled=False, password=PASSWORD)
    assert list((await admin.Login(user="alice@pve", password=PASSWORD)).second_factors) == ["recovery"]
    await alice.RemoveSecondFactor(id=made.id, password=PASSWORD)
    assert list((await admin.Login(user="alice@pve", password=PASSWORD)).second_factors) == ["recovery"]
    await admin.RemoveSecondFactor(user="alice@pve", id="all")
    assert (await admin.Login(user="alice@pve", password=PASSWORD)).csrf_token


async def test_used_totp_code_is_rejected_after_restart(node: Any) -> None:
    await As(node.channel).CreateUser(user="alice@pve", password=PASSWORD)
    totp = pyotp.TOTP(pyotp.random_base32())
    await As(node.channel).AddTotp(user="alice@pve", uri=totp.provisioning_uri("x"), code=totp.now())
    code = totp.now()
    assert (await As(node.channel).Login(user="alice@pve", password=PASSWORD, otp=code)).csrf_token
    await node.restart_agent()  # clears in-memory state
    with refused(errors.Unauthenticated):
        await As(node.channel).Login(user="alice@pve", password=PASSWORD, otp=code)
    later = totp.at(time.time() + totp.interval)
    assert (await As(node.channel).Login(user="alice@pve", password=PASSWORD, otp=later)).csrf_token


async def test_second_factor_guessing_is_throttled(node: Any) -> None:
    admin = As(node.channel)
    await admin.CreateUser(user="alice@pve", password=PASSWORD)
    await admin.AddRecoveryCodes(user="alice@pve")
    seen = []
    for number in range(8):
        with pytest.raises(grpc.aio.AioRpcError) as caught:
            await admin.Login(user="alice@pve", password=PASSWORD, otp=f"{number:06}")
        seen.append(caught.value.details())
    assert seen == ["authentication failure"] * 6 + ["too many failed logins"] * 2


async def test_bad_input_names_the_field_and_changes_nothing(node: Any) -> None:
    admin = As(node.channel)
    await admin.CreateUser(user="alice@pve")
    before = node.store.entries["user.cfg"].content
    with refused(errors.InvalidInput, field="user"):
        await admin.CreateUser(user="alice")
    with refused(errors.AlreadyExists, "already exists"):
        await admin.CreateUser(user="alice@pve", password=PASSWORD)
    with refused(errors.InvalidInput, field="password"):
        await admin.CreateUser(user="bob@pve", password="short")
    with refused(errors.Unsupported):
        await admin.CreateUser(user="bob@pam", password=PASSWORD)
    with refused(errors.InvalidInput, field="path"):
        await admin.UpdateAcl(path="/nowhere", subjects=["alice@pve"], roles=["PVEAdmin"])
    with refused(errors.InvalidInput, field="user"):
        await admin.ExplainPermissions(user="nobody@pve", path="/")
    with refused(errors.NotFound, "no such user"):
        await admin.DeleteUser(user="bob@pve")
    assert node.store.entries["user.cfg"].content == before
    assert SHADOW_CFG not in node.store.entries
    node.store.entries["user.cfg"].content = b"\xff"
    await admin.CreateUser(user="carol@pve")
    assert b"\xff" in node.store.entries["user.cfg"].content.splitlines(), "the invalid line is kept"


async def test_changes_are_recorded_with_their_author_and_without_secrets(node: Any) -> None:
    admin = As(node.channel)
    await admin.CreateUser(user="alice@pve", password=PASSWORD)
    alice = await login(node, "alice@pve")
    await alice.SetPassword(user="alice@pve", password="another one")
    with refused(errors.AlreadyExists):
        await admin.CreateUser(user="alice@pve")
    with refused(errors.Unauthenticated):
        await login(node, "alice@pve")
    with refused(errors.PermissionDenied):
        await (await login(node, "alice@pve", "another one")).ListAuditRecords()
    found = (await admin.ListAuditRecords(node="n1")).records
    reported = [(one.author, one.method.rpartition("/")[2], one.result) for one in found]
    assert reported == [
        ("root@pam", "BootstrapCluster", "OK"),
        ("root@pam", "CreateUser", "OK"),
        ("root@pam", "Login", "OK"),
        ("alice@pve", "SetPassword", "OK"),
        ("root@pam", "CreateUser", "ALREADY_EXISTS"),
        ("root@pam", "Login", "UNAUTHENTICATED"),
        ("root@pam", "Login", "OK"),
    ]
    assert 0 < found[1].index_before < found[1].index_after
    lines = [one.line for one in found]
    assert verify(lines)[1] is None
    assert not any(PASSWORD in line or "another one" in line for line in lines)
    assert [one.number for one in (await admin.ListAuditRecords(after=6)).records] == [7]
    with refused(errors.NotFound, "n9"):
        await admin.ListAuditRecords(node="n9")


def complete(node: Any, names: str, begun: str) -> list[str]:
    with click.Context(root) as context:
        context.params = {"target": f"unix:{node.paths.socket}"}
        found: list[str] = getattr(live_names, names)(context, click.Argument(["name"]), begun)
        return found


async def test_cli_manages_access_over_local_socket(node: Any, monkeypatch: Any) -> None:
    def run(*words: str, text: str = "", code: int = 0) -> str:
        target = f"unix:{node.paths.socket}"
        done = CliRunner().invoke(root, ["--connect", target, *words], input=text)
        if code:
            assert isinstance(done.exception, errors.KvorumError), done.output
            return done.exception.message
        assert done.exit_code == 0, (done.output, done.exception)
        return done.output

    async def do(*words: str, text: str = "", code: int = 0) -> str:
        return await asyncio.to_thread(run, *words, text=text, code=code)

    await do("group", "create", "ops", "--comment", "on call")
    await do("user", "create", "alice@pve", "--groups", "ops", "--password-file", "-", text=f"{PASSWORD}\n")
    await login(node, "alice@pve")
    await do("role", "create", "Starter", "VM.Audit", "VM.PowerMgmt")
    await do("pool", "create", "web")
    await do("pool", "add", "web", "100", "101", "--storage", "local")
    await do("acl", "grant", "/pool/web", "@ops", "Starter")
    reported = await do("acl", "explain", "alice@pve", "/vms/100", "--privilege", "VM.PowerMgmt")
    assert reported.splitlines() == [
        "groups: @ops",
        "no ACL entry for alice@pve or their groups applies to /vms/100",
        "in pool web, which adds Starter",
        "privileges: VM.Audit, VM.PowerMgmt",
    ]
    assert "lacks VM.Console" in await do(
        "acl", "explain", "alice@pve", "/vms/100", "--privilege", "VM.Console", code=6
    )
    secret = json.loads(await do("token", "create", "alice@pve!ci", "--no-separate", "-o", "json"))["secret"]
    assert (await As(node.channel, f"PVEAPIToken=alice@pve!ci={secret}").GetUser()).user.user == "alice@pve"
    assert "alice@pve!ci" in await do("token", "list")
    await do("user", "set", "alice@pve", "--comment", "likes: tea", "--expires", "2099-01-31")
    shown = json.loads(await do("user", "show", "alice@pve", "-o", "json"))
    assert (shown["comment"], shown["groups"]) == ("likes: tea", ["ops"])
    assert "2099-01-31" in await do("user", "list")
    assert "Starter" in await do("role", "list")
    assert (await do("role", "show", "Starter")).split() == ["VM.Audit", "VM.PowerMgmt"]
    assert "still granted" in await do("role", "delete", "Starter", code=4)
    assert "/pool/web" in await do("acl", "list")
    assert "not empty" in await do("pool", "delete", "web", code=4)
    await do("pool", "remove", "web", "100", "101", "--storage", "local")
    await do("acl", "revoke", "/pool/web", "@ops", "Starter")
    await do("role", "delete", "Starter")
    await do("pool", "delete", "web")
    for name, expected in (("users", "alice@pve"), ("tokens", "alice@pve!ci"), ("subjects", "alice@pve")):
        assert expected in await asyncio.to_thread(complete, node, name, "ali")
    assert await asyncio.to_thread(complete, node, "roles", "PVEVM") == ["PVEVMAdmin", "PVEVMUser"]
    monkeypatch.setattr("kvorum.cli.access.user.secrets.token_bytes", lambda size: b"1" * size)
    code = pyotp.TOTP(base64.b32encode(b"1" * 20).decode()).now()
    assert "otpauth://totp/Kvorum:alice%40pve?secret=" in await do("user", "add-totp", "alice@pve", text=f"{code}\n")
    assert len((await do("user", "add-recovery", "alice@pve")).split()) == 10
    assert "authenticator" not in await do("user", "factors", "alice@pve")
    await do("user", "remove-factor", "alice@pve", "recovery")
    await do("user", "remove-factor", "alice@pve", "all")
    assert (await do("user", "factors", "alice@pve")).split() == ["ID", "KIND", "USABLE", "SINCE", "DESCRIPTION"]
    await do("user", "logout", "alice@pve")
    await do("user", "delete", "alice@pve")
    await do("group", "delete", "ops")
    assert node.store.entries["user.cfg"].content == b""
    assert "CreateGroup" in await do("audit", "list", "--node", "n1")
    exported = await do("audit", "export")
    assert "verified up to record" in await do("audit", "verify")
    assert "verified up to record" in await do("audit", "verify", "--file", "-", text=exported)
    lines = exported.splitlines(keepends=True)
    assert "broken at line 3" in await do("audit", "verify", "--file", "-", text="".join(lines[:2] + lines[3:]), code=4)


async def test_an_api_token_cannot_change_passwords_or_second_factors(node):
    admin = As(node.channel)
    await admin.CreateUser(user="alice@pve", password=PASSWORD)
    secret = (await admin.CreateToken(token="root@pam!ci", privilege_separation=False)).secret
    token = As(node.channel, f"PVEAPIToken=root@pam!ci={secret}")
    await token.UpdateUser(user="alice@pve", comment="allowed")
    for method in (
        "SetPassword",
        "AddTotp",
        "BeginWebAuthn",
        "AddWebAuthn",
        "UpdateSecondFactor",
        "AddRecoveryCodes",
        "RemoveSecondFactor",
    ):
        with refused(errors.PermissionDenied, "API token"):
            await getattr(token, method)(user="alice@pve")


async def test_the_confirmation_password_is_checked_and_not_audited(node):
    await As(node.channel).CreateUser(user="alice@pve", password=PASSWORD)
    alice = await login(node, "alice@pve")
    with refused(errors.PermissionDenied, "wrong password"):
        await alice.SetPassword(password="another one", confirmation_password="a wrong guess")
    await alice.SetPassword(password="another one", confirmation_password=PASSWORD)
    audit = str(await As(node.channel).ListAuditRecords())
    assert "confirmation_password" in audit and PASSWORD not in audit
