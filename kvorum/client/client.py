"""The synchronous client, with one attribute per service."""

from importlib import import_module
from pathlib import Path
from types import TracebackType
from typing import TYPE_CHECKING

from kvorum.client.connection import DEFAULT_TIMEOUT_S, Connection, choose
from kvorum.client.credentials import Credentials

if TYPE_CHECKING:
    from kvorum.client.access import AccessApi
    from kvorum.client.acme import AcmeApi
    from kvorum.client.backups import BackupApi
    from kvorum.client.ceph import CephApi
    from kvorum.client.certificates import CertificateApi
    from kvorum.client.cluster import ClusterApi
    from kvorum.client.config import ConfigApi
    from kvorum.client.consoles import ConsoleApi
    from kvorum.client.containers import ContainerApi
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

    access: "AccessApi"
    quotas: "QuotaApi"
    realms: "RealmApi"
    acme: "AcmeApi"
    certificates: "CertificateApi"
    cluster: "ClusterApi"
    store: "StoreApi"
    history: "HistoryApi"
    locks: "LockApi"
    settings: "SettingsApi"
    options: "OptionsApi"
    status: "StatusApi"
    guests: "GuestApi"
    containers: "ContainerApi"
    network: "NetworkApi"
    sdn: "SdnApi"
    firewall: "FirewallApi"
    disks: "DiskApi"
    vms: "VmApi"
    devices: "DeviceApi"
    backups: "BackupApi"
    replication: "ReplicationApi"
    snapshots: "SnapshotApi"
    storages: "StorageApi"
    ceph: "CephApi"
    imports: "ImportApi"
    trash: "TrashApi"
    volumes: "VolumeApi"
    guest_agent: "GuestAgentApi"
    consoles: "ConsoleApi"
    nodes: "NodeApi"
    tasks: "TaskApi"
    drain: "DrainApi"
    ha: "HaApi"
    health: "HealthApi"
    events: "EventApi"
    notifications: "NotificationApi"
    metric_servers: "MetricServerApi"
    config: "ConfigApi"
    selftest: "SelftestApi"
    updates: "UpdateApi"
    system: "SystemApi"

    def __init__(self, connection: Connection) -> None:
        self._connection = connection

    if not TYPE_CHECKING:

        def __getattr__(self, name: str) -> object:
            """Create a service on first use, from the module of its name. Importing all would take 0.1 s."""
            if name not in Client.__annotations__:
                raise AttributeError(f"'Client' object has no attribute {name!r}")
            service = getattr(import_module(f"kvorum.client.{name}"), Client.__annotations__[name])
            return vars(self).setdefault(name, service(self._connection))

    def __dir__(self) -> list[str]:
        return [*super().__dir__(), *Client.__annotations__]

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
