"""Storage and volume commands against a fake API."""

import hashlib
from collections.abc import Callable, Iterator
from pathlib import Path
from types import SimpleNamespace
from typing import Any, BinaryIO

import pytest
from click.testing import CliRunner, Result

from kvorum.cli.storages.storage import storage
from kvorum.cli.storages.volume import volume
from kvorum.errors import InvalidInput, Refused, Unreachable
from kvorum.v1 import overview_pb2, reference_pb2, storage_pb2, volume_pb2

LOCAL = storage_pb2.Storage(storage="local", type="dir", options={"path": "/x", "content": "iso", "disable": "1"})


class FakeStorages:
    def problems(self):
        return []

    def __init__(self) -> None:
        self.asked: list[Any] = []

    def list(self) -> list[storage_pb2.Storage]:
        return [LOCAL]

    def status(self) -> Any:
        return [
            overview_pb2.StorageOverview(
                storage="local",
                node="nodes/n1",
                active=True,
                total_bytes=4 << 30,
                available_bytes=2 << 30,
                used_bytes=1 << 30,
            ),
            overview_pb2.StorageOverview(storage="far", node="nodes/n2"),
        ]

    def add(self, name: str, kind: str, options: dict[str, str]) -> storage_pb2.Storage:
        self.asked.append((name, kind, options))
        return LOCAL

    def update(self, name: str, options: dict[str, str], *, delete_keys: tuple[str, ...]) -> storage_pb2.Storage:
        self.asked.append((name, options, delete_keys))
        return LOCAL

    def remove(self, name: str, *, force: bool) -> None:
        self.asked.append((name, force))


class FakeVolumes:
    def __init__(self) -> None:
        self.brought: list[tuple[volume_pb2.VolumeFile, bytes]] = []
        self.breaks = False

    def upload(self, source: BinaryIO, file: volume_pb2.VolumeFile, *, node: str, told: Callable[[int], None]) -> str:
        self.brought.append((file, source.read()))
        return f"{file.storage}:{file.content}/{file.file_name}"

    def download(self, volid: str, *, node: str) -> Iterator[volume_pb2.DownloadVolumeResponse]:
        yield volume_pb2.DownloadVolumeResponse(data=b"one ", size_bytes=7)
        if self.breaks:
            raise Unreachable("gone")
        yield volume_pb2.DownloadVolumeResponse(data=b"two")


@pytest.fixture
def client() -> SimpleNamespace:
    users = reference_pb2.ListReferencesResponse(references=[{"holder": "backup job daily"}])
    config = SimpleNamespace(used_by=lambda kind, name: users)
    return SimpleNamespace(storages=FakeStorages(), volumes=FakeVolumes(), config=config)


def run(client: SimpleNamespace, command: Any, *words: str) -> Result:
    return CliRunner().invoke(command, list(words), obj=SimpleNamespace(client=client))


def test_storages_are_listed_with_capacity(client: SimpleNamespace) -> None:
    assert run(client, storage, "list").stdout.split()[-7:] == ["local", "dir", "/x", "iso", "all", "no", "no"]
    rows = run(client, storage, "status").stdout.splitlines()
    assert rows[1].split() == ["local", "n1", "yes", "4.0", "1.0", "2.0", "25.0"]
    assert rows[2].split() == ["far", "n2", "no", "-", "-", "-", "-"]
    assert len(run(client, storage, "status", "far").stdout.splitlines()) == 2


def test_storage_commands_pass_arguments(client: SimpleNamespace) -> None:
    run(client, storage, "add", "fast", "path=/srv/a=b", "content=iso")
    run(client, storage, "set", "fast", "disable=1", "--delete", "nodes")
    assert "fast was used by backup job daily" in run(client, storage, "remove", "fast").stderr
    assert client.storages.asked == [
        ("fast", "dir", {"path": "/srv/a=b", "content": "iso"}),
        ("fast", {"disable": "1"}, ("nodes",)),
        ("fast", False),
    ]


def test_upload_infers_content_type_and_sends_checksum(client: SimpleNamespace, tmp_path: Path) -> None:
    source = tmp_path / "disc.iso"
    source.write_bytes(b"content")
    assert run(client, volume, "upload", "local", str(source)).stdout == "local:iso/disc.iso\n"
    ((file, content),) = client.volumes.brought
    assert (file.content, file.size_bytes, content) == ("iso", 7, b"content")
    assert (file.checksum_algorithm, file.checksum) == ("sha256", hashlib.sha256(b"content").hexdigest())
    for words in ((str(source), "--name", "what"), (str(tmp_path / "none.iso"),)):
        assert isinstance(run(client, volume, "upload", "local", *words).exception, InvalidInput)


def test_download_leaves_no_partial_file_and_never_overwrites(client: SimpleNamespace, tmp_path: Path) -> None:
    client.volumes.breaks = True
    assert isinstance(run(client, volume, "download", "local:iso/a.iso", str(tmp_path)).exception, Unreachable)
    assert list(tmp_path.iterdir()) == []
    client.volumes.breaks = False
    assert run(client, volume, "download", "local:iso/a.iso", str(tmp_path)).exit_code == 0
    assert (tmp_path / "a.iso").read_bytes() == b"one two"
    assert isinstance(run(client, volume, "download", "local:iso/a.iso", str(tmp_path)).exception, Refused)


def test_help_and_listing_show_the_declared_options() -> None:
    lines = [line.split() for line in CliRunner().invoke(storage, ["add", "--help"]).output.splitlines()]
    assert ["nfs", "server,", "export"] in lines
    listed = CliRunner().invoke(storage, ["options", "restic"]).output
    assert "repository-id" in listed and "trash-days" not in listed
