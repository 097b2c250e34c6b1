"""Realm login and sync through a real agent and slapd with TLS on loopback."""

import asyncio
from collections.abc import Iterator
from typing import Any

import pytest
import pytest_asyncio
from argon2 import PasswordHasher
from click.testing import CliRunner
from ldap.modlist import modifyModlist

from agent.access.authn import passwords
from kvorum import errors
from kvorum.cli.main import root
from kvorum.v1 import access_pb2, cluster_pb2, realm_pb2
from kvorum.v1.access_pb2_grpc import AccessServiceStub
from kvorum.v1.realm_pb2_grpc import RealmServiceStub

from support.slapd import READER, READERS_PASSWORD, Slapd, person, running_slapd, settings


@pytest.fixture(scope="module")
def slapd(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Slapd]:
    with running_slapd(tmp_path_factory.mktemp("slapd")) as server:
        yield server


class Site:
    def __init__(self, node: Any) -> None:
        self.node = node
        self._realms, self._access = RealmServiceStub(node.channel), AccessServiceStub(node.channel)

    def __getattr__(self, method: str) -> Any:
        async def call(*, who: str = "", **fields: Any) -> Any:
            module, stub = (realm_pb2, self._realms) if hasattr(self._realms, method) else (access_pb2, self._access)
            request = getattr(module, f"{method}Request")(**fields)
            return await getattr(stub, method)(request, timeout=30, metadata=(("authorization", who),) if who else ())

        return call

    async def sync(self, **wishes: Any) -> list[str]:
        """The task's log; raises TaskFailed."""
        upid = (await self.SyncRealm(realm="corp", **wishes)).upid
        record = await self.node.tasks.wait(upid, timeout_s=30)
        lines = [text for _, text in (await self.node.tasks.log_page(upid, limit=2000)).lines]
        if "TASK ERROR" in lines[-1]:
            raise errors.TaskFailed(lines[-1])
        assert record.upid == upid
        return lines

    async def users(self) -> dict[str, Any]:
        return {one.user: one for one in (await self.ListUsers()).users if one.user.endswith("@corp")}


@pytest_asyncio.fixture
async def site(world: Any, monkeypatch: Any) -> Site:
    quick = PasswordHasher(time_cost=1, memory_cost=8, parallelism=1)
    monkeypatch.setattr(passwords, "_hasher", lambda: quick)
    passwords._dummy_hash.cache_clear()
    node = await world.node()
    await node.cluster.BootstrapCluster(cluster_pb2.BootstrapClusterRequest(cluster_name="test", address=node.address))
    return Site(node)


async def test_ldap_user_sync_login_and_removal(site: Site, slapd: Slapd, raises: Any) -> None:
    spec = {"realm": "corp", "type": "ldap", "options": settings(slapd), "check_connection": True}
    with raises(errors.Refused, READER):
        await site.CreateRealm(**spec, secret="wrong")
    await site.CreateRealm(**spec, secret=READERS_PASSWORD)
    files = site.node.store.entries
    assert files["priv/realm/corp.pw"].content.decode() == f"{READERS_PASSWORD}\n"
    assert READERS_PASSWORD.encode() not in files["domains.cfg"].content
    reported = (await site.GetRealm(realm="corp")).realm
    assert reported.has_secret
    assert READERS_PASSWORD not in str(reported)

    assert "user alice@corp: new" in await site.sync(dry_run=True)
    assert not await site.users()
    lines = await site.sync()
    assert "group ops-corp: new, 2 members" in lines
    assert any("skipped" in line for line in lines), "invalid names are reported"
    users = await site.users()
    alice = users["alice@corp"]
    assert (alice.email, alice.first_name, alice.last_name) == ("alice@example.org", "Alice", "Alice")
    assert (users["bob@corp"].email, list(users["bob@corp"].groups)) == ("", ["ops-corp"])
    assert "no changes" in await site.sync()

    ticket = (await site.Login(user="alice@corp", password="alice's password")).ticket
    assert (await site.Verify(who=f"PVEAuthCookie={ticket}")).user == "alice@corp"
    for user, password in (("alice", "bob's password"), ("alice", ""), ("*", "alice's password"), ("Näme", "x")):
        with raises(errors.Unauthenticated):
            await site.Login(user=f"{user}@corp", password=password)

    secret = (await site.CreateToken(token="bob@corp!x", privilege_separation=False)).secret
    token = f"PVEAPIToken=bob@corp!x={secret}"
    assert (await site.Verify(who=token)).user == "bob@corp!x"
    slapd.admin.delete_s(person("bob")[0])
    assert "no changes" in await site.sync(scope="users")
    assert "user bob@corp: removed, including all grants" in await site.sync(remove_vanished="entry;acl")
    assert set(await site.users()) == {"alice@corp"}
    assert b"bob" not in files["priv/token.cfg"].content
    with raises(errors.Unauthenticated):
        await site.Verify(who=token)
    # An empty result suggests a wrong filter and must not delete all users.
    await site.UpdateRealm(realm="corp", options={"filter": "(uid=nobody)"})
    with pytest.raises(errors.TaskFailed, match="none of the 1 users"):
        await site.sync(remove_vanished="entry")

    await site.DeleteRealm(realm="corp")
    assert "priv/realm/corp.pw" not in files
    with raises(errors.Unauthenticated):
        await site.Verify(who=f"PVEAuthCookie={ticket}")
    slapd.put(*person("bob"))


async def test_ldap_verifies_tls_and_fails_over(site: Site, slapd: Slapd, raises: Any) -> None:
    spec = {"realm": "corp", "type": "ldap", "secret": READERS_PASSWORD, "check_connection": True}
    stranger = {"capath": "/etc/ssl/certs", "mode": "ldaps"}
    with raises(errors.Unreachable, "127.0.0.1"):
        await site.CreateRealm(**spec, options=settings(slapd, **stranger))
    with raises(errors.Unreachable):
        await site.CreateRealm(**spec, options=settings(slapd, server1="127.0.0.1.nip.invalid"))
    start_tls = {"mode": "ldap+starttls", "port": str(slapd.port)}
    with raises(errors.Unreachable):
        await site.CreateRealm(**spec, options=settings(slapd, **start_tls, capath="/etc/ssl/certs"))
    # The first server is down.
    both = {"server1": "127.0.0.77", "server2": "127.0.0.1"}
    await site.CreateRealm(**spec, options=settings(slapd, **start_tls, **both))
    await site.CreateUser(user="alice@corp")
    assert (await site.Login(user="alice@corp", password="alice's password")).user == "alice@corp"
    await site.UpdateRealm(realm="corp", options={"mode": "ldap", "case-sensitive": "0"}, secret=READERS_PASSWORD)
    assert (await site.Login(user="ALICE@corp", password="alice's password")).user == "alice@corp"
    # The same login through an Active Directory realm.
    await site.CreateRealm(
        realm="office", type="ad", secret=READERS_PASSWORD, options=settings(slapd, domain="example.org")
    )
    await site.CreateUser(user="alice@office")
    assert (await site.Login(user="alice@office", password="alice's password")).user == "alice@office"
    await site.UpdateRealm(
        realm="corp", options={"server1": "127.0.0.77", "server2": "127.0.0.78"}, secret=READERS_PASSWORD
    )
    with raises(errors.Timeout, "realm corp is unavailable"):
        await site.Login(user="alice@corp", password="alice's password")


async def test_sync_pages_past_server_size_limit(site: Site, slapd: Slapd) -> None:
    for number in range(600):
        slapd.put(*person(f"p{number}"))
    await site.CreateRealm(realm="corp", type="ldap", options=settings(slapd), secret=READERS_PASSWORD)
    await site.sync(scope="users", enable_new=False)
    users = await site.users()
    assert len(users) == 602
    assert not any(one.enabled for one in users.values())
    slapd.admin.modify_s(person("p7")[0], modifyModlist({"sn": [b"P7"]}, {"sn": [b"New"]}))
    assert [line for line in await site.sync(scope="users") if "p7" in line] == ["user p7@corp: changed"]


async def test_a_realm_can_be_the_default_and_ask_for_a_second_factor(site: Site, raises: Any) -> None:
    await site.CreateUser(user="alice@pve", password="correct horse")
    await site.UpdateRealm(realm="pve", options={"default": "1", "comment": "ours"})
    assert (await site.Login(user="alice", password="correct horse")).user == "alice@pve"
    realms = {one.name: one for one in (await site.ListRealms()).realms}
    assert (realms["pve"].default, realms["pam"].default, realms["pve"].comment) == (True, False, "ours")
    await site.UpdateRealm(realm="pam", options={"default": "1"})
    assert [one.name for one in (await site.ListRealms()).realms if one.default] == ["pam"]
    await site.UpdateRealm(realm="pve", options={"tfa": "type=oath"})
    with raises(errors.Unauthenticated):
        await site.Login(user="alice@pve", password="correct horse")
    await site.AddRecoveryCodes(user="alice@pve")
    assert list((await site.Login(user="alice@pve", password="correct horse")).second_factors) == ["recovery"]
    with raises(errors.Refused, "built in"):
        await site.DeleteRealm(realm="pve")
    version = (await site.GetRealm(realm="pve")).realm.version
    await site.UpdateRealm(realm="pve", delete_keys=["tfa"], expected_version=version)
    with raises(errors.StaleVersion):
        await site.UpdateRealm(realm="pve", options={"comment": "x"}, expected_version=version)


async def test_cli_adds_and_syncs_realm(site: Site, slapd: Slapd) -> None:
    async def do(*words: str, text: str = "") -> Any:
        words = ("--connect", f"unix:{site.node.paths.socket}", "realm", *words)
        return await asyncio.to_thread(lambda: CliRunner().invoke(root, words, input=text))

    given = [f"{key}={value}" for key, value in settings(slapd).items()]
    wrong = await do("add", "corp", "ldap", *given, "--password-file", "-", text="wrong\n")
    assert isinstance(wrong.exception, errors.Refused)
    strange = await do("add", "corp", "ldap", *given, "colour=blue")
    assert isinstance(strange.exception, errors.InvalidInput)
    assert strange.exception.field == "colour"
    assert (
        await do("add", "corp", "ldap", *given, "--password-file", "-", text=f"{READERS_PASSWORD}\n")
    ).exit_code == 0
    shown = await do("show", "corp")
    assert READER in shown.output
    assert "is set" in shown.output
    assert READERS_PASSWORD not in shown.output
    upid = (await do("sync", "corp", "--scope", "users", "--no-wait")).output.strip()
    await site.node.tasks.wait(upid, timeout_s=30)
    assert "alice@corp" in await site.users()
    assert (await do("set", "corp", "comment=ours", "--delete", "sync_attributes")).exit_code == 0
    assert "ours" in (await do("list")).output
    assert (await do("remove", "corp")).exit_code == 0


async def test_a_changed_server_needs_the_secret_again(site, slapd, raises):
    await site.CreateRealm(realm="corp", type="ldap", options=settings(slapd), secret=READERS_PASSWORD)
    await site.CreateUser(user="alice@corp")
    plain = {"mode": "ldap", "port": str(slapd.port)}
    for change in ({"server2": "localhost"}, {"verify": "0"}, plain):
        with raises(errors.InvalidInput, "requires its bind password"):
            await site.UpdateRealm(realm="corp", options=change)
    for update in ({"options": settings(slapd, comment="same")}, {"options": plain, "secret": READERS_PASSWORD}):
        await site.UpdateRealm(realm="corp", **update)
        assert (await site.Login(user="alice@corp", password="alice's password")).user == "alice@corp"
