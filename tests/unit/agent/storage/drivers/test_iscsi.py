"""The choice of iSCSI portals, with a fake iscsiadm and sysfs. `tests/host/test_layouts.py` uses the real ones."""

from types import SimpleNamespace

import pytest

from agent.storage import Storages
from agent.storage.drivers import iscsi
from kvorum.errors import CommandFailed

TARGET, FIRST, SECOND = "iqn.2024-01.test:disks", "192.0.2.1:3260", "[2001:db8::1]:3260"


class Initiator:
    def __init__(self, root):
        self.root, self.records, self.logins, self.reachable = root, [], [], {FIRST, SECOND}
        self.storages = Storages.parse(f"iscsi: san\n\tportal 192.0.2.1\n\ttarget {TARGET}\n")

    async def answers(self, portal):
        return portal in self.reachable

    async def run(self, command, **_):
        portal = command[command.index("-p") + 1] if "-p" in command else ""
        listed = [FIRST, SECOND] if "discovery" in command else self.records
        if "new" in command:
            self.records.append(portal)
        if "--login" in command:
            assert portal in self.records
            if portal not in self.reachable:
                raise CommandFailed("connection timed out")
            self.logins.append(portal)
            session = self.root / f"session{len(self.logins)}"
            (connection := session / "device/connection1:0/iscsi_connection/connection1:0").mkdir(parents=True)
            for name, value in zip(("address", "port"), iscsi.split_address(portal), strict=True):
                (connection / name).write_text(value)
            (session / "targetname").write_text(TARGET)
            (session / "state").write_text("LOGGED_IN")
        text = "".join(f"{one},1 {TARGET}\n" for one in listed) + "192.0.2.9:3260,1 iqn.2024-01.test:other\n"
        return SimpleNamespace(text=text, returncode=21 * (portal not in self.records))

    async def warning(self):
        return (await self.storages.status("san")).warning


@pytest.fixture
def initiator(tmp_path, monkeypatch):
    found = Initiator(tmp_path)
    (tmp_path / "pid").touch()
    patches = {"run": found.run, "_answers": found.answers, "_SESSIONS": tmp_path, "_MULTIPATHD": tmp_path / "pid"}
    for name, value in (patches | {"RETRY_S": 0}).items():
        monkeypatch.setattr(iscsi, name, value)
    return found


async def test_a_portal_that_was_down_is_reported_and_logged_in_to_later(initiator):
    initiator.reachable = {FIRST}
    assert await initiator.warning() == f"no iSCSI session with {SECOND}"
    initiator.reachable.add(SECOND)
    assert await initiator.warning() == "" and initiator.logins == [FIRST, SECOND]
    (initiator.root / "session1/state").write_text("FAILED")
    assert await initiator.warning() == f"no iSCSI session with {FIRST}"


async def test_a_recorded_portal_replaces_the_configured_one(initiator):
    initiator.reachable = {SECOND}
    with pytest.raises(CommandFailed, match="timed out"):
        await initiator.warning()
    initiator.records.append(SECOND)
    assert FIRST in await initiator.warning() and initiator.logins == [SECOND]


async def test_without_multipathd_one_path_is_used(initiator):
    (initiator.root / "pid").unlink()
    assert "install multipath-tools" in await initiator.warning() and initiator.logins == [FIRST]
