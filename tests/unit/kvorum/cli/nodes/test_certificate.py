"""`kvorum certificate` against a fake API."""

from pathlib import Path
from types import SimpleNamespace
from typing import Any

import pytest
from click.testing import CliRunner, Result

from kvorum.cli.nodes.certificate import certificate
from kvorum.errors import AlreadyExists
from kvorum.v1 import certificate_pb2 as pb

OWN = pb.Certificate(
    kind=pb.CERTIFICATE_KIND_OWN, served=True, names=["web.example"], issuer="CN=x", fingerprint="ab" * 32
)


class FakeCertificates:
    def __init__(self) -> None:
        self.asked: list[Any] = []

    def list(self, node: str) -> list[pb.Certificate]:
        self.asked.append(node)
        return [OWN]

    def set(self, chain: str, key: str, *, node: str, force: bool) -> pb.Certificate:
        self.asked.append((chain, key, node, force))
        return OWN

    def delete(self, node: str) -> None:
        self.asked.append(node)


@pytest.fixture
def api() -> FakeCertificates:
    return FakeCertificates()


class FakeAcme:
    def __init__(self) -> None:
        self.asked: list[Any] = []
        self.there: list[pb.Certificate] = []

    def directory(self, directory: str) -> Any:
        return SimpleNamespace(tos_url="https://ca.example/terms")

    def register(self, contact: tuple[str, ...], **rest: Any) -> str:
        self.asked.append((contact, rest["tos_url"], rest["binding"]))
        return "UPID"

    def settings(self, node: str) -> Any:
        return SimpleNamespace(names=["old.example"], account="corp", plugin="office")

    def set_names(self, names: tuple[str, ...], *, account: str, node: str, plugin: str) -> None:
        self.asked.append((names, account, plugin, node))

    def list(self, node: str) -> list[pb.Certificate]:
        return self.there

    def order(self, node: str, *, force: bool) -> str:
        self.asked.append((node, force))
        return "UPID"


def run(api: Any, *words: str, said: str = "") -> Result:
    session = SimpleNamespace(client=SimpleNamespace(certificates=api, acme=api))
    return CliRunner().invoke(certificate, list(words), obj=session, input=said, catch_exceptions=False)


def test_list_marks_served_certificate(api: FakeCertificates) -> None:
    row = run(api, "show", "--node", "n1").stdout.splitlines()[1].split()
    assert row[:2] == ["own", "yes"] and row[-3:] == ["web.example", "CN=x", "ab" * 8]
    assert api.asked == ["n1"]


def test_a_key_comes_from_a_file_or_the_standard_input(api: FakeCertificates, tmp_path: Path) -> None:
    chain, key = tmp_path / "chain.pem", tmp_path / "key.pem"
    chain.write_text("chain")
    key.write_text("key")
    assert "web.example" in run(api, "set", str(chain), "--key", str(key), "--force").stdout
    run(api, "set", str(chain), "--key", "-", "--node", "n2", said="typed")
    run(api, "set", str(chain))
    assert api.asked == [("chain", "key", "", True), ("chain", "typed", "n2", False), ("chain", "", "", False)]


def test_register_requires_accepting_terms_first() -> None:
    acme = FakeAcme()
    refused = run(acme, "register", "a@example.org", "--no-wait", said="n\n")
    assert refused.exit_code == 1 and "https://ca.example/terms" in refused.output and not acme.asked
    words = ("register", "a@example.org", "--no-wait", "--binding-id", "me")
    assert run(acme, *words, said="y\nhidden\n").exit_code == 0
    assert acme.asked == [(("a@example.org",), "https://ca.example/terms", ("me", "hidden"))]


def test_order_defaults_to_previous_domains() -> None:
    acme = FakeAcme()
    assert run(acme, "order", "a.example", "--node", "n1", "--no-wait").stdout == "UPID\n"
    run(acme, "order", "--force", "--no-wait")
    assert acme.asked == [(("a.example",), "corp", "office", "n1"), ("n1", False), ("", True)]
    acme.there = [OWN]
    with pytest.raises(AlreadyExists):
        run(acme, "order", "b.example")
    assert len(acme.asked) == 3
