"""Tickets, CSRF tokens, login throttling and secret files."""

from typing import Any

import argon2
import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from agent.access.authn import passwords, secret_files, tickets
from agent.access.authn.passwords import check_new, hash_password, is_password
from agent.access.authn.throttle import LoginThrottle
from agent.access.authn.tickets import KeyRing, csrf_token, is_csrf_token, issue, verify
from kvorum.errors import ConfigError, InvalidInput, Unauthenticated

NOW = 1_700_000_000.0
RING = KeyRing().rotated(b"a" * 32, now=NOW)
TICKET = issue(RING, "alice@pve", now=NOW)


def is_good(ring: KeyRing, ticket: str, *, now: float = NOW, revoked: dict[str, int] | None = None) -> bool:
    try:
        return bool(verify(ring, ticket, now=now, revoked=revoked or {}))
    except Unauthenticated as error:
        assert "invalid PVE ticket" in error.message
        return False


def test_ticket_names_user_and_is_valid_for_two_hours() -> None:
    assert TICKET.startswith("PVE:alice@pve:6553F100::")
    assert verify(RING, TICKET, now=NOW + 7199, revoked={}).user == "alice@pve"
    assert not is_good(RING, TICKET, now=NOW + 7200)
    assert is_good(RING, TICKET, now=NOW - 300)
    assert not is_good(RING, TICKET, now=NOW - 301)


def test_ticket_survives_only_one_key_rotation() -> None:
    second = RING.rotated(b"b" * 32, now=NOW + 60)
    assert is_good(second, TICKET)
    assert issue(second, "alice@pve", now=NOW) != TICKET
    assert not is_good(second.rotated(b"c" * 32, now=NOW + 120), TICKET)
    assert not is_good(KeyRing(), TICKET)


def test_key_rotation_is_daily() -> None:
    assert KeyRing().is_due(NOW)
    assert not RING.is_due(NOW + 86399)
    assert RING.is_due(NOW + 86400)


def test_revocation_affects_only_earlier_tickets() -> None:
    revoked = {"alice@pve": int(NOW)}
    assert not is_good(RING, TICKET, revoked=revoked)
    assert is_good(RING, TICKET, revoked={"bob@pve": int(NOW)})
    again = issue(RING, "alice@pve", now=NOW, not_before=revoked["alice@pve"])
    assert is_good(RING, again, revoked=revoked)


@settings(max_examples=100)
@given(st.integers(0, len(TICKET) - 1), st.characters(min_codepoint=32, max_codepoint=126))
def test_a_ticket_with_any_character_changed_is_refused(at: int, character: str) -> None:
    forged = TICKET[:at] + character + TICKET[at + 1 :]
    # The last base64 digit before the padding has unused bits.
    assert forged == TICKET or not is_good(RING, forged)


@pytest.mark.parametrize(
    "text", ["", "PVE:", "PVE:alice@pve:6553F100::", TICKET + "\n", " " + TICKET, TICKET * 50, "ä"]
)
def test_malformed_ticket_is_rejected(text: str) -> None:
    assert not is_good(RING, text)


def test_csrf_token_is_per_user_and_invalid_as_ticket() -> None:
    token = csrf_token(RING, "alice@pve", now=NOW)
    assert is_csrf_token(RING, token, "alice@pve", now=NOW + 7000)
    assert not is_csrf_token(RING, token, "bob@pve", now=NOW)
    assert not is_csrf_token(RING, token, "alice@pve", now=NOW + 7200)
    assert not is_csrf_token(RING, TICKET, "alice@pve", now=NOW)
    stamp, _, signature = token.partition(":")
    assert not is_good(RING, f"PVE:alice@pve:{stamp}::{signature}")


def test_keys_round_trip_and_corrupt_file_gives_remedy() -> None:
    assert KeyRing.parse(RING.render(), "x") == RING
    assert KeyRing.parse(b"", "x") == KeyRing()
    for content in (b"{", b'{"keys":[{"secret":"YQ==","made_at":1}]}', b"\xff", b"[]"):
        with pytest.raises(ConfigError) as caught:
            KeyRing.parse(content, "priv/ticket-keys.json")
        assert "remove the file" in caught.value.remedy


def test_delay_grows_with_failures_from_one_address() -> None:
    attempts = LoginThrottle()
    waits = []
    for _ in range(16):
        attempts.failed("alice@pve", "10.0.0.1", now=NOW)
        waits.append(attempts.wait_s("alice@pve", "10.0.0.1", now=NOW))
    assert waits == [0, 0, 0, 0, 0, 1, 2, 4, 8, 16, 32, 64, 128, 256, 300, 300]
    with pytest.raises(Unauthenticated) as caught:
        attempts.require_not_throttled("alice@pve", "10.0.0.1", now=NOW + 100)
    assert caught.value.details["retry_after"] == "200"
    attempts.require_not_throttled("alice@pve", "10.0.0.1", now=NOW + 300)
    attempts.require_not_throttled("alice@pve", "10.0.0.2", now=NOW)
    attempts.require_not_throttled("bob@pve", "10.0.0.1", now=NOW)
    attempts.succeeded("alice@pve", "10.0.0.1")
    attempts.require_not_throttled("alice@pve", "10.0.0.1", now=NOW)


def test_distributed_guessing_is_throttled_without_long_lockout() -> None:
    attempts = LoginThrottle()
    for number in range(80):
        attempts.failed("alice@pve", f"10.0.0.{number}", now=NOW)
    assert attempts.wait_s("alice@pve", "192.0.2.1", now=NOW) == 60
    assert attempts.wait_s("alice@pve", "192.0.2.1", now=NOW + 3600) == 0


def test_failure_table_is_bounded() -> None:
    attempts = LoginThrottle()
    for number in range(11_000):
        attempts.failed(f"u{number}@pve", "a", now=NOW)
    assert len(attempts._failures) == 10_000


def test_secret_files_round_trip() -> None:
    hashes = {"alice": "$argon2id$v=19$m=8,t=1,p=1$c29tZXNhbHQ$x", "bob": "y"}
    assert secret_files.parse_shadow(secret_files.render_shadow(hashes)) == hashes
    tokens = {"alice@pve!ci": secret_files.hash_token("s3cret")}
    assert secret_files.parse_tokens(secret_files.render_tokens(tokens)) == tokens
    assert "s3cret" not in secret_files.render_tokens(tokens).decode()
    assert secret_files.is_token_secret(tokens["alice@pve!ci"], "s3cret")
    for hashed in ("", "s3cret", secret_files.hash_token("other"), "sha256:"):
        assert not secret_files.is_token_secret(hashed, "s3cret")
    assert not secret_files.is_token_secret("", "")
    revoked = {"alice@pve": 5}
    assert secret_files.parse_revoked(secret_files.render_revoked(revoked)) == revoked
    with pytest.raises(ConfigError):
        secret_files.parse_revoked(b"[1]")


async def test_passwords_use_argon2id_and_missing_hash_never_matches(monkeypatch: Any) -> None:
    real = passwords._hasher()
    assert (real.type, real.memory_cost, real.time_cost) == (argon2.Type.ID, 64 * 1024, 3)
    quick = argon2.PasswordHasher(time_cost=1, memory_cost=8, parallelism=1)
    monkeypatch.setattr(passwords, "_hasher", lambda: quick)
    passwords._dummy_hash.cache_clear()
    hashed = await hash_password("correct horse")
    assert hashed.startswith("$argon2id$")
    assert await is_password(hashed, "correct horse")
    assert not await is_password(hashed, "correct horsf")
    for nothing in ("", "!", "*", "$argon2id$"):
        assert not await is_password(nothing, "a password that nobody has")
    assert not await is_password(hashed, "x" * 5000)
    with pytest.raises(InvalidInput) as caught:
        check_new("short")
    assert caught.value.field == "password"
    assert "short" not in caught.value.message


def test_key_outlasts_ticket_lifetime() -> None:
    assert tickets.LIFETIME_S < tickets.KEY_LIFETIME_S


@pytest.mark.parametrize("ahead_s", [3, 200, 7200, 366 * 86_400])
def test_a_revocation_in_the_future_ends_only_earlier_tickets(ahead_s: int) -> None:
    at = int(NOW) + ahead_s
    ticket = issue(RING, "alice@pve", now=NOW, not_before=at)
    asked = tickets.challenge(RING, "alice@pve", "{}", now=NOW, not_before=at)
    assert verify(RING, ticket, now=NOW, revoked={"alice@pve": at}).issued_at > at
    assert tickets.is_challenge(RING, asked, "alice@pve", now=NOW, revoked={"alice@pve": at})
    assert not is_good(RING, TICKET, revoked={"alice@pve": at})
    assert not is_good(RING, ticket, revoked={"alice@pve": at + 1})
    assert not tickets.is_challenge(RING, asked, "alice@pve", now=NOW, revoked={"alice@pve": at + 1})
    assert not is_good(RING, ticket, now=NOW + 7300, revoked={"alice@pve": at})


def test_a_key_and_failures_from_the_future_do_not_last() -> None:
    assert RING.is_due(NOW - 366 * 86_400)
    throttle = LoginThrottle()
    for _ in range(9):
        throttle.failed("alice@pve", "a", now=NOW + 7200)
    assert throttle.wait_s("alice@pve", "a", now=NOW) == 0
