"""The synchronous client, with one attribute per service."""

from pathlib import Path
from types import TracebackType

from kvorum.client.access import AccessApi
from kvorum.client.acme import AcmeApi
from kvorum.client.backups import BackupApi
from kvorum.client.ceph import CephApi
from kvorum.client.certificates import CertificateApi
from kvorum.client.cluster import ClusterApi
from kvorum.client.config import ConfigApi
from kvorum.client.connection import DEFAULT_TIMEOUT_S, Connection, choose
from kvorum.client.consoles import ConsoleApi
from kvorum.client.containers import ContainerApi
from kvorum.client.credentials import Credentials
from kvorum.client.devices import DeviceApi
from kvorum.client.disks import DiskApi
from kvorum.client.drain import DrainApi
from kvorum.client.events import EventApi
from kvorum.client.firewall import FirewallApi
from kvorum.client.guest_agent import GuestAgentApi
from kvorum.client.guests import GuestApi
from kvorum.client.ha import HaApi
from kvorum.client.health import HealthApi
from kvorum.client.history import HistoryApi
from kvorum.client.imports import ImportApi
from kvorum.client.locks import LockApi
from kvorum.client.metric_servers import MetricServerApi
from kvorum.client.network import NetworkApi
from kvorum.client.nodes import NodeApi
from kvorum.client.notifications import NotificationApi
from kvorum.client.options import OptionsApi
from kvorum.client.quotas import QuotaApi
from kvorum.client.realms import RealmApi
from kvorum.client.replication import ReplicationApi
from kvorum.client.sdn import SdnApi
from kvorum.client.selftest import SelftestApi
from kvorum.client.settings import SettingsApi
from kvorum.client.snapshots import SnapshotApi
from kvorum.client.status import StatusApi
from kvorum.client.storages import StorageApi
from kvorum.client.store import StoreApi
from kvorum.client.system import SystemApi
from kvorum.client.tasks import TaskApi
from kvorum.client.trash import TrashApi
from kvorum.client.updates import UpdateApi
from kvorum.client.vms import VmApi
from kvorum.client.volumes import VolumeApi


class Client:
    """A synchronous cluster client. Use it as a context manager, or call `close()`."""

    def __init__(self, connection: Connection) -> None:
        self._connection = connection
        self.access = AccessApi(connection)
        self.quotas = QuotaApi(connection)
        self.realms = RealmApi(connection)
        self.acme = AcmeApi(connection)
        self.certificates = CertificateApi(connection)
        self.cluster = ClusterApi(connection)
        self.store = StoreApi(connection)
        self.history = HistoryApi(connection)
        self.locks = LockApi(connection)
        self.settings = SettingsApi(connection)
        self.options = OptionsApi(connection)
        self.status = StatusApi(connection)
        self.guests = GuestApi(connection)
        self.containers = ContainerApi(connection)
        self.network = NetworkApi(connection)
        self.sdn = SdnApi(connection)
        self.firewall = FirewallApi(connection)
        self.disks = DiskApi(connection)
        self.vms = VmApi(connection)
        self.devices = DeviceApi(connection)
        self.backups = BackupApi(connection)
        self.replication = ReplicationApi(connection)
        self.snapshots = SnapshotApi(connection)
        self.storages = StorageApi(connection)
        self.ceph = CephApi(connection)
        self.imports = ImportApi(connection)
        self.trash = TrashApi(connection)
        self.volumes = VolumeApi(connection)
        self.guest_agent = GuestAgentApi(connection)
        self.consoles = ConsoleApi(connection)
        self.nodes = NodeApi(connection)
        self.tasks = TaskApi(connection)
        self.drain = DrainApi(connection)
        self.ha = HaApi(connection)
        self.health = HealthApi(connection)
        self.events = EventApi(connection)
        self.notifications = NotificationApi(connection)
        self.metric_servers = MetricServerApi(connection)
        self.config = ConfigApi(connection)
        self.selftest = SelftestApi(connection)
        self.updates = UpdateApi(connection)
        self.system = SystemApi(connection)

    @property
    def target(self) -> str:
        return self._connection.target

    def close(self) -> None:
        self._connection.channel.close()

    def __enter__(self) -> "Client":
        return self

    def __exit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        self.close()


def connect(
    target: str = "",
    *,
    token: str = "",
    ca: str = "",
    fingerprint: str = "",
    credentials: Credentials | Path | str | None = None,
    timeout_s: float = DEFAULT_TIMEOUT_S,
) -> Client:
    """Create a client for the cluster at `target`.

    `target` is `host`, `host:port`, a comma-separated list of these for failover, or `unix:PATH`. It defaults to the
    addresses in `credentials`, or else the local agent.

    Remote access needs either `token` (`USER@REALM!NAME=SECRET`) or `credentials` (an object or a file path). With a
    token, pass the cluster's PEM CA certificate as `ca` or its SHA-256 as `fingerprint`. Neither is needed on a node or
    after `kvorum login`.

    `timeout_s` limits each call, not the tasks that calls start. Nothing is sent before the first call, except to fetch
    the CA for a `fingerprint`.

    Raises InvalidInput, NotFound, ConfigError, PermissionDenied (fingerprint mismatch), Unreachable.
    """
    return Client(Connection(choose(target, token, ca, fingerprint, credentials), timeout_s=timeout_s))
