"""Realm sync jobs against slapd: through the REST API, and on several nodes that share a store."""

import asyncio
import time
from types import SimpleNamespace

import pytest

from agent.access.realms.ldap_sync import SyncOptions
from agent.access.realms.store import RealmStore
from agent.backup.jobs import Scheduler
from agent.health.realm_sync_check import RealmSyncCheck
from agent.realm_sync import runner, state
from agent.tasks import TaskRunner
from kvorum.config.backup import check_jobs
from kvorum.config.user_cfg import USER_CFG, UserConfig
from kvorum.errors import QuotaExceeded

from support.guest_fakes import FakeHandle
from support.rights_site import running_site
from support.slapd import READERS_PASSWORD, running_slapd, settings

JOBS, ADMIN = "/cluster/jobs/realm-sync", "/ Administrator"
JOB = f"{JOBS}/sync"
# As Proxmox VE writes it.
PVE_JOB = """\
realm-sync: realmsync-0b5c1f2e-77aa
\tcomment M%C3%BCnchen%3A 100%25
\trealm corp
\tschedule */30
\tenable-new 0
\tenabled 1
\tremove-vanished acl;entry
\tscope both
"""
HOURLY = "realm-sync: sync\n\trealm corp\n\tschedule *:0 UTC\n"
HOUR = 3600
START = int(time.time()) // HOUR * HOUR + HOUR


@pytest.fixture(scope="module")
def slapd(tmp_path_factory):
    with running_slapd(tmp_path_factory.mktemp("slapd")) as server:
        yield server


@pytest.fixture
async def site(tmp_path, slapd):
    def set_realm(**more):
        lines = "".join(f"\t{key} {value}\n" for key, value in settings(slapd, **more).items())
        site.put("domains.cfg", f"ldap: corp\n{lines}")

    async with running_site(tmp_path) as site:
        site.set_realm = set_realm
        site.set_realm()
        site.put("priv/realm/corp.pw", READERS_PASSWORD)
        site.grant(ADMIN)
        yield site


async def get(site, path=JOB):
    return (await site.ask("GET", path))[2]["data"]


def accounts(site):
    return UserConfig.parse(site.store.text(USER_CFG))


async def problems(site):
    return {one.id: one.cause for one in (await RealmSyncCheck(site.store).run([])).findings}


async def test_a_job_of_proxmox_ve_works_in_place_beside_backup_jobs(site):
    site.put("jobs.cfg", PVE_JOB)
    assert not [*check_jobs(PVE_JOB.encode(), "jobs.cfg")]
    backup = {"id": "nightly", "schedule": "daily", "storage": "local", "vmid": "200"}
    assert await site.outcome("POST", "/cluster/backup", backup) == "OK"
    assert await site.outcome("PUT", "/cluster/backup/nightly", {"comment": "x"}) == "OK"
    head, _, backup_text = site.store.text("jobs.cfg").partition("\n\n")
    assert f"{head}\n" == PVE_JOB
    (job,) = await get(site, JOBS)
    assert job.items() >= {"comment": "München: 100%", "enable-new": 0, "remove-vanished": "acl;entry"}.items()
    assert 0 < job["next-run"] - time.time() <= 1800 and "last-run" not in job

    path = f"{JOBS}/{job['id']}"
    assert await site.outcome("POST", f"{path}/run") == "OK"
    assert not accounts(site).users["alice@corp"].is_enabled
    job = await get(site, path)
    assert time.time() - job["last-run"] < 60 and job["last-status"] == "warning" and "skipped" in job["last-message"]

    assert await site.outcome("PUT", path, {"enabled": 0, "remove-vanished": "none", "delete": "comment"}) == "OK"
    job = await get(site, path)
    assert (job["enabled"], job["remove-vanished"], {"next-run", "comment"} & job.keys()) == (0, "none", set())
    # Neither kind of job is reachable through the other's routes.
    for method, other in (("DELETE", f"{JOBS}/nightly"), ("DELETE", f"/cluster/backup/{job['id']}")):
        assert "does not exist" in await site.outcome(method, other)
    assert "already exists" in await site.outcome("POST", f"{JOBS}/nightly", {"realm": "corp", "schedule": "daily"})
    assert await site.outcome("DELETE", path) == "OK"
    assert site.store.text("jobs.cfg") == backup_text
    assert not [name for name in site.store.entries if name.endswith(".json") and name.startswith(state.DIRECTORY)]


async def test_bad_input_is_refused_at_its_field(site):
    good = {"realm": "corp", "schedule": "daily"}
    for field, value in (
        ("realm", "pve"),
        ("realm", "gone"),
        ("schedule", "25:00"),
        ("schedule", ""),
        ("remove-vanished", "users"),
        ("remove-vanished", "none;entry"),
    ):
        status, _, body = await site.ask("POST", JOB, good | {field: value})
        assert (status, [*body["errors"]]) == (400, [field])
    assert await site.outcome("POST", JOB, good) == "OK"
    for change in ({}, {"delete": "schedule"}, {"delete": "realm"}, {"delete": "colour"}, {"realm": "other"}):
        assert (await site.outcome("PUT", JOB, change)).startswith("400"), change
    text = f"{HOURLY}\tscpe users\n\nvzdump: sync\n\tall 1\n\tschedule daily\n"
    assert [(one.line, one.is_warning) for one in check_jobs(text.encode(), "jobs.cfg")] == [(4, False), (6, False)]


async def test_permissions(site):
    realm, groups = "/access/realm/corp Realm.AllocateUser", "/access/groups User.Modify"
    for needed, *request in (
        ([realm, groups], "POST", JOB, {"realm": "corp", "schedule": "daily"}),
        ([realm, groups], "PUT", JOB, {"scope": "users"}),
        ([realm, groups], "POST", f"{JOB}/run"),
        (["/! Sys.Audit"], "GET", JOB),
        (["/! Sys.Modify"], "DELETE", JOB),
    ):
        for missing in needed:
            site.grant(
                "/access/realm/other Realm.AllocateUser", *{realm, groups, "/! Sys.Audit", "/! Sys.Modify"} - {missing}
            )
            assert (await site.outcome(*request)).startswith("403"), (request, missing)
        site.grant(*needed)
        assert await site.outcome(*request) == "OK"


@pytest.mark.parametrize(
    ("options", "realm", "error"),
    [
        ({"remove-vanished": "entry;acl"}, {"filter": "(uid=nobody)"}, "none of the 2 users"),
        ({"scope": "groups"}, {"filter": "(uid=nobody)"}, "no users"),
        ({}, {"user_attr": "employeeNumber"}, "no users"),
        ({"remove-vanished": "entry;acl"}, {"bind_dn": "cn=nobody"}, "rejected the credentials"),
        ({"remove-vanished": "entry;acl"}, {"group_dn": "ou=gone,dc=example,dc=org"}, "No such object"),
    ],
)
async def test_an_empty_or_failed_answer_changes_nothing_and_is_a_health_problem(site, options, realm, error):
    site.put("jobs.cfg", HOURLY)
    assert await site.outcome("POST", f"{JOB}/run") == "OK"
    before = site.store.text(USER_CFG)
    assert accounts(site).groups["ops-corp"].members
    assert await site.outcome("PUT", JOB, {"enabled": 1, **options}) == "OK"
    site.set_realm(**realm)
    assert error in await site.outcome("POST", f"{JOB}/run")
    assert site.store.text(USER_CFG) == before
    assert error in (await problems(site))["realm-sync-failed/sync"]
    site.set_realm()
    assert await site.outcome("POST", f"{JOB}/run") == "OK"
    assert await problems(site) == {}


async def sync_with(site, **realm):
    site.set_realm(**realm)
    assert await site.outcome("POST", f"{JOB}/run") == "OK"
    return accounts(site)


@pytest.mark.parametrize(
    ("defaults", "is_removed", "is_revoked"),
    [
        ("remove-vanished=entry", True, False),
        ("remove-vanished=acl;entry", True, True),
        ("full=1", True, False),
        ("full=0,purge=1", False, True),
        ("enable-new=1,full=1,purge=1,scope=both", True, True),
        ("full=1,purge=1,remove-vanished=none", False, False),
    ],
)
async def test_what_returns_to_the_directory_has_its_grants_unless_acl_was_set(site, defaults, is_removed, is_revoked):
    site.put("jobs.cfg", HOURLY)
    await sync_with(site)
    more = "group:local:bob@corp::\ngroup:dev-corp:::\ntoken:bob@corp!t:0:1::\n"
    site.put(USER_CFG, f"{site.store.text(USER_CFG)}{more}acl:1:/vms:bob@corp,bob@corp!t,@dev-corp:PVEAuditor:\n")
    after = await sync_with(site, filter="(!(uid=bob))", **{"sync-defaults-options": defaults})
    gone = ["bob@corp" not in after.users, "dev-corp" not in after.groups, "bob@corp!t" not in after.tokens]
    assert gone == [is_removed] * 3
    after = await sync_with(site)
    subjects = {grant.subject for grant in after.grants if grant.path == "/vms"}
    assert subjects == (set() if is_revoked else {"bob@corp", "@dev-corp"} | after.tokens.keys() & {"bob@corp!t"})
    assert bool(after.groups["local"].members) != (is_removed and is_revoked)


async def test_an_unsupported_attribute_mapping_is_skipped_with_a_warning(site):
    site.put("jobs.cfg", HOURLY)
    after = await sync_with(site, filter="(uid=alice)", sync_attributes="email=mail, expire=shadowExpire,name=cn")
    assert after.users["alice@corp"].email == "alice@example.org"
    assert "expire=shadowExpire" in (message := (await get(site))["last-message"]) and "name=cn" in message


async def test_a_group_without_the_name_attribute_is_named_by_its_dn(site):
    site.put("jobs.cfg", HOURLY)
    assert (await sync_with(site, group_name_attr="description")).groups["ops-corp"].members


async def test_unset_options_come_from_the_realm(site):
    site.set_realm(**{"sync-defaults-options": "scope=users,enable-new=0"})
    site.put("jobs.cfg", HOURLY)
    assert await site.outcome("POST", f"{JOB}/run") == "OK"
    assert not accounts(site).users["alice@corp"].is_enabled and "ops-corp" not in accounts(site).groups


class Cluster:
    """The schedulers of three nodes and a witness, with a clock that the test sets."""

    def __init__(self, site, directory):
        self.site, self.directory, self.now_s = site, directory, START - 60
        self.online = dict.fromkeys(("n1", "n2", "n3"), True)
        # A sync waits for this.
        self.gate = asyncio.Event()
        self.gate.set()
        self.tasks, self.schedulers, self.started = {}, {}, []
        for name in (*self.online, "witness"):
            self.boot(name)

    def boot(self, name):
        async def online():
            return self.online

        async def sync(*arguments):
            self.started.append(name)
            await self.gate.wait()
            return await RealmStore.sync(realms, *arguments)

        realms = RealmStore(self.site.access)
        realms.sync = sync
        self.tasks[name] = TaskRunner(name, self.directory / f"tasks-{name}")
        start = runner.SyncJobRunner(self.site.store, realms, self.tasks[name], lambda: name, online).start
        self.schedulers[name] = Scheduler(self.site.host, self.directory / f"{name}.json", start)

    async def tick(self, offset_s, *nodes):
        """Poll on these nodes, or on all at once, and return those that began a sync."""
        self.now_s, self.started = START + offset_s, []
        await asyncio.gather(*(self.schedulers[name].tick(self.now_s) for name in nodes or reversed(self.schedulers)))
        await asyncio.sleep(0.01)
        for tasks in self.tasks.values() if self.gate.is_set() else ():
            for record in tasks.newest_first():
                await tasks.wait(record.upid, timeout_s=30)
        return self.started


@pytest.fixture
async def cluster(site, tmp_path, monkeypatch):
    site.put("jobs.cfg", HOURLY)
    made = Cluster(site, tmp_path)
    monkeypatch.setattr(runner, "time", SimpleNamespace(time=lambda: made.now_s))
    assert await made.tick(-60) == []
    yield made
    for tasks in made.tasks.values():
        await tasks.close()


async def test_each_run_happens_once_and_missed_ones_are_made_up_once(site, cluster):
    assert await cluster.tick(0) in (["n1"], ["n2"], ["n3"])
    assert "alice@corp" in accounts(site).users
    index = site.store.entries[f"{state.DIRECTORY}/sync.json"].version
    assert await cluster.tick(10) == await cluster.tick(20) == []
    assert site.store.entries[f"{state.DIRECTORY}/sync.json"].version == index
    # n1 is down, or of a release without these jobs.
    assert await cluster.tick(HOUR, "witness", "n2") == ["n2"]
    assert await cluster.tick(HOUR + 900) == []
    assert len(await cluster.tick(5 * HOUR + 900)) == 1
    assert await cluster.tick(5 * HOUR + 910) == []
    assert (await get(site))["last-run"] == START + 5 * HOUR + 900


async def test_another_node_takes_over_an_interrupted_run(site, cluster):
    cluster.gate.clear()
    assert await cluster.tick(0, "n1") == ["n1"]
    assert await cluster.tick(10) == []
    await cluster.tasks["n1"].close()
    cluster.online["n1"] = False
    assert await cluster.tick(20, "n2", "n3") in (["n2"], ["n3"])
    cluster.gate.set()
    cluster.boot("n1")
    cluster.online["n1"] = True
    assert await cluster.tick(30) == await cluster.tick(40) == []
    assert (await get(site))["last-success"] == START + 20


async def test_a_run_that_keeps_being_interrupted_fails(site, cluster):
    cluster.gate.clear()
    # The agent restarts, and then stays down on a node that is online.
    for offset_s, node in ((0, "n1"), (10, "n1"), (10 + state.CLAIM_S, "n2")):
        assert await cluster.tick(offset_s, node) == [node]
        await cluster.tasks[node].close()
        cluster.boot(node)
    assert await cluster.tick(1000) == await cluster.tick(1010) == []
    assert "interrupted 3 times" in (await problems(site))["realm-sync-failed/sync"]
    assert len(await cluster.tick(HOUR)) == 1


async def test_a_cancelled_run_is_not_repeated_and_a_deleted_job_leaves_no_result(site, cluster):
    cluster.gate.clear()
    assert await cluster.tick(0, "n2") == ["n2"]
    site.store.nodes = ("n1", "n2")
    assert "is running on n2" in await site.outcome("POST", f"{JOB}/run")
    cluster.tasks["n2"].cancel(upid := cluster.tasks["n2"].newest_first()[0].upid)
    await cluster.tasks["n2"].wait(upid, timeout_s=30)
    assert await cluster.tick(10) == []
    assert (await get(site))["last-status"] == "failed"
    assert await cluster.tick(HOUR, "n2") == ["n2"]
    assert await site.outcome("DELETE", JOB) == "OK"
    cluster.gate.set()
    await cluster.tick(HOUR + 10)
    assert f"{state.DIRECTORY}/sync.json" not in site.store.entries


async def test_the_job_of_a_deleted_realm_fails_until_it_is_disabled(site, cluster):
    site.put("domains.cfg", "")
    assert "does not exist" in (await get(site))["problem"]
    await cluster.tick(0)
    assert "domain 'corp' does not exist" in (await problems(site))["realm-sync-failed/sync"]
    assert await site.outcome("PUT", JOB, {"enabled": 0}) == "OK"
    assert await problems(site) == {}


async def test_a_sync_changes_all_files_or_none(site):
    site.put(USER_CFG, site.store.text(USER_CFG) + "user:gone@corp:1:0::::::\ntoken:gone@corp!t:0:0::\n")
    site.put("priv/token.cfg", site.store.text("priv/token.cfg") + "gone@corp!t sha256:00\n")
    realms, options = RealmStore(site.access), SyncOptions("both", vanished=frozenset({"entry", "acl"}))
    site.store.file_bytes = len(site.store.text(USER_CFG))
    before = dict(site.store.entries)
    for is_dry_run in (True, False):
        with pytest.raises(QuotaExceeded, match=USER_CFG):
            await realms.sync("corp", options, FakeHandle(), is_dry_run=is_dry_run)
    assert site.store.entries == before
    site.store.file_bytes = 1 << 20
    await realms.sync("corp", options, FakeHandle())
    assert "gone@corp" not in site.store.text(USER_CFG) + site.store.text("priv/token.cfg")
    assert len({site.store.entries[path].version for path in (USER_CFG, "priv/token.cfg")}) == 1
