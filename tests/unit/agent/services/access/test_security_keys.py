"""WebAuthn through a real agent with a software key: registration, login, and clone and replay detection."""

import base64
import hashlib
import json
import os
from dataclasses import dataclass, field
from typing import Any
from urllib.parse import unquote

import cbor2
import pytest_asyncio
from argon2 import PasswordHasher
from cryptography.hazmat.primitives import hashes
from cryptography.hazmat.primitives.asymmetric import ec

from agent.access.authn import passwords
from kvorum import errors
from kvorum.v1 import access_pb2 as pb
from kvorum.v1 import cluster_pb2, store_pb2
from kvorum.v1.access_pb2_grpc import AccessServiceStub

PASSWORD, ALICE = "correct horse", "alice@pve"
PAGE = "https://n2.example.org:8006"


def b64(content: bytes) -> str:
    return base64.urlsafe_b64encode(content).decode().rstrip("=")


@dataclass
class Key:
    """An authenticator and a browser at `origin`."""

    origin: str = PAGE
    counter: int = 0
    id: bytes = field(default_factory=lambda: os.urandom(32))
    private: ec.EllipticCurvePrivateKey = field(default_factory=lambda: ec.generate_private_key(ec.SECP256R1()))

    def create(self, options: str) -> str:
        asked = json.loads(options)["publicKey"]
        numbers = self.private.public_key().public_numbers()
        public = {1: 2, 3: -7, -1: 1, -2: numbers.x.to_bytes(32, "big"), -3: numbers.y.to_bytes(32, "big")}
        about = bytes(16) + len(self.id).to_bytes(2, "big") + self.id + cbor2.dumps(public)
        data = self._data(asked["rp"]["id"], 0x41) + about
        made = cbor2.dumps({"fmt": "none", "attStmt": {}, "authData": data})
        return self._answer(clientDataJSON=self._client("webauthn.create", asked), attestationObject=made)

    def get(self, ticket: str) -> str:
        """Return the login assertion."""
        asked = json.loads(unquote(ticket.split(":")[1].removeprefix("!tfa!")))["webauthn"]["publicKey"]
        assert b64(self.id) in [one["id"] for one in asked["allowCredentials"]]
        self.counter += 1
        data, client = self._data(asked["rpId"], 0x01), self._client("webauthn.get", asked)
        signature = self.private.sign(data + hashlib.sha256(client).digest(), ec.ECDSA(hashes.SHA256()))
        return f"webauthn:{self._answer(clientDataJSON=client, authenticatorData=data, signature=signature)}"

    def _data(self, rp_id: str, flags: int) -> bytes:
        return hashlib.sha256(rp_id.encode()).digest() + bytes([flags]) + self.counter.to_bytes(4, "big")

    def _client(self, kind: str, asked: dict[str, Any]) -> bytes:
        return json.dumps({"type": kind, "challenge": asked["challenge"], "origin": self.origin}).encode()

    def _answer(self, **response: bytes) -> str:
        reported = {name: b64(value) for name, value in response.items()}
        return json.dumps({"id": b64(self.id), "rawId": b64(self.id), "type": "public-key", "response": reported})


class Site:
    def __init__(self, node: Any) -> None:
        self.node, self._stub = node, AccessServiceStub(node.channel)

    def __getattr__(self, method: str) -> Any:
        async def call(**fields: Any) -> Any:
            return await getattr(self._stub, method)(getattr(pb, f"{method}Request")(**fields), timeout=10)

        return call

    async def put(self, path: str, content: str) -> None:
        store = self.node.store
        await store.note(path)
        store.entries[path] = store_pb2.Entry(path=path, content=content.encode(), version=store.index)

    async def add(self, key: Key, user: str = ALICE) -> str:
        options = (await self.BeginWebAuthn(user=user)).options
        return str((await self.AddWebAuthn(user=user, credential=key.create(options), description="blue")).id)

    async def prove(self, answer: str, ticket: str) -> str:
        return str((await self.Login(user=ALICE, password=answer, challenge=ticket)).csrf_token)


@pytest_asyncio.fixture
async def site(world: Any, monkeypatch: Any) -> Site:
    quick = PasswordHasher(time_cost=1, memory_cost=8, parallelism=1)
    monkeypatch.setattr(passwords, "_hasher", lambda: quick)
    node = await world.node()
    await node.cluster.BootstrapCluster(cluster_pb2.BootstrapClusterRequest(cluster_name="test", address=node.address))
    made = Site(node)
    await made.CreateUser(user=ALICE, password=PASSWORD)
    await made.CreateUser(user="bob@pve", password=PASSWORD)
    return made


async def test_security_key_follows_password_and_cannot_be_replayed(site: Site, raises: Any) -> None:
    with raises(errors.Refused, "WebAuthn is not configured"):
        await site.BeginWebAuthn(user=ALICE)
    await site.put("datacenter.cfg", "webauthn: id=example.org\n")
    key = Key()
    added = await site.add(key)
    (reported,) = (await site.ListSecondFactors(user=ALICE)).factors
    assert (reported.id, reported.kind, reported.description, reported.usable) == (added, "webauthn", "blue", True)
    assert [(one.user, len(one.factors)) for one in (await site.ListAllSecondFactors()).users] == [(ALICE, 1)]

    asked = await site.Login(user=ALICE, password=PASSWORD)
    assert list(asked.second_factors) == ["webauthn"]
    answer = key.get(asked.ticket)
    assert await site.prove(answer, asked.ticket)
    with raises(errors.Unauthenticated):  # replayed
        await site.prove(answer, asked.ticket)
    # A cloned key with a stale counter.
    copied = Key(id=key.id, private=key.private, counter=0)
    asked = await site.Login(user=ALICE, password=PASSWORD)
    with raises(errors.Unauthenticated):
        await site.prove(copied.get(asked.ticket), asked.ticket)
    assert await site.prove(key.get(asked.ticket), asked.ticket)

    await site.UpdateSecondFactor(user=ALICE, id=added, enabled=False, description="in the safe")
    with raises(errors.Unauthenticated):  # the only factor is disabled
        await site.Login(user=ALICE, password=PASSWORD)
    await site.RemoveSecondFactor(user=ALICE, id=added)
    assert (await site.Login(user=ALICE, password=PASSWORD)).csrf_token


async def test_key_is_bound_to_user_origin_and_purpose(site: Site, raises: Any) -> None:
    await site.put("datacenter.cfg", "webauthn: id=example.org\n")
    key, options = Key(), (await site.BeginWebAuthn(user=ALICE)).options
    with raises(errors.InvalidInput, "challenge is invalid"):
        await site.AddWebAuthn(user="bob@pve", credential=key.create(options))
    for origin in ("https://example.org.evil.net", "http://n1.example.org", "https://notexample.org"):
        with raises(errors.InvalidInput, "not allowed for example.org"):
            await site.AddWebAuthn(user=ALICE, credential=Key(origin=origin).create(options))
    for nonsense in ("", "{}", "[]", "x" * 20_000, '{"response":{"clientDataJSON":"eyJ9"}}'):
        with raises(errors.InvalidInput):
            await site.AddWebAuthn(user=ALICE, credential=nonsense)
    await site.add(key)
    with raises(errors.AlreadyExists):
        await site.add(key)
    await site.add(Key(), "bob@pve")
    hers = await site.Login(user=ALICE, password=PASSWORD)
    his = await site.Login(user="bob@pve", password=PASSWORD)
    answer = key.get(hers.ticket)
    with raises(errors.Unauthenticated):
        await site.prove(answer, his.ticket)
    with raises(errors.Unauthenticated):
        await site.Login(user="bob@pve", password=answer, challenge=his.ticket)
    stolen = Key(id=key.id)  # right ID, wrong private key
    with raises(errors.Unauthenticated):
        await site.prove(stolen.get(hers.ticket), hers.ticket)
    assert await site.prove(answer, hers.ticket)
    await site.put("datacenter.cfg", "")
    with raises(errors.Unauthenticated):  # no relying party is set, and the password is not enough
        while (await site.Login(user=ALICE, password=PASSWORD)).second_factors:
            pass
