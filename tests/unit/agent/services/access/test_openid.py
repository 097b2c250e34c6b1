"""OpenID Connect login through a real agent and a provider (pyop) that checks PKCE and signs tokens."""

import datetime
import json
import ssl
import threading
import time
from collections.abc import Iterator
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path
from typing import Any
from urllib.parse import parse_qs, parse_qsl, urlencode, urlsplit

import aiohttp
import pytest
import pytest_asyncio
from Cryptodome.PublicKey import RSA
from jwkest.jwk import RSAKey
from pyop.authz_state import AuthorizationState
from pyop.exceptions import OAuthError
from pyop.provider import Provider
from pyop.subject_identifier import HashBasedSubjectIdentifierFactory
from pyop.userinfo import Userinfo

from agent.pki import certificates
from kvorum import errors
from kvorum.v1 import access_pb2, cluster_pb2, realm_pb2
from kvorum.v1.access_pb2_grpc import AccessServiceStub
from kvorum.v1.realm_pb2_grpc import RealmServiceStub

PAGE = "https://n1.example.org:8006"
SECRET = "client: secret %"
PEOPLE: dict[str, dict[str, Any]] = {
    "1": {
        "preferred_username": "alice",
        "given_name": "Alice",
        "email": "alice@example.org",
        "groups": ["ops", "a b", "ops-old"],
    },
    "2": {"preferred_username": "eve", "email": "alice@example.org", "email_verified": False},
    "3": {"preferred_username": "not a name"},
}


class Idp(ThreadingHTTPServer):
    """A provider where user `present` is logged in."""

    def __init__(self, directory: Path) -> None:
        super().__init__(("127.0.0.1", 0), _Page)
        self.authority = directory / "ca.pem"
        self.socket = self._context(directory).wrap_socket(self.socket, server_side=True)
        self.issuer = f"https://127.0.0.1:{self.server_address[1]}"
        self.present = "1"
        found = {
            "issuer": self.issuer,
            "authorization_endpoint": f"{self.issuer}/authorize",
            "jwks_uri": f"{self.issuer}/jwks",
            "token_endpoint": f"{self.issuer}/token",
            "userinfo_endpoint": f"{self.issuer}/userinfo",
            "response_types_supported": ["code"],
            "scopes_supported": ["openid", "email", "profile"],
            "subject_types_supported": ["public"],
        }
        client = {"client_secret": SECRET, "redirect_uris": [PAGE], "response_types": ["code"]}
        self.provider = Provider(
            RSAKey(key=RSA.generate(2048), kid="k1", alg="RS256"),
            found,
            AuthorizationState(HashBasedSubjectIdentifierFactory("salt")),
            {"kvorum": {**client, "token_endpoint_auth_method": "client_secret_basic"}},
            Userinfo(PEOPLE),
            extra_scopes={"profile": ["groups", "preferred_username", "given_name"]},
        )

    def _context(self, directory: Path) -> ssl.SSLContext:
        key, now = certificates.new_key(), datetime.datetime.now(datetime.UTC)
        authority = certificates.make_authority("provider", now=now)
        request = certificates.make_request(key, "localhost")
        signed = certificates.sign_gateway(request, authority, names=["localhost"], addresses=["127.0.0.1"], now=now)
        self.authority.write_bytes(authority.certificate)
        (directory / "server.pem").write_bytes(certificates.key_to_pem(key) + signed)
        context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
        context.load_cert_chain(directory / "server.pem")
        return context


class _Page(BaseHTTPRequestHandler):
    server: Idp

    def do_GET(self) -> None:
        provider, (path, _, query) = self.server.provider, self.path.partition("?")
        if path == "/authorize":
            asked = provider.parse_authentication_request(query)
            answer = provider.authorize(asked, self.server.present)
            self._answer(302, "", Location=answer.request(asked["redirect_uri"]))
        elif path == "/jwks":
            self._answer(200, json.dumps(provider.jwks))
        elif path == "/userinfo":
            self._answer(200, provider.handle_userinfo_request("", self.headers).to_json())
        else:
            self._answer(200, provider.provider_configuration.to_json())

    def do_POST(self) -> None:
        body = self.rfile.read(int(self.headers["Content-Length"])).decode()
        try:
            self._answer(200, self.server.provider.handle_token_request(body, self.headers).to_json())
        except (OAuthError, ValueError, KeyError) as error:
            self._answer(400, json.dumps({"error": str(error)}))

    def _answer(self, status: int, body: str, **headers: str) -> None:
        self.send_response(status)
        for name, value in {"Content-Length": str(len(body.encode())), **headers}.items():
            self.send_header(name, value)
        self.end_headers()
        # Send in two parts, like a multi-packet response.
        self.wfile.write(body[:1].encode())
        time.sleep(0.05 if body else 0)
        self.wfile.write(body[1:].encode())

    def log_message(self, *_: Any) -> None:
        pass


@pytest.fixture(scope="module")
def idp(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Idp]:
    with Idp(tmp_path_factory.mktemp("idp")) as server:
        thread = threading.Thread(target=server.serve_forever)
        thread.start()
        yield server
        server.shutdown()
        thread.join()


class Site:
    def __init__(self, node: Any, idp: Idp) -> None:
        self.node, self.idp = node, idp
        self.browser_keys: dict[str, str] = {}
        self.realms, self.access = RealmServiceStub(node.channel), AccessServiceStub(node.channel)

    async def realm(self, **options: str) -> None:
        found = {"issuer-url": self.idp.issuer, "capath": str(self.idp.authority), "client-id": "kvorum"}
        found |= {"username-claim": "username", **options}
        request = realm_pb2.CreateRealmRequest(realm="sso", type="openid", options=found, secret=SECRET)
        await self.realms.CreateRealm(request, timeout=10)

    async def url(self) -> str:
        request = access_pb2.GetOpenIdUrlRequest(realm="sso", redirect_url=PAGE)
        answer = await self.access.GetOpenIdUrl(request, timeout=10)
        assert answer.browser_key not in answer.url
        self.browser_keys[parse_qs(urlsplit(answer.url).query)["state"][0]] = answer.browser_key
        return str(answer.url)

    async def browse(self, url: str = "") -> dict[str, str]:
        """Visit the provider; return the redirect's query."""
        url = url or await self.url()
        async with aiohttp.ClientSession() as browser, browser.get(url, allow_redirects=False, ssl=False) as response:
            back = response.headers["Location"]
        assert back.startswith(PAGE)
        return dict(parse_qsl(urlsplit(back).query))

    async def login(self, brought: dict[str, str], *, page: str = PAGE) -> access_pb2.LoginResponse:
        given = {name: brought[name] for name in ("state", "code")}
        key = self.browser_keys.get(brought["state"], "")
        request = access_pb2.LoginByOpenIdRequest(**given, redirect_url=page, browser_key=key)
        return (await self.access.LoginByOpenId(request, timeout=20)).login

    async def user(self, name: str) -> access_pb2.User:
        return (await self.access.GetUser(access_pb2.GetUserRequest(user=name), timeout=5)).user


@pytest_asyncio.fixture
async def site(world: Any, idp: Idp) -> Site:
    node = await world.node()
    await node.cluster.BootstrapCluster(cluster_pb2.BootstrapClusterRequest(cluster_name="test", address=node.address))
    idp.present = "1"
    return Site(node, idp)


async def test_openid_login_creates_user_and_groups(site: Site, raises: Any) -> None:
    await site.realm(**{"autocreate": "1", "groups-claim": "groups", "groups-autocreate": "1"})
    other = {"issuer-url": site.idp.issuer, "client-id": "x"}  # `sso` must not assign its groups
    await site.realms.CreateRealm(realm_pb2.CreateRealmRequest(realm="old-sso", type="openid", options=other))
    asked = parse_qs(urlsplit(await site.url()).query)
    assert asked["code_challenge_method"] == ["S256"]
    assert {"nonce", "state", "code_challenge"} <= set(asked)
    brought = await site.browse()
    found = await site.login(brought)
    assert found.user == "alice@sso"
    alice = await site.user("alice@sso")
    assert (alice.first_name, alice.email, list(alice.groups)) == ("Alice", "alice@example.org", ["ops-sso"])
    index = site.node.store.index
    assert (await site.login(await site.browse())).user == "alice@sso"
    assert site.node.store.index == index, "a login by itself writes nothing"
    verify = access_pb2.VerifyRequest(csrf_token=found.csrf_token)
    cookie = (("authorization", f"PVEAuthCookie={found.ticket}"),)
    assert (await site.access.Verify(verify, metadata=cookie, timeout=5)).user == "alice@sso"
    with raises(errors.Unauthenticated):
        await site.login(brought)  # single-use code
    with raises(errors.Unauthenticated):
        await site.access.Login(access_pb2.LoginRequest(user="alice@sso", password="x"), timeout=10)
    await site.access.UpdateUser(access_pb2.UpdateUserRequest(user="alice@sso", enabled=False), timeout=5)
    with raises(errors.Unauthenticated):
        await site.login(await site.browse())
    assert SECRET.encode() not in site.node.store.entries["domains.cfg"].content


async def test_changing_a_second_factor_needs_a_recent_login(site: Site, raises: Any) -> None:
    await site.realm(autocreate="1")
    ticket = (await site.login(await site.browse())).ticket
    request, metadata = access_pb2.AddRecoveryCodesRequest(), (("authorization", f"PVEAuthCookie={ticket}"),)
    await site.access.AddRecoveryCodes(request, metadata=metadata, timeout=10)
    site.node.agent.registry.access.register.now = lambda: time.time() + 610
    with raises(errors.PermissionDenied, "ten minutes"):
        await site.access.AddRecoveryCodes(request, metadata=metadata, timeout=10)


async def test_mismatched_login_parameters_are_rejected(site: Site, raises: Any) -> None:
    await site.realm(autocreate="1")
    mine, others = await site.browse(), await site.browse()
    for wrong in (
        {"state": mine["state"], "code": others["code"]},  # another login's code: wrong verifier and nonce
        {"state": mine["state"][:-1] + "!", "code": mine["code"]},
        {"state": mine["state"].replace("sso", "pam"), "code": mine["code"]},
        {"state": "", "code": mine["code"]},
        {"state": mine["state"], "code": ""},
    ):
        with raises(errors.Unauthenticated):
            await site.login(wrong)
    with raises(errors.Unauthenticated):
        await site.login(mine, page="https://evil.example.org")
    # A leaked redirect URL is useless without the browser key.
    stolen = access_pb2.LoginByOpenIdRequest(state=mine["state"], code=mine["code"], redirect_url=PAGE)
    with raises(errors.Unauthenticated):
        await site.access.LoginByOpenId(stolen, timeout=20)
    # Without PKCE the provider accepts the code, so the nonce check must reject it.
    url = urlsplit(await site.url())
    query = {name: value for name, (value,) in parse_qs(url.query).items() if not name.startswith("code_")}
    changed = url._replace(query=urlencode({**query, "nonce": "another"})).geturl()
    with raises(errors.Unauthenticated):
        await site.login(await site.browse(changed))
    assert (await site.login(mine)).user == "alice@sso"


async def test_unknown_user_or_invalid_name_is_rejected(site: Site, idp: Idp, raises: Any) -> None:
    await site.realm()
    with raises(errors.Unauthenticated):
        await site.login(await site.browse())
    await site.access.CreateUser(access_pb2.CreateUserRequest(user="alice@sso"), timeout=5)
    assert (await site.login(await site.browse())).user == "alice@sso"
    idp.present = "3"
    with raises(errors.Unauthenticated, "invalid user name"):
        await site.login(await site.browse())
    with raises(errors.Refused, "cannot be changed"):
        request = realm_pb2.UpdateRealmRequest(realm="sso", options={"username-claim": "email"})
        await site.realms.UpdateRealm(request, timeout=5)
    await site.realms.DeleteRealm(realm_pb2.DeleteRealmRequest(realm="sso"), timeout=5)
    with raises(errors.NotFound):
        await site.url()
    # An unverified email address would allow impersonation.
    await site.realm(**{"username-claim": "email", "autocreate": "1"})
    idp.present = "2"
    with raises(errors.Unauthenticated, "verified"):
        await site.login(await site.browse())


async def test_provider_failure_details_are_hidden_before_login(site: Site, raises: Any) -> None:
    with raises(errors.InvalidInput, "issuer"):
        await site.realm(**{"issuer-url": "http://id.example.org"})
    await site.realm(capath="/etc/ssl/certs/ca-certificates.crt")
    for page in ("", "https://[", "javascript:alert(1)", "https://a#b"):
        with raises(errors.InvalidInput):
            await site.access.GetOpenIdUrl(access_pb2.GetOpenIdUrlRequest(realm="sso", redirect_url=page), timeout=5)
    with raises(errors.Timeout):
        await site.url()
    await site.realms.DeleteRealm(realm_pb2.DeleteRealmRequest(realm="sso"), timeout=5)
    await site.realm(**{"issuer-url": "https://127.0.0.1:9"})
    with raises(errors.Timeout, "realm sso is unavailable"):
        await site.url()


async def test_a_login_keeps_only_the_groups_that_it_confirms(site: Site, monkeypatch: pytest.MonkeyPatch) -> None:
    await site.realm(**{"autocreate": "1", "groups-claim": "groups", "groups-autocreate": "1", "groups-overwrite": "1"})
    for claim, groups in (({"groups": ["admins"]}, ["admins-sso"]), ({}, []), ({"groups": "ops"}, ["ops-sso"])):
        monkeypatch.setitem(PEOPLE, "1", {"preferred_username": "alice", **claim})
        await site.login(await site.browse())
        assert [*(await site.user("alice@sso")).groups] == groups
