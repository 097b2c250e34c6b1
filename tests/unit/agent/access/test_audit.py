"""The audit log: tamper-evident, bounded and free of secrets."""

import asyncio
import os
import threading
from pathlib import Path
from typing import Any

import pytest

from agent.access import audit_log
from agent.access.audit_log import AuditLog, is_recorded, request_fields
from agent.access.authz.policy import POLICY
from agent.access.authz.rule import AUTHENTICATED, SEES_CLUSTER
from agent.access.caller import LOCAL_ROOT, Caller, CallerKind
from kvorum.audit import BEGINNING, Record, followed_by, parse, verify
from kvorum.v1 import access_pb2, cluster_pb2, config_pb2, guest_pb2, ha_pb2, realm_pb2, storage_pb2

START = "/kvorum.v1.GuestService/StartGuest"
ALICE = Caller(CallerKind.user, "alice@pve", via="n2", client="192.0.2.7")


def chain(length: int) -> list[Record]:
    found: list[Record] = []
    for number in range(length):
        facts = dict.fromkeys(("node", "author", "client", "via", "method", "result"), "x")
        numbers = dict.fromkeys(("time_ms", "index_before", "index_after"), number)
        found.append(
            followed_by(found[-1] if found else None, facts={**facts, **numbers, "what": {"b": "1", "a": "2"}})
        )
    return found


def lines(records: list[Record]) -> list[bytes]:
    return [record.render() for record in records]


def test_intact_chain_verifies_from_any_record() -> None:
    records = chain(5)
    assert records[0].previous == BEGINNING
    assert verify(lines(records)) == (records[-1], None)
    assert verify(lines(records[2:])) == (records[-1], None)
    assert verify([]) == (None, None)
    assert parse(records[3].render()) == records[3]


@pytest.mark.parametrize(
    ("damage", "line", "words"),
    [
        (lambda found: found[:2] + found[3:], 3, "does not follow"),
        (lambda found: [*found[:2], found[1], *found[2:]], 3, "does not follow"),
        (lambda found: [found[1], found[0], *found[2:]], 2, "does not follow"),
        (lambda found: [*found[:2], found[2].replace(b'"author":"x"', b'"author":"y"'), *found[3:]], 3, "was changed"),
        (lambda found: [*found[:2], found[2].replace(b'"a":"2"', b'"a":"3"'), *found[3:]], 3, "was changed"),
        (lambda found: [*found[:2], b"{}\n", *found[3:]], 3, "invalid audit record"),
        (lambda found: [*found[:2], b"\xff\n", *found[3:]], 3, "invalid audit record"),
    ],
)
def test_tampering_is_detected(damage: Any, line: int, words: str) -> None:
    _, broken = verify(damage(lines(chain(5))))
    assert broken is not None
    assert (broken.line, words in broken.why) == (line, True)


def test_rehashed_forgery_breaks_chain_at_next_record() -> None:
    records = chain(5)
    forged = followed_by(records[1], facts={**facts_of(records[2]), "author": "somebody else"})
    assert forged.is_whole
    _, broken = verify(lines([*records[:2], forged, *records[3:]]))
    assert broken is not None
    assert broken.line == 4


def facts_of(record: Record) -> dict[str, object]:
    return {
        name: getattr(record, name) for name in record.__struct_fields__ if name not in ("number", "previous", "hash")
    }


async def index() -> int:
    return 7


def log_in(directory: Path) -> AuditLog:
    return AuditLog(directory / "audit", node=lambda: "n1", index=index)


async def add(log: AuditLog, vmid: int, result: str = "OK") -> None:
    request = guest_pb2.StartGuestRequest(name=f"guests/{vmid}")
    await log.add(ALICE, START, request, result=result, index_before=5)


async def test_record_has_author_request_origin_and_result(tmp_path: Path) -> None:
    log = log_in(tmp_path)
    await add(log, 100)
    await add(log, 101, "LOCKED")
    first, second = await log.records(after=0, limit=10)
    assert (first.author, first.client, first.via, first.node) == ("alice@pve", "192.0.2.7", "n2", "n1")
    assert (first.method, first.what) == ("GuestService/StartGuest", {"name": "guests/100"})
    assert (first.index_before, first.index_after, first.result, second.result) == (5, 7, "OK", "LOCKED")
    assert (tmp_path / "audit" / "audit.log").stat().st_mode & 0o777 == 0o600


async def test_chain_continues_after_restart_and_torn_line(tmp_path: Path) -> None:
    await add(log_in(tmp_path), 100)
    path = tmp_path / "audit" / "audit.log"
    path.write_bytes(path.read_bytes() + b'{"number":2,"time')
    again = log_in(tmp_path)
    await asyncio.gather(*(add(again, vmid) for vmid in range(200, 220)))
    found = await again.records(after=0, limit=100)
    assert [record.number for record in found] == list(range(1, 22))
    assert verify(path.read_bytes().splitlines())[1] is None


async def test_rotation_keeps_newest_records(tmp_path: Path, monkeypatch: Any) -> None:
    monkeypatch.setattr(audit_log, "FILE_MAX_BYTES", 2000)
    monkeypatch.setattr(audit_log, "FILES_MAX", 3)
    log = log_in(tmp_path)
    for vmid in range(100, 140):
        await add(log, vmid)
    assert len(list((tmp_path / "audit").iterdir())) == 3
    found = await log.records(after=0, limit=1000)
    assert found[-1].number == 40
    assert 10 < len(found) < 40
    assert verify(lines(found))[1] is None
    assert [one.number for one in await log.records(after=38, limit=10)] == [39, 40]
    assert len(await log.records(after=found[0].number, limit=5)) == 5


async def test_write_failure_is_logged_and_not_raised(tmp_path: Path, caplog: Any) -> None:
    (tmp_path / "audit").write_text("a file in the way")
    await add(log_in(tmp_path), 100)
    assert "cannot write the audit record" in caplog.text


async def test_hung_disk_does_not_block_callers_or_reorder_records(
    tmp_path: Path, monkeypatch: Any, caplog: Any
) -> None:
    log, goes_on, sync = log_in(tmp_path), threading.Event(), os.fsync

    def hangs(descriptor: int) -> None:
        goes_on.wait()
        sync(descriptor)

    monkeypatch.setattr(audit_log, "WRITE_S", 0.02)
    monkeypatch.setattr(os, "fsync", hangs)
    try:
        async with asyncio.timeout(10):
            await add(log, 100)
            await add(log, 101)
        assert caplog.text.count("audit record delayed") == 2
    finally:
        goes_on.set()
    found = await log.records(after=0, limit=10)
    assert [record.what["name"] for record in found] == ["guests/100", "guests/101"]
    assert verify(lines(found))[1] is None


def test_join_token_is_redacted_but_api_token_name_is_not() -> None:
    joined = request_fields(cluster_pb2.JoinClusterRequest(address="n1", token="ab12.secret"))
    assert joined == {"address": "n1", "token": "(not recorded)"}
    assert request_fields(access_pb2.DeleteTokenRequest(token="alice@pve!ci")) == {"token": "alice@pve!ci"}


def test_secrets_are_redacted_and_long_values_truncated() -> None:
    user = request_fields(access_pb2.CreateUserRequest(user="alice@pve", password="hunter22", comment="x" * 1000))
    assert user == {"user": "alice@pve", "password": "(not recorded)", "comment": "x" * 200 + "..."}
    config = {"cipassword": "hunter22", "cores": "2"}
    guest = request_fields(guest_pb2.CreateGuestRequest(vmid=100, config=config, start=True))
    assert guest == {"vmid": "100", "config.cipassword": "(not recorded)", "config.cores": "2", "start": "True"}
    storage = request_fields(
        storage_pb2.CreateStorageRequest(type="cifs", options={"password": "hunter22", "server": "x"})
    )
    assert storage == {"type": "cifs", "options.password": "(not recorded)", "options.server": "x"}
    nested = request_fields(ha_pb2.AddHaResourceRequest(resource=ha_pb2.HaResource(sid="vm:100"), force=True))
    assert nested == {"resource.sid": "vm:100", "force": "True"}
    changes = [config_pb2.ConfigChange(create_user=access_pb2.CreateUserRequest(user="a@pve", password="hunter22"))]
    several = request_fields(config_pb2.ApplyConfigRequest(changes=changes))
    assert several == {"changes.0.create_user.user": "a@pve", "changes.0.create_user.password": "(not recorded)"}
    realm = request_fields(
        realm_pb2.CreateRealmRequest(secret="hunter22", options={"client-key": "hunter22", "password": "hunter22"})
    )
    assert "hunter22" not in str(realm)
    assert request_fields(iter([])) == {}


def test_writes_are_audited_and_reads_are_not() -> None:
    recorded = {method for method in POLICY if is_recorded(method, LOCAL_ROOT)}
    names = {method.rpartition("/")[2] for method in recorded}
    assert {
        "StartGuest",
        "CreateUser",
        "UpdateAcl",
        "Login",
        "WriteEntry",
        "BreakLock",
        "DisarmHa",
        "JoinCluster",
    } <= names
    assert not names & {
        "ListGuests",
        "GetEntry",
        "WatchEntries",
        "RenewSession",
        "Check",
        "WaitTask",
        "ExplainPermissions",
    }
    unguarded = {one.rpartition("/")[2] for one in recorded if POLICY[one].need in (SEES_CLUSTER, AUTHENTICATED)}
    # Their service checks the caller's rights on each problem.
    assert unguarded == {"AcknowledgeProblems", "ReopenProblems"}
    assert not is_recorded(START, Caller(CallerKind.node, "n2"))
    assert is_recorded(START, ALICE)
