"""Quotas and empty values as a team meets them, through the REST API and the real services."""

from types import SimpleNamespace
from unittest.mock import AsyncMock

import grpc
import pytest

from agent.access.caller import Caller, CallerKind, calling_as
from agent.services.configuration.config import ConfigService
from agent.services.storages.imports import ImportService
from kvorum.errors import QuotaExceeded, Refused
from kvorum.v1.config_pb2 import ApplyConfigRequest
from kvorum.v1.imports_pb2 import ImportPveConfigRequest

from support.rights_site import ARCHIVE, CT, TOKEN, VM, running_site

TEAM = "/pool/team PVEVMAdmin PVEPoolAdmin PVEDatastoreUser"
QUOTAS = "/cluster/quotas"


@pytest.fixture
async def site(tmp_path, monkeypatch):
    # Flushing the whole file system would wait for other tests' data.
    monkeypatch.setattr("agent.storage.images.sync", AsyncMock())
    async with running_site(tmp_path) as made:
        made.grant(TEAM)
        made.put("quotas.cfg", "team: guests=3,memory=1536\nother: guests=0\n")
        yield made


async def test_a_team_can_divide_its_quota_but_not_raise_or_leave_it(site):
    assert await site.outcome("POST", "/pools", {"poolid": "team/test"}) == "OK"
    assert await site.outcome("PUT", QUOTAS, {"poolid": "team/test", "guests": 5}) == "OK"
    site.grant(TEAM, "/pool/other PVEPoolAdmin")
    for method, path, parameters in (
        ("PUT", QUOTAS, {"poolid": "team", "guests": 9}),
        ("PUT", "/pools", {"poolid": "team", "vms": 100, "delete": 1}),
        ("PUT", "/pools", {"poolid": "other", "vms": 100, "allow-move": 1}),
        ("DELETE", "/pools", {"poolid": "other"}),
    ):
        assert "403 Permission check failed (Pool.Allocate on /pool)" in await site.outcome(method, path, parameters)
    site.grant("/pool PVEPoolAdmin")
    assert await site.outcome("DELETE", "/pools", {"poolid": "other"}) == "OK"
    assert site.store.text("quotas.cfg") == "team: guests=3,memory=1536\nteam/test: guests=5\n"


async def test_a_quota_is_refused_while_a_node_would_ignore_it(site, tmp_path):
    site.grant("/pool PVEPoolAdmin")
    older, address = grpc.aio.server(), f"unix:{tmp_path}/n2"
    older.add_insecure_port(address)
    await older.start()
    limit = ("PUT", QUOTAS, {"poolid": "team", "guests": 9})
    async with grpc.aio.insecure_channel(address) as channel:
        site.store.nodes, site.context.peers = ("n1", "n2"), SimpleNamespace(reach=AsyncMock(return_value=channel))
        try:
            assert "n2 runs an older release" in await site.outcome(*limit)
            assert await site.outcome("PUT", QUOTAS, {"poolid": "team", "delete": "guests"}) == "OK"
        finally:
            await older.stop(None)
        # A node that is down delays only the cluster's first quota.
        assert await site.outcome(*limit) == "OK"
        site.put("quotas.cfg", "")
        assert "n2 is unreachable" in await site.outcome(*limit)


async def test_a_team_sees_only_its_own_usage(site):
    (row,) = (await site.ask("GET", QUOTAS))[2]["data"]
    assert (row["poolid"], row["limits"], row["used"]["guests"]) == ("team", {"guests": 3, "memory": 1536 << 20}, 3)
    assert (await site.ask("GET", QUOTAS, {"poolid": "other"}))[2]["data"] == []


@pytest.mark.parametrize(
    ("path", "parameters"),
    [
        ("/nodes/n1/qemu", {"vmid": 150, "pool": "team"}),
        (f"{VM}/clone", {"newid": 150, "pool": "team"}),
        (f"{VM}/config", {"memory": 513}),
    ],
)
async def test_a_request_over_the_quota_fails_before_its_task_starts(site, path, parameters):
    status, reason, _ = await site.ask("POST", path, parameters)
    assert status == 500
    assert "memory: 1.5 GiB used, 1.5 GiB allowed" in reason


async def test_empty_values_clear_settings(site):
    site.put("quotas.cfg", "")
    site.write_guest(100, "#notes\ntags: a\ncipassword: x\n")
    assert await site.outcome("PUT", f"{VM}/config", {"tags": "", "description": "", "cipassword": ""}) == "OK"
    assert site.config(100).render() == ""
    assert await site.outcome("POST", "/nodes/n1/qemu", {"vmid": 150, "pool": "team", "tags": ""}) == "OK"
    assert "tags" not in site.config(150)
    site.write_backup("tags: a\nunprivileged: 1\n")
    restore = {"vmid": 151, "pool": "team", "restore": 1, "ostemplate": ARCHIVE, "tags": ""}
    assert await site.outcome("POST", "/nodes/n1/lxc", restore) == "OK"
    assert "tags" not in site.config(151)
    assert (await site.outcome("PUT", f"{CT}/config", {"rootfs": ""})).startswith("400")
    assert "needs a mount path" in await site.outcome("PUT", f"{CT}/config", {"mp0": "local:1"})


async def test_a_manifest_cannot_fill_the_user_file(site, monkeypatch):
    monkeypatch.setattr("agent.services.configuration.config.service_of", lambda _context: AsyncMock())
    changes = [{"create_pool": {"pool": f"team/{n}", "comment": "ä" * 256}} for n in range(90)]
    with calling_as(Caller(CallerKind.user, TOKEN)), pytest.raises(Refused, match="more than 128 KiB"):
        await ConfigService(site.access, site.context, site.host).ApplyConfig(ApplyConfigRequest(changes=changes), None)


async def test_an_import_over_the_quota_writes_nothing(site):
    site.put("user.cfg", "pool:team::100,101,102::\n")
    service = ImportService(SimpleNamespace(context=site.context, guests=SimpleNamespace(host=site.host)))
    request = ImportPveConfigRequest(
        files={f"nodes/n1/qemu-server/{vmid}.conf": b"memory: 16\n" for vmid in (150, 151)}
        | {"user.cfg": b"pool:team::150::\n"}
    )
    before = dict(site.store.entries)
    with calling_as(Caller(CallerKind.user, TOKEN)):
        for request.dry_run in (True, False):
            with pytest.raises(QuotaExceeded, match="guests: 3 used, 3 allowed"):
                await service.ImportPveConfig(request, None)
        assert site.store.entries == before
        site.put("quotas.cfg", "team: guests=4\n")
        await service.ImportPveConfig(ImportPveConfigRequest(files=request.files, dry_run=True), None)
        assert "nodes/n1/qemu-server/150.conf" not in site.store.entries
        assert (await service.ImportPveConfig(request, None)).applied


async def test_limits_can_be_written_back_as_they_were_read(site):
    site.grant("/pool PVEPoolAdmin")
    assert await site.outcome("PUT", QUOTAS, {"poolid": "team", "memory": 640, "disk": 100}) == "OK"
    before = site.store.text("quotas.cfg")
    (quota,) = (await site.ask("GET", QUOTAS, {"poolid": "team"}))[2]["data"]
    assert await site.outcome("PUT", QUOTAS, {"poolid": "team", **quota["limits"]}) == "OK"
    assert site.store.text("quotas.cfg") == before and "memory=640M,disk=100G" in before
