"""Every user-callable method requires exactly the privileges and paths in its policy rule."""

import contextlib
import itertools
from typing import Any

import pytest

from agent.access.authz import filters
from agent.access.authz.permissions import build_acl_index
from agent.access.authz.policy import POLICY, Rule, need_of, require
from agent.access.authz.requirements import (
    AllOf,
    AnyOf,
    Authenticated,
    ChangesAcl,
    ManagesUser,
    Nested,
    OwnTask,
    Perm,
    PerRequest,
    Principal,
    Requirement,
    RootLogin,
    SameUser,
)
from agent.access.caller import GATEWAY_CALLER, LOCAL_ROOT, Caller, CallerKind
from kvorum.config.user_cfg import Grant, Group, Role, Token, User, UserConfig
from kvorum.errors import InvalidInput, PermissionDenied, Unauthenticated
from kvorum.privileges import PRIVILEGES
from kvorum.v1 import (
    access_pb2,
    backup_pb2,
    cluster_pb2,
    console_pb2,
    guest_pb2,
    node_pb2,
    overview_pb2,
    sdn_pb2,
    status_pb2,
    task_pb2,
    volume_pb2,
)

from support.protos import REQUESTS
from support.samples import collected

FOR_USERS = {method: rule for method, rule in POLICY.items() if rule.need is not None}

ALICE, NOW = "alice@pve", 1000.0
SETTINGS = {"cores": "2", "memory": "512", "scsi0": "local:4", "ide2": "other:iso/x.iso,media=cdrom", "name": "a"}
VALUES: dict[str, Any] = {
    "vmid": 100,
    "upid": "UPID:n1:00000001:00000002:00000003:qmstart:100:bob@pve:",
    "user": "bob@pve",
    "token": "bob@pve!x",
    "role": "own",
    "pool": "web",
    "path": "/vms/100",
    "roles": ["PVEVMUser"],
    "privileges": ["VM.Audit"],
    "subjects": ["bob@pve"],
    "vmids": [100],
    "storages": ["local"],
    "group": "ops",
    "groups": ["ops"],
    "config": {**SETTINGS, "net0": "virtio,bridge=vmbr0", "args": "-S"},
    "delete_keys": ["onboot"],
    "start": True,
    "storage": "local",
    "volid": "local:backup/vzdump-qemu-100-x.vma",
    "content": "snippets",
    "overwrite": True,
    "realm": "corp",
}

Way = dict[str, frozenset[str]]


def sample(method: str) -> Any:
    """Return a request with every field set that a rule may read."""
    if (given := collected("REQUESTS").get(method.rpartition("/")[2])) is not None:
        return given
    for name in ("guests/100", "nodes/n1", "abc"):
        request = filled(REQUESTS[method](), name)
        with contextlib.suppress(InvalidInput):
            ways(POLICY[method].need, request)
            return request
    pytest.fail(f"no valid request for {method}: add REQUESTS in tests/support/samples")


def filled(request: Any, name: str) -> Any:
    values = VALUES | {"name": name}
    for field in request.DESCRIPTOR.fields:
        if field.name == "file" and field.message_type:
            filled(request.file, name)
        elif field.name in values:
            # Another service may use the same field name with a different type.
            with contextlib.suppress(TypeError, ValueError):
                request.MergeFrom(type(request)(**{field.name: values[field.name]}))
    return request


def ways(need: Requirement, request: Any) -> list[Way]:
    """Return the minimal sufficient privilege sets, by path."""
    match need:
        case Perm():
            each = [frozenset({one}) for one in need.privileges]
            sets = each if need.is_any_enough else [frozenset(need.privileges)]
            return [{need.path(request): privileges} for privileges in sets]
        case AnyOf():
            return [way for part in need.needs for way in ways(part, request)]
        case AllOf() | PerRequest():
            parts = need.needs if isinstance(need, AllOf) else need.needs(request, build_acl_index(UserConfig()))
            return [merged(chosen) for chosen in itertools.product(*(ways(part, request) for part in parts))]
        case Nested():
            return ways(need.need, need.request)
        case ManagesUser():
            return [{"/access/groups": frozenset({one})} for one in need.privileges]
        case ChangesAcl():
            return [{need.path(request): frozenset({"Permissions.Modify"})}]
        case Authenticated():
            return [{}]
        case SameUser() | OwnTask() | RootLogin():
            return []


def merged(chosen: tuple[Way, ...]) -> Way:
    found: Way = {}
    for way in chosen:
        for path, privileges in way.items():
            found[path] = found.get(path, frozenset()) | privileges
    return found


def principal(way: Way, *, is_enabled: bool = True, name: str = ALICE) -> Principal:
    config = UserConfig().with_item(User(ALICE, is_enabled)).with_item(User("bob@pve"))
    config = config.with_item(Token(f"{ALICE}!ci", is_separated=False))
    for number, (path, privileges) in enumerate(way.items()):
        config = config.with_item(Role(f"r{number}", privileges))
        config = config.with_grant(Grant(path, ALICE, f"r{number}", is_propagated=False))
    return Principal(Caller(CallerKind.user, name), build_acl_index(config), NOW)


def is_allowed(method: str, request: Any, who: Principal) -> bool:
    try:
        need = need_of(who.caller, method)
        if need is not None:
            require(need, request, who)
    except PermissionDenied:
        return False
    return True


def test_matrix_is_not_empty() -> None:
    assert len(FOR_USERS) > 30
    checked = [way for method, rule in FOR_USERS.items() if rule.need for way in ways(rule.need, sample(method)) if way]
    assert len(checked) > 30


@pytest.mark.parametrize(("method", "rule"), FOR_USERS.items(), ids=lambda one: one if isinstance(one, str) else "")
def test_rule_privileges_are_necessary_and_sufficient(method: str, rule: Rule) -> None:
    request = sample(method)
    assert rule.need is not None
    found = ways(rule.need, request)
    assert found, "no privilege set satisfies this rule"
    for way in found:
        assert is_allowed(method, request, principal(way)), way
        assert is_allowed(method, request, principal(way, name=f"{ALICE}!ci")) == rule.allows_tokens
        assert not is_allowed(method, request, principal(way, is_enabled=False))
        assert not is_allowed(method, request, principal(way, name="carol@pve"))
        for path, privileges in way.items():
            for privilege in privileges:
                less = {**way, path: privileges - {privilege}}
                others = [other for other in found if all(other[at] <= less.get(at, frozenset()) for at in other)]
                assert is_allowed(method, request, principal(less)) == bool(others), (path, privilege)
            elsewhere = {**{at: held for at, held in way.items() if at != path}, f"{path.rstrip('/')}/x": PRIVILEGES}
            assert not is_allowed(method, request, principal(elsewhere)), path


@pytest.mark.parametrize("method", POLICY)
def test_root_is_allowed_and_anonymous_must_log_in(method: str) -> None:
    rule = POLICY[method]
    if rule.need is not None:
        assert is_allowed(method, REQUESTS[method](), Principal(LOCAL_ROOT, build_acl_index(UserConfig()), NOW))
        with pytest.raises(Unauthenticated):
            need_of(GATEWAY_CALLER, method)
        with pytest.raises(PermissionDenied):
            need_of(Caller(CallerKind.token, "abcdefgh"), method) if "Certificate" not in method else need_of(
                GATEWAY_CALLER, method
            )
    elif method.startswith("/kvorum."):
        everything = principal({"/": PRIVILEGES})
        assert is_allowed(method, REQUESTS[method](), everything) == (
            method.rpartition("/")[2]
            in (
                "Login",
                "LoginByOpenId",
                "GetOpenIdUrl",
                "ListRealms",
                "GetClusterCertificate",
                "VerifyConsoleTicket",
                "AttachConsole",
            )
        )


def is_enough(method: str, request: Any, **held: str) -> bool:
    paths = {"vm": "/vms/100", "storage": "/storage/local", "root": "/"}
    way = {paths[name]: frozenset(privileges.split()) for name, privileges in held.items()}
    return is_allowed(f"/kvorum.v1.{method}", request, principal(way))


def test_downloading_a_disk_needs_what_reading_a_backup_needs() -> None:
    request = volume_pb2.DownloadVolumeRequest(volid="local:100/vm-100-disk-0.raw")
    assert not is_enough("VolumeService/DownloadVolume", request, vm="VM.Backup")
    assert is_enough("VolumeService/DownloadVolume", request, vm="VM.Backup", storage="Datastore.AllocateSpace")


@pytest.mark.parametrize(
    "options", [{"bwlimit": "1"}, {"bwlimit": "0"}, {"ionice": "7"}, {"performance": "max-workers=1"}]
)
def test_backup_tuning_needs_sys_modify(options: dict[str, str]) -> None:
    request = backup_pb2.CreateBackupRequest(options={"vmid": "100", **options})
    assert not is_enough("BackupService/CreateBackup", request, vm="VM.Backup")
    assert is_enough("BackupService/CreateBackup", request, vm="VM.Backup", root="Sys.Modify")


def test_sys_modify_alone_reads_and_runs_no_backup() -> None:
    archive = "local:backup/vzdump-qemu-100-x.vma"
    assert not is_enough("BackupService/TestBackup", backup_pb2.TestBackupRequest(archive=archive), root="Sys.Modify")
    request = backup_pb2.DownloadBackupFileRequest(archive="/srv/vzdump-lxc-100-x.tar")
    assert not is_enough("BackupService/DownloadBackupFile", request, root="Sys.Modify")
    script = backup_pb2.CreateBackupRequest(options={"vmid": "100", "script": "/a"})
    assert not is_enough("BackupService/CreateBackup", script, vm="VM.Backup", root="Sys.Modify")
    assert is_enough("BackupService/CreateBackup", script, vm="VM.Backup VM.Config.Options", root="Sys.Modify")


def test_migration_to_another_storage_needs_vm_config_disk() -> None:
    request = guest_pb2.MigrateGuestRequest(name="guests/100", target_storage="local")
    space = "Datastore.AllocateSpace"
    assert not is_enough("GuestService/MigrateGuest", request, vm="VM.Migrate", storage=space)
    assert is_enough("GuestService/MigrateGuest", request, vm="VM.Migrate VM.Config.Disk", storage=space)


@pytest.mark.parametrize("fields", [{"force": True}, {"migration_network": "192.0.2.0/24"}])
def test_only_root_forces_a_migration_or_chooses_its_network(fields: dict[str, Any]) -> None:
    request, everything = guest_pb2.MigrateGuestRequest(name="guests/100", **fields), " ".join(PRIVILEGES)
    assert not is_enough("GuestService/MigrateGuest", request, vm=everything, root=everything)


@pytest.mark.parametrize(
    ("method", "fields", "too_narrow", "path"),
    [
        ("DeviceService/ListHostDevices", {"node": "nodes/n1", "kind": "usb"}, "/nodes/n1", "/"),
        ("DeviceService/ListHostDevices", {"node": "nodes/n1", "kind": "pci"}, "/nodes/n1", "/"),
        ("NetworkService/GetHostsFile", {"node": "nodes/n1"}, "/nodes/n1", "/"),
        ("DeviceService/CreateMapping", {"kind": "pci", "id": "gpu"}, "/mapping/pci/gpu", "/mapping/pci"),
        ("DeviceService/DeleteMapping", {"kind": "pci", "id": "gpu"}, "/mapping/pci/gpu", "/mapping/pci"),
        ("SdnService/CreateSdnObject", {"name": "zone"}, "/sdn/zones/zone", "/sdn/zones"),
    ],
)
def test_some_methods_need_the_privilege_on_a_parent(method: str, fields: Any, too_narrow: str, path: str) -> None:
    method = f"/kvorum.v1.{method}"
    assert not is_allowed(method, REQUESTS[method](**fields), principal({too_narrow: PRIVILEGES}))
    assert is_allowed(method, REQUESTS[method](**fields), principal({path: PRIVILEGES}))


@pytest.mark.parametrize("verb", ["Get", "Create", "Update", "Delete"])
def test_only_root_manages_acme_accounts(verb: str) -> None:
    assert not is_enough(f"AcmeService/{verb}AcmeAccount", None, root=" ".join(PRIVILEGES))


def test_a_bridge_is_listed_for_the_user_of_one_vlan() -> None:
    rows = [{"name": name, "type": "bridge"} for name in ("vmbr0", "vmbr1")]
    response = node_pb2.ListNetworkInterfacesResponse(node="nodes/n1", interfaces=rows)
    filters.interfaces(response, principal({"/sdn/zones/localnetwork/vmbr0/7": frozenset({"SDN.Use"})}))
    assert [one.name for one in response.interfaces] == ["vmbr0"]


def test_container_shell_needs_vm_config_options() -> None:
    method = "/kvorum.v1.ConsoleService/OpenGuestConsole"
    shell = console_pb2.OpenGuestConsoleRequest(name="guests/101", kind=console_pb2.CONSOLE_KIND_SHELL)
    terminal = console_pb2.OpenGuestConsoleRequest(name="guests/101")
    looker = principal({"/vms/101": frozenset({"VM.Console"})})
    assert is_allowed(method, terminal, looker) and not is_allowed(method, shell, looker)
    assert is_allowed(method, shell, principal({"/vms/101": frozenset({"VM.Console", "VM.Config.Options"})}))


def test_guest_name_is_normalized_before_authorization() -> None:
    for name in ("100", "guests/100", "guests/0100", " 100"):
        request = guest_pb2.StartGuestRequest(name=name)
        who = principal({"/vms/100": frozenset({"VM.PowerMgmt"})})
        assert is_allowed("/kvorum.v1.GuestService/StartGuest", request, who)
    with pytest.raises(InvalidInput):
        is_allowed(
            "/kvorum.v1.GuestService/StartGuest", guest_pb2.StartGuestRequest(name="guests/100/../101"), principal({})
        )


def test_cancel_task_needs_owner_or_sys_modify() -> None:
    method = "/kvorum.v1.TaskService/CancelTask"
    for user, expected in ((ALICE, True), (f"{ALICE}!ci", True), ("bob@pve", False), ("root@pam", False)):
        request = task_pb2.CancelTaskRequest(upid=f"UPID:n1:00000001:00000002:00000003:qmstart:100:{user}:")
        assert is_allowed(method, request, principal({})) is expected
        assert is_allowed(method, request, principal({"/nodes/n1": frozenset({"Sys.Modify"})}))


def test_lists_are_filtered_by_permission() -> None:
    who = principal({"/vms/100": frozenset({"VM.Audit"})})
    guests = guest_pb2.ListGuestsResponse(guests=[guest_pb2.Guest(vmid=vmid) for vmid in (100, 101)])
    filters.guests(guests, who)
    assert [one.vmid for one in guests.guests] == [100]
    tasks = task_pb2.ListTasksResponse(
        tasks=[
            task_pb2.Task(user=user, node=f"nodes/{node}")
            for user, node in ((ALICE, "n1"), (f"{ALICE}!ci", "n1"), ("bob@pve", "n1"), ("bob@pve", "n2"))
        ]
    )
    filters.tasks(tasks, principal({"/nodes/n2": frozenset({"Sys.Audit"})}))
    assert [(one.user, one.node) for one in tasks.tasks] == [
        (ALICE, "nodes/n1"),
        (f"{ALICE}!ci", "nodes/n1"),
        ("bob@pve", "nodes/n2"),
    ]
    lines = status_pb2.ListLogResponse(lines=[status_pb2.LogLine(user=user) for user in (ALICE, "bob@pve")])
    filters.log_lines(lines, who)
    assert [one.user for one in lines.lines] == [ALICE]


@pytest.mark.parametrize(
    ("grants", "is_enough"),
    [
        ([("/", "PVEAuditor", True)], True),
        ([("/", "PVEAuditor", True), ("/vms/100", "PVEVMUser", True)], True),
        ([("/", "PVEAuditor", True), ("/vms/100", "NoAccess", True)], False),
        ([("/", "PVEAuditor", True), ("/storage/safe", "NoAccess", True)], False),
        ([("/", "PVEAuditor", True), ("/vms", "PVEAuditor", False), ("/storage", "PVEAuditor", False)], True),
        ([(path, "PVEAuditor", False) for path in ("/", "/vms", "/storage")], False),
    ],
)
def test_metrics_need_audit_on_every_guest_and_storage(grants: list[tuple[str, str, bool]], is_enough: bool) -> None:
    config = UserConfig().with_item(User(ALICE))
    for path, role, is_propagated in grants:
        config = config.with_grant(Grant(path, ALICE, role, is_propagated=is_propagated))
    who = Principal(Caller(CallerKind.user, ALICE), build_acl_index(config), NOW)
    assert is_allowed("/kvorum.v1.MetricsService/GetMetrics", None, who) is is_enough


def test_storage_user_sees_only_shared_and_own_volumes() -> None:
    own = ["local:100/vm-100-disk-0.qcow2", "local:backup/vzdump-qemu-100-x.vma"]
    others = ["local:101/vm-101-disk-0.qcow2", "local:backup/vzdump-qemu-101-x.vma", "local:snippets/x.yml"]
    names = ["local:iso/x.iso", *own, *others]

    def seen(*on_storage: str) -> list[str]:
        answer = volume_pb2.ListVolumesResponse(volumes=[volume_pb2.Volume(volid=name) for name in names])
        rights = {"/storage/local": frozenset(on_storage), "/vms/100": frozenset({"VM.Config.Disk", "VM.Backup"})}
        prune = POLICY["/kvorum.v1.VolumeService/ListVolumes"].prune
        assert prune is not None
        prune(answer, principal(rights))
        return [one.volid for one in answer.volumes]

    assert seen("Datastore.AllocateSpace", "Datastore.Audit") == ["local:iso/x.iso", *own]
    assert seen("Datastore.AllocateSpace", "Datastore.Allocate") == names


def test_a_fabric_shows_only_the_nodes_that_the_user_may_see():
    names = ["fabric:mesh", "fabric:mesh/n1", "fabric:mesh/n2", "fabric:other", "fabric:other/n1"]
    answer = sdn_pb2.ListSdnObjectsResponse(fabrics=[sdn_pb2.SdnObject(name=name) for name in names])
    who = principal({"/sdn/fabrics/mesh": frozenset({"SDN.Audit"}), "/nodes/n1": frozenset({"Sys.Audit"})})
    POLICY["/kvorum.v1.SdnService/ListSdnObjects"].prune(answer, who)
    assert [one.name for one in answer.fabrics] == names[:2]


def test_a_guests_password_is_not_shown() -> None:
    who = principal({"/vms/100": frozenset({"VM.Audit"})})
    shown = guest_pb2.Guest(vmid=100, config={"cipassword": "hunter22", "cores": "2"})
    one, many = guest_pb2.GetGuestResponse(guest=shown), guest_pb2.ListGuestsResponse(guests=[shown])
    filters.guest(one, who)
    filters.guests(many, who)
    for seen in (one.guest, many.guests[0]):
        assert dict(seen.config) == {"cipassword": "**********", "cores": "2"}


def test_overview_is_filtered_by_permission() -> None:
    reported = overview_pb2.ListResourcesResponse(
        nodes=[
            overview_pb2.NodeOverview(node=cluster_pb2.Node(name=f"nodes/{name}"), load=overview_pb2.NodeLoad(cpus=1))
            for name in ("n1", "n2")
        ],
        guests=[overview_pb2.GuestOverview(vmid=vmid) for vmid in (100, 101)],
        storages=[overview_pb2.StorageOverview(storage=name) for name in ("local", "far")],
    )
    rights = {"/vms/101": {"VM.Audit"}, "/nodes/n2": {"Sys.Audit"}, "/storage/far": {"Datastore.AllocateSpace"}}
    filters.overview(reported, principal({path: frozenset(held) for path, held in rights.items()}))
    assert [(one.node.name, one.HasField("load")) for one in reported.nodes] == [
        ("nodes/n1", False),
        ("nodes/n2", True),
    ]
    assert [one.vmid for one in reported.guests] == [101]
    assert [one.storage for one in reported.storages] == ["far"]


def test_user_admin_is_limited_to_granted_groups_and_never_root() -> None:
    need = ManagesUser(lambda request: str(request.user), ("User.Modify",))
    config = UserConfig().with_item(User(ALICE)).with_item(User("bob@pve")).with_item(User("carol@pve"))
    config = config.with_item(Group("ops", ("bob@pve",))).with_item(Role("r", frozenset({"User.Modify"})))

    def may(user: str, path: str) -> bool:
        found = build_acl_index(config.with_grant(Grant(path, ALICE, "r")))
        try:
            require(
                need, REQUESTS["/kvorum.v1.AccessService/ListPermissions"](user=user), Principal(_ALICE, found, NOW)
            )
        except PermissionDenied:
            return False
        return True

    assert may("bob@pve", "/access/groups/ops")
    assert not may("carol@pve", "/access/groups/ops")
    assert may("carol@pve", "/access/groups")
    assert not may("root@pam", "/")


_ALICE = Caller(CallerKind.user, ALICE)


def test_user_named_like_a_token_cannot_see_its_owner() -> None:
    """Providers let users choose their names."""
    stranger = principal({}, name=f"{ALICE}!x@sso")
    users = access_pb2.ListUsersResponse(users=[access_pb2.User(user=ALICE), access_pb2.User(user=stranger.subject)])
    filters.users(users, stranger)
    sessions = access_pb2.ListUserSessionsResponse(sessions=[access_pb2.UserSession(user=ALICE, id="1")])
    filters.sessions(sessions, stranger)
    assert ([one.user for one in users.users], len(sessions.sessions)) == ([stranger.subject], 0)
