"""One node for permission tests: the real gateway, interceptor, services and storages, over a fake store and driver."""

import io
import tarfile
import time
from contextlib import asynccontextmanager
from dataclasses import replace
from functools import partial
from types import SimpleNamespace

import grpc

from agent.access import cache
from agent.access.authn.login import Authenticator
from agent.access.authn.secret_files import TOKEN_CFG, hash_token
from agent.access.caller import GATEWAY_CALLER
from agent.background import Background
from agent.context import AgentContext
from agent.rpc.interceptor import AuthInterceptor
from agent.services.access.access import AccessService
from agent.services.access.quota import QuotaService
from agent.services.access.realm_sync import RealmSyncJobService
from agent.services.guests.clone import CloneService
from agent.services.guests.disk import DiskService
from agent.services.guests.guest import GuestService
from agent.services.guests.snapshot import SnapshotService
from agent.services.guests.vm import VmService
from agent.services.monitoring.task import TaskService
from agent.services.registry import Registry
from agent.services.storages.backup import BackupService
from agent.services.storages.backup_job import BackupJobService
from agent.storage import Storages
from agent.tasks import TaskRunner
from kvorum.config import GuestConfig
from kvorum.config.user_cfg import USER_CFG, Grant, Pool, Role, Token, User, UserConfig
from kvorum.node import Identity
from kvorum.privileges import BUILT_IN_ROLES

from support.gateway_agent import front
from support.guest_fakes import FakeStore, fake_host
from support.guest_node import LiveDriver
from support.protos import SERVICES

USER, TOKEN, SECRET = "team@pve", "team@pve!t", "11111111-2222-3333-4444-555555555555"
VM, CT = "/nodes/n1/qemu/100", "/nodes/n1/lxc/101"
BRIDGE = "/sdn/zones/localnetwork/vmbr0"
DISK, ISO, TEMPLATE = "local:100/vm-100-disk-0.raw", "local:iso/a.iso", "local:vztmpl/a.tar"
# A disk of the team's second VM, and one of another team's.
SIBLING_DISK, FOREIGN_DISK = "local:102/vm-102-disk-0.raw", "local:200/vm-200-disk-0.raw"
ARCHIVE = "local:backup/vzdump-lxc-101-2026_01_01-00_00_00.tar"
ROOTFS = "rootfs: local:101/subvol-101-disk-0.subvol,size=0T\n"
_PATHS = {100: "qemu-server", 101: "lxc", 102: "qemu-server", 200: "qemu-server"}


class _Store(FakeStore):
    nodes = ("n1",)
    file_bytes = 1 << 20

    async def max_file_bytes(self):
        return self.file_bytes

    async def status(self):
        return SimpleNamespace(members=[SimpleNamespace(name=one, witness=False, connected=True) for one in self.nodes])


class _AccessFiles:
    """Stands in for the access cache, and reads the store on every call."""

    now = staticmethod(time.time)

    def __init__(self, store):
        self.files = store

    async def known(self):
        entries = self.files.entries
        return cache.read({path: entries[path].content if path in entries else b"" for path in cache.FILES})

    afresh = reload = known


class Site:
    """VMs 100 and 102, container 101 and the storage `local` are in the pool `team`; VM 200 and `far` are not."""

    def __init__(self, root):
        self.store, self.driver, self.tasks = _Store(), LiveDriver(), TaskRunner("n1", root / "tasks")
        content = "images,rootdir,iso,vztmpl,snippets,backup"
        text = "".join(f"dir: {name}\n\tpath {root / name}\n\tcontent {content}\n\n" for name in ("local", "far"))
        self.storages = Storages.parse(text, "n1")
        self.host = replace(fake_host(self.store, driver=self.driver, storages=self.storages), has_bridge=bool)
        for volid in (DISK, SIBLING_DISK, FOREIGN_DISK, "far:100/vm-100-disk-0.raw", ISO, "local:snippets/a"):
            self.storages.path(volid).parent.mkdir(parents=True, exist_ok=True)
            self.storages.path(volid).write_bytes(bytes(4096))
            self.storages.path(volid).chmod(0o755)
        self.storages.path("local:101/subvol-101-disk-0.subvol").mkdir(parents=True)
        self._write_tar(TEMPLATE, {"./etc/os-release": "ID=debian\n"})
        self.write_guest(100, f"scsi0: {DISK}\n")
        self.write_guest(101, f"{ROOTFS}unprivileged: 1\n")
        self.write_guest(102, f"scsi0: {SIBLING_DISK}\n")
        self.write_guest(200, f"scsi0: {FOREIGN_DISK}\n")
        self.put(TOKEN_CFG, f"{TOKEN} {hash_token(SECRET)}\n")
        self.client = self.access = self.guests = self.context = None

    def put(self, path, text):
        self.store._put(path, text.encode(), placed=True)

    def write_guest(self, vmid, text):
        self.put(f"nodes/n1/{_PATHS[vmid]}/{vmid}.conf", text)

    def config(self, vmid):
        (path,) = (path for path in self.store.entries if path.endswith(f"/{vmid}.conf"))
        return GuestConfig.load(self.store.text(path))

    def write_backup(self, config, firewall=""):
        files = {"./etc/vzdump/pct.conf": ROOTFS + config, "./etc/vzdump/pct.fw": firewall}
        self._write_tar(ARCHIVE, {name: text for name, text in files.items() if text})

    def _write_tar(self, volid, files):
        self.storages.path(volid).parent.mkdir(parents=True, exist_ok=True)
        with tarfile.open(self.storages.path(volid), "w") as archive:
            for name, text in files.items():
                member = tarfile.TarInfo(name)
                member.size = len(text)
                archive.addfile(member, io.BytesIO(text.encode()))

    def grant(self, *grants):
        """Replace the user's permissions. Each grant is `PATH NAME...`, with roles or privileges; `!` stops propagation."""
        config = UserConfig().with_items([User(USER), User("bob@pve"), Token(TOKEN, is_separated=False)])
        config = config.with_items(
            [Pool("team", guests=frozenset({100, 101, 102}), storages=frozenset({"local"})), Pool("other")]
        )
        for path, *names in map(str.split, grants):
            for name in names:
                if name not in BUILT_IN_ROLES:
                    config = config.with_item(Role(name, frozenset({name})))
                config = config.with_grant(Grant(path.rstrip("!"), USER, name, is_propagated=not path.endswith("!")))
        self.put(USER_CFG, config.render())

    async def ask(self, method, path, parameters=None):
        """Return the status, the reason and the body of a request by the user's token."""
        where = "params" if method in ("GET", "DELETE") else "data"
        headers = {"Authorization": f"PVEAPIToken={TOKEN}={SECRET}"}
        return await self.client.ask(method, path, headers=headers, **{where: parameters or {}})

    async def outcome(self, method, path, parameters=None):
        """Return "OK", or the error of the request or of its task."""
        status, reason, body = await self.ask(method, path, parameters)
        if status != 200:
            return f"{status} {reason} {body.get('errors', '')}".strip()
        if not str(body["data"]).startswith("UPID:"):
            return "OK"
        return (await self.tasks.wait(body["data"], timeout_s=30)).error or "OK"

    @asynccontextmanager
    async def serving(self, socket):
        async def identify(_context):
            return GATEWAY_CALLER

        identity = Identity(
            uid="00000000-0000-0000-0000-000000000001", name="n1", address="127.0.0.1", cluster_name="c"
        )
        context = AgentContext(
            store=self.store, peers=None, identity=lambda: identity, tasks=self.tasks, background=Background()
        )
        access, runtime = Authenticator(_AccessFiles(self.store)), SimpleNamespace(host=self.host, deletion_hooks=[])
        registry = SimpleNamespace(context=context, guests=runtime, access=access, core=None, events=None)
        registry.online_nodes = partial(Registry.online_nodes, registry)
        services = [
            *(service(context, runtime) for service in (GuestService, DiskService, SnapshotService, VmService)),
            *(service(registry) for service in (BackupService, BackupJobService, CloneService, RealmSyncJobService)),
            TaskService(context),
            AccessService(None, access, lambda: self.host.quotas, None),
            QuotaService(access, context, self.host),
        ]
        self.access, self.guests, self.context = access, services[0], context
        server = grpc.aio.server(interceptors=[AuthInterceptor(identify, lambda error: error, access)])
        modules = {descriptor.name: module for descriptor, module in SERVICES.items()}
        for service in services:
            name = type(service).__name__
            getattr(modules[name], f"add_{name}Servicer_to_server")(service, server)
        server.add_insecure_port(f"unix:{socket}")
        await server.start()
        try:
            yield
        finally:
            await server.stop(None)


@asynccontextmanager
async def running_site(root):
    site = Site(root)
    async with front(site, root) as site.client:
        yield site
