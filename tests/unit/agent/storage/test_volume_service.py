"""VolumeService on a real directory: transfers, deletion and protection of volumes in use."""

import asyncio
import bz2
import gzip
import hashlib
import lzma
import subprocess
from collections.abc import AsyncIterator
from pathlib import Path
from types import SimpleNamespace
from typing import Any

import pytest
from aiohttp import web

from agent.access.caller import LOCAL_ROOT, calling_as
from agent.background import Background
from agent.context import AgentContext
from agent.hypervisors.driver import RunState
from agent.services.storages.volume import VolumeService
from agent.storage import Storages, url_download
from agent.tasks import TaskRunner, TaskState
from kvorum.errors import (
    AlreadyExists,
    InvalidInput,
    KvorumError,
    NoQuorum,
    NotFound,
    QuotaExceeded,
    Refused,
    Unreachable,
)
from kvorum.ids import NodeName, Vmid
from kvorum.node import Identity
from kvorum.v1 import volume_pb2 as pb

from support.guest_fakes import FakeDriver, FakeStore, fake_host

IDENTITY = Identity(uid="00000000-0000-0000-0000-000000000001", name="n1", address="10.0.0.1", cluster_name="c")
CONTENT = bytes(range(256)) * 100
SUM = hashlib.sha256(CONTENT).hexdigest()
DISK = "local:100/vm-100-disk-0.raw"
PACKED = {
    # OpenWrt's images have a signature after the compressed data.
    "/gz": lambda: gzip.compress(CONTENT[:9], mtime=0) + gzip.compress(CONTENT[9:], mtime=0) + b"# signature",
    "/xz": lambda: lzma.compress(CONTENT),
    "/bz2": lambda: bz2.compress(CONTENT),
    "/zst": lambda: subprocess.check_output(["zstd"], input=CONTENT),
    "/lzo": lambda: subprocess.check_output(["lzop"], input=CONTENT),
    "/cut": lambda: gzip.compress(CONTENT)[:-20],
    "/empty": bytes,
}


class World:
    def __init__(self, tmp_path: Path) -> None:
        self.root, self.driver = tmp_path / "vz", FakeDriver()
        text = f"dir: local\n\tpath {self.root}\n\tcontent images,iso,vztmpl,import,snippets\n"
        text += f"dir: all\n\tpath {tmp_path / 'all'}\n\tshared 1\n"
        self.storages = Storages.parse(text, NodeName("n1"))
        self.store = FakeStore(
            {"nodes/n1/qemu-server/100.conf": f"scsi0: {DISK}\nide2: local:iso/used.iso,media=cdrom\n"}
        )
        host = fake_host(self.store, driver=self.driver, storages=self.storages)  # type: ignore[arg-type]
        self.tasks = TaskRunner("n1", tmp_path / "tasks")
        context = AgentContext(
            store=self.store,  # type: ignore[arg-type]
            peers=None,  # type: ignore[arg-type]
            identity=lambda: IDENTITY,
            tasks=self.tasks,
            background=Background(),
        )
        room = SimpleNamespace(host=host, storages=host.storages)
        self.service = VolumeService(context, room)  # type: ignore[arg-type]

    async def ask(self, method: str, request: Any) -> Any:
        with calling_as(LOCAL_ROOT):
            return await getattr(self.service, method)(request, None)

    async def upload(self, *parts: bytes | None, **more: Any) -> pb.UploadVolumeResponse:
        """A None part sends End."""

        async def requests() -> AsyncIterator[pb.UploadVolumeRequest]:
            yield pb.UploadVolumeRequest(file=file_of(**more))
            for part in parts:
                if part is None:
                    yield pb.UploadVolumeRequest(end=pb.UploadVolumeRequest.End())
                else:
                    yield pb.UploadVolumeRequest(data=part)

        answer: pb.UploadVolumeResponse = await self.ask("UploadVolume", requests())
        return answer

    async def download(self, volid: str) -> bytes:
        with calling_as(LOCAL_ROOT):
            answers = self.service.DownloadVolume(pb.DownloadVolumeRequest(volid=volid), None)
            return b"".join([answer.data async for answer in answers])

    def files(self) -> list[str]:
        return sorted(path.relative_to(self.root).as_posix() for path in self.root.rglob("*") if path.is_file())


def file_of(**more: Any) -> pb.VolumeFile:
    return pb.VolumeFile(**{"storage": "local", "content": "iso", "file_name": "a.iso", **more})


@pytest.fixture
def world(tmp_path: Path) -> World:
    return World(tmp_path)


async def test_upload_task_completes_before_response(world: World) -> None:
    sums = {"checksum_algorithm": "sha256", "checksum": SUM.upper()}
    answer = await world.upload(CONTENT[:7], CONTENT[7:], None, size_bytes=len(CONTENT), **sums)
    assert (answer.volid, world.tasks.get(answer.task).state) == ("local:iso/a.iso", TaskState.ok)
    assert answer.task.split(":")[5:7] == ["imgcopy", "a.iso"]
    assert await world.download("local:iso/a.iso") == CONTENT
    with pytest.raises(AlreadyExists):
        await world.upload(b"other", None)
    await world.upload(b"other", None, overwrite=True)
    assert await world.download("local:iso/a.iso") == b"other"


@pytest.mark.parametrize(
    ("parts", "more", "error"),
    [
        ((CONTENT,), {}, Refused),
        ((), {}, Refused),
        ((CONTENT, None), {"checksum_algorithm": "sha256", "checksum": "ab" * 32}, Refused),
        ((CONTENT, None), {"checksum": SUM}, InvalidInput),
        ((CONTENT, None), {"content": "images"}, InvalidInput),
        ((CONTENT, None), {"content": "backup"}, InvalidInput),
        ((CONTENT, None), {"file_name": "a.exe"}, InvalidInput),
        ((CONTENT, None), {"storage": "none"}, NotFound),
        ((CONTENT, None), {"size_bytes": 1 << 60}, QuotaExceeded),
        ((CONTENT, None), {"content": "import", "file_name": "a.qcow2"}, Refused),
    ],
)
async def test_failed_upload_leaves_no_files(
    world: World, parts: tuple[bytes | None, ...], more: dict[str, Any], error: type[KvorumError]
) -> None:
    with pytest.raises(error):
        await world.upload(*parts, **more)
    assert world.files() == []


async def test_disconnect_cancels_upload(world: World) -> None:
    begun = asyncio.Event()

    async def requests() -> AsyncIterator[pb.UploadVolumeRequest]:
        yield pb.UploadVolumeRequest(file=file_of())
        yield pb.UploadVolumeRequest(data=CONTENT)
        begun.set()
        await asyncio.sleep(60)

    asking = asyncio.ensure_future(world.ask("UploadVolume", requests()))
    await begun.wait()
    (record,) = world.tasks.newest_first()
    asking.cancel()
    assert (await world.tasks.wait(record.upid, timeout_s=10)).state is TaskState.cancelled
    assert world.files() == []


async def test_a_volume_that_a_guest_uses_is_not_removed(world: World) -> None:
    made = await world.ask("CreateVolume", pb.CreateVolumeRequest(storage="local", vmid=100, size_bytes=1 << 20))
    assert made.volid == DISK
    named = pb.CreateVolumeRequest(
        storage="local", vmid=100, size_bytes=1 << 20, file_name="vm-100-disk-7", format="qcow2"
    )
    spare = (await world.ask("CreateVolume", named)).volid
    assert spare == "local:100/vm-100-disk-7.qcow2"
    with pytest.raises(InvalidInput):
        await world.ask(
            "CreateVolume", pb.CreateVolumeRequest(storage="local", vmid=100, file_name="x.raw", format="qcow2")
        )
    await world.upload(CONTENT, None, file_name="used.iso")
    for volid in (DISK, "local:iso/used.iso"):
        with pytest.raises(Refused, match="used by guest 100"):
            await world.ask("DeleteVolume", pb.DeleteVolumeRequest(volid=volid))
    gone = await world.ask("DeleteVolume", pb.DeleteVolumeRequest(volid=spare))
    assert (await world.tasks.wait(gone.task, timeout_s=10)).state is TaskState.ok
    assert world.files() == ["images/100/vm-100-disk-0.raw", "template/iso/used.iso"]
    with pytest.raises(NotFound):
        await world.ask("DeleteVolume", pb.DeleteVolumeRequest(volid=spare))


async def test_delete_needs_quorum(world: World) -> None:
    await world.upload(CONTENT, None)
    world.store.is_quorate = False
    with pytest.raises(NoQuorum):
        await world.ask("DeleteVolume", pb.DeleteVolumeRequest(volid="local:iso/a.iso"))
    assert world.files() == ["template/iso/a.iso"]


async def test_shared_volume_is_deleted_on_its_guests_node(world: World, monkeypatch: pytest.MonkeyPatch) -> None:
    """That node may be moving a disk that no config lists yet."""
    world.store._put("nodes/n2/qemu-server/101.conf", b"memory: 512\n", placed=True)
    made = [await world.storages.allocate("all", Vmid(vmid), 1 << 20, "raw") for vmid in (101, 102)]
    passed_on = []

    async def call(node: str, request: pb.DeleteVolumeRequest) -> pb.DeleteVolumeResponse:
        passed_on.append((node, request.volid))
        return pb.DeleteVolumeResponse()

    monkeypatch.setattr(world.service._forwarding, "call", call)
    for volid in made:
        gone = await world.ask("DeleteVolume", pb.DeleteVolumeRequest(node="nodes/n1", volid=volid))
    assert passed_on == [("n2", made[0])]
    assert (await world.tasks.wait(gone.task, timeout_s=10)).state is TaskState.ok
    assert [volume.volid for volume in await world.storages.list("all")] == made[:1]


async def test_disk_download_needs_stopped_guest(world: World) -> None:
    await world.ask("CreateVolume", pb.CreateVolumeRequest(storage="local", vmid=100, size_bytes=3 << 20))
    assert await world.download(DISK) == bytes(3 << 20)
    world.driver.states[Vmid(100)] = RunState.running
    with calling_as(LOCAL_ROOT), pytest.raises(Refused, match="is running and uses"):
        # Must fail on the first message, before the gateway sends a status.
        await anext(world.service.DownloadVolume(pb.DownloadVolumeRequest(volid=DISK), None))


@pytest.fixture
async def server(monkeypatch: pytest.MonkeyPatch) -> AsyncIterator[str]:
    """Run a loopback web server, with the address check disabled."""

    async def answer(request: web.BaseRequest) -> web.StreamResponse:
        match request.path:
            case "/a.iso":
                return web.Response(body=CONTENT, content_type="application/x-iso")
            case packed if packed in PACKED:
                return web.Response(body=PACKED[packed]())
            case "/named":
                headers = {"Content-Disposition": 'attachment; filename="b c.iso"'}
                return web.Response(status=405 if request.method == "HEAD" else 200, body=b"x", headers=headers)
            case "/moved":
                return web.Response(status=302, headers={"Location": "/a.iso"})
            case "/away":
                return web.Response(status=302, headers={"Location": "ftp://x/?sig=secret"})
            case "/garbage":
                assert request.transport is not None
                request.transport.write(b"SSH-2.0-x\r\n\r\n")
                request.transport.close()
            case "/short":
                response = web.StreamResponse(headers={"Content-Length": "100000"})
                await response.prepare(request)
                await response.write(b"some")
                assert request.transport is not None
                request.transport.close()
                return response
        return web.Response(status=404)

    monkeypatch.setattr(url_download, "require_allowed_address", lambda address: None)
    serving = web.Server(answer)
    listener = await asyncio.get_running_loop().create_server(serving, "127.0.0.1", 0)
    yield f"http://127.0.0.1:{listener.sockets[0].getsockname()[1]}"
    listener.close()
    await serving.shutdown(1.0)


async def test_a_file_is_fetched_and_checked(world: World, server: str) -> None:
    output = await world.ask("GetUrlMetadata", pb.GetUrlMetadataRequest(url=f"{server}/moved"))
    assert (output.file_name, output.mime_type, output.size_bytes) == ("a.iso", "application/x-iso", len(CONTENT))
    assert (await world.ask("GetUrlMetadata", pb.GetUrlMetadataRequest(url=f"{server}/named"))).file_name == "b_c.iso"
    file = file_of(checksum_algorithm="sha256", checksum=SUM)
    answer = await world.ask("FetchVolume", pb.FetchVolumeRequest(url=f"{server}/moved?token=secret", file=file))
    record = await world.tasks.wait(answer.task, timeout_s=20)
    log = (await world.tasks.log_page(answer.task, limit=100)).lines
    assert (record.state, record.id.type) == (TaskState.ok, "download"), log
    assert "secret" not in str(log)
    assert await world.download("local:iso/a.iso") == CONTENT


async def fetch_packed(world: World, url: str, compression: str, **more: Any) -> Any:
    request = pb.FetchCompressedVolumeRequest(url=url, file=file_of(**more), compression=compression)
    return await world.tasks.wait((await world.ask("FetchCompressedVolume", request)).task, timeout_s=20)


@pytest.mark.parametrize("compression", ["gz", "xz", "bz2", "zst", "lzo"])
async def test_a_fetched_file_is_decompressed(world: World, server: str, compression: str) -> None:
    sums = {"checksum_algorithm": "sha256", "checksum": hashlib.sha256(PACKED["/gz"]()).hexdigest()}
    await fetch_packed(world, f"{server}/{compression}", compression, **(sums if compression == "gz" else {}))
    assert await world.download("local:iso/a.iso") == CONTENT and world.files() == ["template/iso/a.iso"]
    wrong = await fetch_packed(world, f"{server}/a.iso", compression, file_name="b.iso")
    assert wrong.state is TaskState.failed and world.files() == ["template/iso/a.iso"]


async def test_a_bad_or_oversized_compressed_file_leaves_nothing(world: World, server: str, monkeypatch: Any) -> None:
    records = [await fetch_packed(world, server + path, "gz") for path in ("/cut", "/empty")]
    records.append(await fetch_packed(world, f"{server}/gz", "gz", content="import", file_name="a.qcow2"))
    free = (await world.storages.status("local")).free_bytes
    monkeypatch.setattr("agent.storage.upload.FREE_SPACE_FRACTION", len(CONTENT) / 2 / free)
    records.append(await fetch_packed(world, f"{server}/gz", "gz"))
    assert [one.state for one in records] == [TaskState.failed] * 4 and world.files() == []
    assert "is not a qcow2 image" in str(records[2]) and "no space for the decompressed" in str(records[3])


@pytest.mark.parametrize("path", ["/none", "/short"])
async def test_failed_fetch_leaves_no_files(world: World, server: str, path: str) -> None:
    answer = await world.ask("FetchVolume", pb.FetchVolumeRequest(url=server + path, file=file_of()))
    assert (await world.tasks.wait(answer.task, timeout_s=20)).state is TaskState.failed
    assert world.files() == []


@pytest.mark.parametrize("path", ["/away", "/garbage"])
async def test_error_leaks_neither_url_secret_nor_non_http_response(world: World, server: str, path: str) -> None:
    with pytest.raises(Unreachable) as caught:
        await world.ask("GetUrlMetadata", pb.GetUrlMetadataRequest(url=f"{server}{path}?token=secret"))
    assert "secret" not in str(caught.value) and "SSH" not in str(caught.value)


@pytest.mark.parametrize(
    ("url", "error"),
    [
        ("http://127.0.0.1:1/x", Refused),
        ("http://localhost:1/x", Refused),
        ("file:///etc/passwd", InvalidInput),
        ("http://", InvalidInput),
        ("http://x:port/", InvalidInput),
    ],
)
async def test_loopback_and_invalid_urls_are_rejected(world: World, url: str, error: type[KvorumError]) -> None:
    with pytest.raises(error):
        await world.ask("GetUrlMetadata", pb.GetUrlMetadataRequest(url=url))


@pytest.mark.parametrize("address", ["::ffff:169.254.169.254", "fd00:ec2::254"])
def test_metadata_addresses_are_refused(address):
    # Calls the check directly, so that a regression cannot contact a real metadata service.
    with pytest.raises(PermissionError):
        url_download.require_allowed_address(address)
