"""File transfers through the gateway: streaming, early rejection and error delivery."""

import asyncio
import itertools
from collections.abc import AsyncIterator
from pathlib import Path
from typing import Any

import aiohttp
import pytest

from gateway import files
from kvorum import errors
from kvorum.v1 import volume_pb2 as pb

from support.gateway_agent import BY_TOKEN, COOKIE, CSRF, UPID, FakeAgent, Front, front
from support.gateway_rights import gate, principal

UPLOAD = "/nodes/n1/storage/local/upload"
DOWNLOAD = "/nodes/n1/storage/local/download?volume=iso/a.iso"


@pytest.fixture
def agent() -> FakeAgent:
    agent = FakeAgent()
    agent.replies["UploadVolume"] = pb.UploadVolumeResponse(task=UPID, volid="local:iso/a.iso")
    return agent


@pytest.fixture
async def client(agent: FakeAgent, tmp_path: Path) -> AsyncIterator[Front]:
    async with front(agent, tmp_path) as one:
        yield one


def form(file: bytes, **fields: str) -> aiohttp.FormData:
    data = aiohttp.FormData()
    for name, value in {"content": "iso", **fields}.items():
        data.add_field(name, value)
    data.add_field("filename", file, filename="a.iso", content_type="application/octet-stream")
    return data


async def test_upload_streams_metadata_and_chunks_to_agent(client: Front, agent: FakeAgent) -> None:
    content = bytes(range(256)) * 16384 + b"\r\n--x\r\nend"
    sums = {"checksum": "ab" * 32, "checksum-algorithm": "sha256"}
    status, _, body = await client.ask("POST", UPLOAD, data=form(content, **sums), headers=BY_TOKEN)
    assert (status, body) == (200, {"data": UPID})
    ((first, *pieces, last),) = agent.requests("UploadVolume")
    assert (first.file.node, first.file.storage, first.file.content, first.file.file_name) == (
        "nodes/n1",
        "local",
        "iso",
        "a.iso",
    )
    assert (first.file.checksum_algorithm, first.file.checksum) == ("sha256", "ab" * 32)
    assert first.file.size_bytes > len(content)
    assert b"".join(piece.data for piece in pieces) == content
    assert max(len(piece.data) for piece in pieces) < 3 << 20
    assert last.WhichOneof("part") == "end"


@pytest.mark.parametrize(
    ("privileges", "fields", "is_replacing"),
    [(("Datastore.Allocate",), {}, True), (("Datastore.Allocate",), {"overwrite": "0"}, False), ((), {}, False)],
)
async def test_upload_replaces_a_file_if_the_caller_may_delete_it(client, agent, privileges, fields, is_replacing):
    agent.gate = gate(principal({"/storage/local": frozenset({"Datastore.AllocateTemplate", *privileges})}))
    assert (await client.ask("POST", UPLOAD, data=form(b"x", **fields), headers=BY_TOKEN))[0] == 200
    assert agent.requests("UploadVolume")[0][0].file.overwrite == is_replacing


@pytest.mark.parametrize(
    ("more", "status"),
    [
        ({}, 200),
        ({"Origin": "http://evil.example"}, 401),
        ({"Sec-Fetch-Site": "cross-site"}, 401),
        ({"CSRFPreventionToken": "forged"}, 401),
        ({"Origin": "http://evil.example", "CSRFPreventionToken": CSRF}, 200),
    ],
)
async def test_cookie_upload_is_protected_against_csrf(client: Front, more: dict[str, str], status: int) -> None:
    assert (await client.ask("POST", UPLOAD, data=form(b"x"), headers={**COOKIE, **more}))[0] == status


async def test_error_reaches_client_that_sends_whole_body_first(client: Front, agent: FakeAgent) -> None:
    agent.replies["UploadVolume"] = errors.AlreadyExists("volume local:iso/a.iso already exists")
    status, reason, _ = await client.ask("POST", UPLOAD, data=form(bytes(8 << 20)), headers=BY_TOKEN)
    assert (status, reason) == (500, "volume local:iso/a.iso already exists")
    for _ in range(10):
        assert (await client.ask("POST", UPLOAD, data=form(bytes(1 << 20)), headers=BY_TOKEN))[1] == reason
    found = await client.ask("POST", UPLOAD, data=form(bytes(8 << 20)), headers=BY_TOKEN, form="extjs")
    assert (found[0], found[2]["success"], found[2]["status"]) == (200, 0, 500)
    agent.replies["UploadVolume"] = lambda requests: errors.QuotaExceeded("storage 'local' is full")
    found = await client.ask("POST", UPLOAD, data=form(bytes(8 << 20)), headers=BY_TOKEN)
    assert found[:2] == (500, "storage 'local' is full")


@pytest.mark.parametrize(
    ("data", "field"),
    [
        (form(b"x", content="images"), "content"),
        (form(b"x", unknown="1"), "unknown"),
        ({"content": "iso", "filename": "a.iso"}, ""),
    ],
)
async def test_invalid_form_is_rejected_before_forwarding_file(
    client: Front, agent: FakeAgent, data: Any, field: str
) -> None:
    status, _, body = await client.ask("POST", UPLOAD, data=data, headers=BY_TOKEN)
    assert (status, list(body.get("errors", []))) == ((400, [field]) if field else (501, []))
    assert agent.requests("UploadVolume") == []


async def test_field_after_file_is_rejected(client: Front, agent: FakeAgent) -> None:
    data = form(b"x")
    data.add_field("checksum", "ab" * 32)
    status, _, body = await client.ask("POST", UPLOAD, data=data, headers=BY_TOKEN)
    assert (status, body["errors"]) == (400, {"checksum": "this field must come before the file"})


async def test_broken_connection_never_completes_upload(client: Front, agent: FakeAgent) -> None:
    heads = f"POST /api2/json{UPLOAD} HTTP/1.1\r\nHost: x\r\nAuthorization: {BY_TOKEN['Authorization']}\r\n"
    heads += "Content-Type: multipart/form-data; boundary=b\r\nContent-Length: 1000000\r\n\r\n"
    body = '--b\r\nContent-Disposition: form-data; name="content"\r\n\r\niso\r\n'
    body += '--b\r\nContent-Disposition: form-data; name="filename"; filename="a.iso"\r\n\r\nsome of it'
    _, writer = await asyncio.open_connection("127.0.0.1", client.port)
    writer.write((heads + body).encode())
    await writer.drain()
    await asyncio.sleep(0.2)
    writer.close()
    await asyncio.sleep(0.2)
    ends = [one for got in agent.requests("UploadVolume") for one in got if one.WhichOneof("part") == "end"]
    assert ends == []


async def test_download_is_streamed(client: Front, agent: FakeAgent) -> None:
    pieces = [b"a" * 1000, b"b" * 500]
    agent.replies["DownloadVolume"] = [
        pb.DownloadVolumeResponse(data=pieces[0], size_bytes=1500),
        pb.DownloadVolumeResponse(data=pieces[1]),
    ]
    async with aiohttp.ClientSession() as session:
        url = f"http://127.0.0.1:{client.port}/api2/json{DOWNLOAD}"
        async with session.get(url, headers=BY_TOKEN) as answer:
            assert (answer.status, answer.content_length) == (200, 1500)
            assert answer.headers["Content-Disposition"] == 'attachment; filename="a.iso"'
            assert await answer.read() == b"".join(pieces)
        agent.replies["DownloadVolume"][1] = errors.Unreachable("the storage hangs")
        async with session.get(url, headers=BY_TOKEN) as answer:
            with pytest.raises(aiohttp.ClientPayloadError):
                await answer.read()
    agent.replies["DownloadVolume"] = [errors.NotFound("there is no volume")]
    assert (await client.ask("GET", DOWNLOAD, headers=BY_TOKEN))[0] == 500


async def test_stalled_download_is_disconnected(
    client: Front, agent: FakeAgent, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(files, "IDLE_TIMEOUT_S", 0.2)
    agent.replies["DownloadVolume"] = itertools.repeat(
        pb.DownloadVolumeResponse(data=bytes(1 << 20), size_bytes=1 << 40)
    )
    _, writer = await asyncio.open_connection("127.0.0.1", client.port)
    head = f"GET /api2/json{DOWNLOAD} HTTP/1.1\r\nHost: x\r\nAuthorization: {BY_TOKEN['Authorization']}\r\n\r\n"
    writer.write(head.encode())
    async with asyncio.timeout(15):
        while "DownloadVolume" not in agent.ended:
            await asyncio.sleep(0.05)
    writer.close()
