"""OpenID Connect client: discovery, code exchange and claims retrieval.

Authlib validates the claims and joserfc the signature. Only asymmetric algorithms are accepted, so a public key cannot
be used to forge a token. Responses have time and size limits, and redirects are not followed.
"""

import asyncio
import json
import logging
import ssl
import time
from collections import defaultdict
from collections.abc import Mapping
from dataclasses import dataclass
from typing import TYPE_CHECKING, Any
from urllib.parse import quote

from kvorum.errors import InvalidInput, KvorumError, Unauthenticated, Unreachable

from .config import RealmConfig, check_issuer
from .openid_state import Attempt

if TYPE_CHECKING:
    import aiohttp

log = logging.getLogger(__name__)

TIMEOUT_S = 10.0
RESPONSE_MAX = 1024 * 1024
# Cache discovery results and failures, because unauthenticated clients can request login URLs at any rate.
DISCOVERY_TTL_S = 300.0
FAILURE_TTL_S = 5.0
CLOCK_SKEW_S = 60
ALGORITHMS = ("RS256", "RS384", "RS512", "PS256", "PS384", "PS512", "ES256", "ES384", "ES512", "EdDSA")

Claims = Mapping[str, Any]


@dataclass(frozen=True, slots=True)
class _CachedDiscovery:
    """A cached discovery document or error, valid for one realm configuration."""

    realm: RealmConfig
    answer: Claims | KvorumError
    at: float

    def is_for(self, realm: RealmConfig) -> bool:
        kept_s = FAILURE_TTL_S if isinstance(self.answer, KvorumError) else DISCOVERY_TTL_S
        return self.realm == realm and time.monotonic() - self.at < kept_s


class Providers:
    def __init__(self) -> None:
        self._known: dict[str, _CachedDiscovery] = {}
        self._asking: defaultdict[str, asyncio.Lock] = defaultdict(asyncio.Lock)

    async def login_url(self, realm: RealmConfig, attempt: Attempt, redirect_url: str) -> str:
        """Return the provider's authorization URL. Raises Unreachable."""
        from authlib.oauth2.rfc6749.parameters import prepare_grant_uri
        from authlib.oauth2.rfc7636 import create_s256_code_challenge

        metadata = await self._metadata(realm)
        asked = {"prompt": realm.options.get("prompt"), "acr_values": realm.options.get("acr-values")}
        scopes = {"openid": None} | dict.fromkeys(
            realm.options.get("scopes", "email profile").replace(",", " ").split()
        )
        return str(
            prepare_grant_uri(
                _endpoint(metadata, "authorization_endpoint"),
                client_id=realm.options["client-id"],
                response_type="code",
                redirect_uri=redirect_url,
                scope=" ".join(scopes),
                state=attempt.state,
                nonce=attempt.nonce,
                code_challenge=create_s256_code_challenge(attempt.verifier),
                code_challenge_method="S256",
                **{name: value for name, value in asked.items() if value},
            )
        )

    async def claims(self, realm: RealmConfig, attempt: Attempt, code: str, redirect_url: str, secret: str) -> Claims:
        """Exchange the authorization code for the user's claims. Raises Unauthenticated or Unreachable."""
        from aiohttp import encode_basic_auth

        metadata, client = await self._metadata(realm), realm.options["client-id"]
        form = {
            "grant_type": "authorization_code",
            "code": code,
            "redirect_uri": redirect_url,
            "client_id": client,
            "code_verifier": attempt.verifier,
        }
        headers = {}
        methods = metadata.get("token_endpoint_auth_methods_supported") or ["client_secret_basic"]
        if secret and "client_secret_basic" in methods:
            # RFC 6749, 2.3.1 requires URL-encoding both parts first.
            headers["Authorization"] = encode_basic_auth(quote(client, safe=""), quote(secret, safe=""))
        elif secret:
            form["client_secret"] = secret
        async with await _session(realm) as session:
            answer = await _request_json(
                session, "POST", _endpoint(metadata, "token_endpoint"), data=form, headers=headers
            )
            keys = await _request_json(session, "GET", _endpoint(metadata, "jwks_uri"))
            found = _verified(answer, keys, issuer=metadata["issuer"], client=client, nonce=attempt.nonce)
            if realm.flag("query-userinfo", True) and metadata.get("userinfo_endpoint"):
                bearer = {"Authorization": f"Bearer {answer.get('access_token', '')}"}
                more = await _request_json(session, "GET", _endpoint(metadata, "userinfo_endpoint"), headers=bearer)
                if more.get("sub") != found["sub"]:
                    raise Unauthenticated("the provider's userinfo subject does not match the ID token")
                found = {**more, **found}
        return found

    async def _metadata(self, realm: RealmConfig) -> Claims:
        """Return the cached discovery document; concurrent callers share one fetch. Raises Unreachable or Unauthenticated."""
        async with self._asking[realm.name]:
            known = self._known.get(realm.name)
            if known is None or not known.is_for(realm):
                answer: Claims | KvorumError
                try:
                    answer = await _metadata_of(realm)
                except KvorumError as error:
                    answer = error
                known = self._known[realm.name] = _CachedDiscovery(realm, answer, time.monotonic())
        if isinstance(known.answer, KvorumError):
            raise known.answer.with_traceback(None)
        return known.answer


async def check_provider(realm: RealmConfig) -> None:
    """Raise Unreachable unless the issuer URL leads to a provider. Only a login can test the client ID and secret."""
    try:
        await _metadata_of(realm)
    except Unauthenticated:
        raise Unreachable(
            "the issuer URL has no OpenID configuration", remedy="copy the URL from the provider"
        ) from None


async def _metadata_of(realm: RealmConfig) -> Claims:
    """Fetch the discovery document and check its issuer. Raises Unreachable or Unauthenticated."""
    issuer = realm.options["issuer-url"]
    async with await _session(realm) as session:
        found = await _request_json(session, "GET", f"{issuer.rstrip('/')}/.well-known/openid-configuration")
    if str(found.get("issuer", "")).rstrip("/") != issuer.rstrip("/"):
        raise Unreachable(
            f"the provider of realm {realm.name} reports a different issuer: {str(found.get('issuer'))[:100]!r}",
            remedy=f"set issuer-url to that, if it is right: kvorum realm set {realm.name} issuer-url=…",
        )
    return found


def _verified(answer: Claims, keys: Any, *, issuer: str, client: str, nonce: str) -> dict[str, Any]:
    """Verify the ID token and return its claims. Raises Unauthenticated."""
    from authlib.oidc.core import CodeIDToken
    from joserfc import jwt
    from joserfc.jwk import KeySet

    try:
        token = jwt.decode(str(answer.get("id_token", "")), KeySet.import_key_set(keys), algorithms=ALGORITHMS)
        claims = CodeIDToken(
            token.claims,
            token.header,
            {"iss": {"essential": True, "value": issuer}, "aud": {"essential": True, "value": client}},
            {"nonce": nonce, "client_id": client, "access_token": answer.get("access_token")},
        )
        claims.validate(leeway=CLOCK_SKEW_S)
    except Exception as error:  # the libraries raise many exception types on untrusted input
        log.warning("rejected an ID token: %s", error)
        raise Unauthenticated("the provider's ID token is not valid", remedy="log in again") from None
    return dict(claims)


async def _session(realm: RealmConfig) -> "aiohttp.ClientSession":
    """Create an HTTP session that trusts the realm's `capath` or else the system CAs. Raises Unreachable."""
    import aiohttp

    try:
        # Loading the system CAs would block the event loop for about 50 ms.
        trusted = await asyncio.to_thread(ssl.create_default_context, cafile=realm.options.get("capath"))
    except OSError as error:
        raise Unreachable(f"cannot read the CA certificates of realm {realm.name}: {error}") from error
    connector = aiohttp.TCPConnector(ssl=trusted)
    return aiohttp.ClientSession(connector=connector, timeout=aiohttp.ClientTimeout(total=TIMEOUT_S))


async def _request_json(session: "aiohttp.ClientSession", method: str, url: str, **options: Any) -> dict[str, Any]:
    """Send a request and return the JSON response. Raises Unauthenticated on a 4xx status, Unreachable on other errors."""
    import aiohttp

    try:
        async with session.request(method, url, allow_redirects=False, **options) as response:
            body = await _read_body(response.content)
            found = json.loads(body) if 200 <= response.status < 300 else {}
            if 400 <= response.status < 500:
                log.warning(
                    "%s rejected the request (%d): %s", url, response.status, body[:300].decode(errors="replace")
                )
                raise Unauthenticated("the provider rejected the login", remedy="log in again")
            if response.status >= 300 or not isinstance(found, dict):
                raise Unreachable(f"unexpected response from {url}: HTTP {response.status}")
    except KvorumError:
        raise
    except (aiohttp.ClientError, TimeoutError, OSError, ValueError, RecursionError) as error:
        raise Unreachable(f"request to {url} failed: {str(error) or type(error).__name__}") from error
    return found


async def _read_body(content: "aiohttp.StreamReader") -> bytes:
    """Read the response body to its end. Raises ValueError if it exceeds the size limit."""
    body = b""
    while part := await content.readany():
        body += part
        if len(body) > RESPONSE_MAX:
            raise ValueError(f"more than {RESPONSE_MAX} bytes")
    return body


def _endpoint(metadata: Claims, name: str) -> str:
    """Return an endpoint URL from the metadata, validated like the issuer URL. Raises Unreachable."""
    url = str(metadata.get(name, ""))
    try:
        return check_issuer(name, url.partition("?")[0]) and url
    except InvalidInput as error:
        raise Unreachable(f"the provider's {name} is missing or insecure: {error.message}") from None
