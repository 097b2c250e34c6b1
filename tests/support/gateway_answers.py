"""Fully populated agent responses that exercise every field of the gateway's responses."""

import math

from google.protobuf.timestamp_pb2 import Timestamp

from kvorum.v1 import (
    access_pb2,
    acme_pb2,
    certificate_pb2,
    cluster_pb2,
    guest_agent_pb2,
    guest_pb2,
    ha_pb2,
    metrics_pb2,
    node_pb2,
    notification_pb2,
    overview_pb2,
    realm_pb2,
    status_pb2,
    storage_pb2,
    task_pb2,
    volume_pb2,
)

UPID = "UPID:n1:0000ABCD:00112233:65A0B1C2:qmstart:100:root@pam:"
_TASK = task_pb2.Task(
    upid=UPID,
    node="nodes/n1",
    type="qmstart",
    subject="100",
    user="root@pam",
    state=task_pb2.TASK_STATE_OK,
    exit_status="OK",
)
_RUNNING = task_pb2.Task(
    upid=UPID, node="nodes/n1", type="qmstart", subject="100", user="root@pam", state=task_pb2.TASK_STATE_RUNNING
)
_NODES = [
    cluster_pb2.Node(name="nodes/n1", address="10.0.0.1", state=cluster_pb2.NODE_STATE_ONLINE, local=True, voter=True),
    cluster_pb2.Node(name="nodes/n2", address="10.0.0.2", state=cluster_pb2.NODE_STATE_OFFLINE),
    cluster_pb2.Node(name="nodes/n3", address="10.0.0.3", state=cluster_pb2.NODE_STATE_ONLINE, witness=True),
]
_LOAD = overview_pb2.NodeLoad(uptime_seconds=5, load_average=0.5, cpus=2, cpu=0.1, memory_bytes=10, root_bytes=7)
_GUESTS = [
    overview_pb2.GuestOverview(
        vmid=100, kind=guest_pb2.GUEST_KIND_VM, node="nodes/n1", state=guest_pb2.GUEST_STATE_RUNNING, tags="a", lock="backup",
        ha_state="started", pool="p", cpus=2, cpu=0.5,
    ),
    overview_pb2.GuestOverview(vmid=101, kind=guest_pb2.GUEST_KIND_CONTAINER, node="nodes/n1", template=True),
]  # fmt: skip
_STORAGES = [
    overview_pb2.StorageOverview(
        storage="local",
        node="nodes/n1",
        type="dir",
        content=["iso"],
        enabled=True,
        active=True,
        total_bytes=9,
        used_bytes=3,
    ),
    overview_pb2.StorageOverview(storage="far", node="nodes/n1", type="nfs", shared=True),
]
_CERTIFICATE = certificate_pb2.Certificate(
    kind=certificate_pb2.CERTIFICATE_KIND_OWN,
    served=True,
    subject="CN=n1",
    issuer="CN=x",
    names=["n1"],
    fingerprint="ab" * 32,
    not_before=Timestamp(seconds=5),
    not_after=Timestamp(seconds=9),
    key_type="ecPublicKey",
    key_bits=256,
    pem="x",
)
_HA = ha_pb2.HaResource(
    sid="vm:100", request_state=ha_pb2.HA_REQUEST_STATE_STARTED, comment="c", state="started", node="nodes/n1", max_restart=1,
    failback=True,
)  # fmt: skip
_RULE = ha_pb2.HaRule(id="r", kind="node-affinity", resources=["vm:100"], nodes={"n1": 2, "n2": 0}, comment="c")

_TOKEN = access_pb2.Token(token="alice@pve!x", privilege_separation=True, comment="c")
_USER = access_pb2.User(
    user="alice@pve", enabled=True, comment="c", groups=["ops"], tokens=[_TOKEN], has_second_factor=True
)
_FACTOR = access_pb2.SecondFactor(id="x", kind="webauthn", description="c", created=5, usable=True)

_VOLUME = volume_pb2.Volume(
    volid="local:backup/vzdump-qemu-100-x.vma",
    content="backup",
    format="vma",
    size_bytes=3,
    vmid=100,
    notes="n",
    protected=True,
    change_time=Timestamp(seconds=5),
    path="/x",
)
_STORAGE = storage_pb2.Storage(storage="local", type="dir", options={"path": "/x", "shared": "1", "mkdir": ""})
_GRAPH = metrics_pb2.Graph(
    start_seconds=60, step_seconds=60, columns=["cpu", "netin"], values=[0.5, math.nan, 0.5, 7.0]
)
_OPTIONS: dict[str, dict[str, list[str]]] = {
    "sendmail": {"mailto": ["a@b"], "disable": ["1"]},
    "smtp": {"server": ["x"], "port": ["25"], "from-address": ["a@b"], "mailto-user": ["root@pam"], "mode": ["tls"]},
    "gotify": {"server": ["https://x"], "comment": ["c"]},
    "webhook": {"url": ["https://x"], "method": ["post"], "secret": ["name=a"], "header": ["name=a,value="]},
    "matcher": {"target": ["post", "phone"], "match-severity": ["error"], "invert-match": ["true"]},
}
_ENTRIES = [
    notification_pb2.NotificationEntry(
        kind=kind,
        name="post",
        options=[notification_pb2.NotificationOption(key=key, values=values) for key, values in options.items()],
    )
    for kind, options in _OPTIONS.items()
]

ANSWERS: dict[str, object] = {
    "GetNodeGraph": metrics_pb2.GetNodeGraphResponse(graph=_GRAPH),
    "GetGuestGraph": metrics_pb2.GetGuestGraphResponse(graph=_GRAPH),
    "GetStorageGraph": metrics_pb2.GetStorageGraphResponse(graph=_GRAPH),
    "ListNotificationEntries": notification_pb2.ListNotificationEntriesResponse(entries=_ENTRIES, version=3),
    "ListUsers": access_pb2.ListUsersResponse(users=[_USER, access_pb2.User(user="bob@pam")]),
    "GetUser": access_pb2.GetUserResponse(user=_USER),
    "ListTokens": access_pb2.ListTokensResponse(tokens=[_TOKEN]),
    "ListGroups": access_pb2.ListGroupsResponse(groups=[access_pb2.Group(group="x", members=["alice@pve"])]),
    "ListRoles": access_pb2.ListRolesResponse(roles=[access_pb2.Role(role="x", privileges=["VM.Audit"], built_in=True)]),
    "ListAcl": access_pb2.ListAclResponse(
        entries=[
            access_pb2.AclEntry(path="/", subject=subject, role="x", propagate=True)
            for subject in ("alice@pve", "alice@pve!x", "@ops")
        ]
    ),
    "ListPools": access_pb2.ListPoolsResponse(pools=[access_pb2.Pool(pool="x", vmids=[100], storages=["local"])]),
    "ListRealms": access_pb2.ListRealmsResponse(realms=[access_pb2.Realm(name="pam", type="pam", default=True)]),
    "ListUserSessions": access_pb2.ListUserSessionsResponse(
        sessions=[access_pb2.UserSession(id="ab", user="alice@pve"), access_pb2.UserSession(user="alice@pve!x")]
    ),
    "ListSecondFactors": access_pb2.ListSecondFactorsResponse(factors=[_FACTOR]),
    "ListAllSecondFactors": access_pb2.ListAllSecondFactorsResponse(
        users=[access_pb2.UserSecondFactors(user="alice@pve", factors=[_FACTOR])]
    ),
    "GetRealm": realm_pb2.GetRealmResponse(
        realm=realm_pb2.RealmConfig(name="x", type="ldap", options={"server1": "a", "port": "3", "default": "1"}, version=3)
    ),
    "SyncRealm": realm_pb2.SyncRealmResponse(upid=UPID),
    "ListPermissions": access_pb2.ListPermissionsResponse(
        permissions={"/": access_pb2.Privileges(propagated={"VM.Audit": True})}
    ),
    "GetClusterStatus": cluster_pb2.GetClusterStatusResponse(cluster_name="test", quorate=True, nodes=_NODES),
    "ListNodes": cluster_pb2.ListNodesResponse(nodes=_NODES),
    "ListResources": overview_pb2.ListResourcesResponse(
        cluster_name="test",
        quorate=True,
        nodes=[overview_pb2.NodeOverview(node=_NODES[0], load=_LOAD), overview_pb2.NodeOverview(node=_NODES[1])],
        guests=_GUESTS,
        storages=_STORAGES,
    ),
    "ListGuests": guest_pb2.ListGuestsResponse(guests=[guest_pb2.Guest(vmid=100, kind=guest_pb2.GUEST_KIND_VM)]),
    "GetGuestAgentFacts": guest_agent_pb2.GetGuestAgentFactsResponse(json='{"host-name": "web"}'),
    "GetGuestExecution": guest_agent_pb2.GetGuestExecutionResponse(
        exited=True, exit_code=1, output=b"\xffx", error_output=b"e", error_output_truncated=True
    ),
    "ListContainerInterfaces": guest_pb2.ListContainerInterfacesResponse(
        interfaces=[
            guest_pb2.ContainerInterface(interface="eth0", hardware_address="aa:bb", addresses=["10.0.0.5/24", "fe80::1/64"]),
            guest_pb2.ContainerInterface(interface="lo"),
        ]
    ),
    "GetNextGuestId": guest_pb2.GetNextGuestIdResponse(vmid=102),
    "ListTasks": task_pb2.ListTasksResponse(tasks=[_TASK, _RUNNING], total_size=2),
    "GetTask": task_pb2.GetTaskResponse(task=_TASK),
    "GetTaskLog": task_pb2.GetTaskLogResponse(lines=[task_pb2.TaskLogLine(number=1, text="TASK OK")], total_size=1),
    "ListLog": status_pb2.ListLogResponse(lines=[status_pb2.LogLine(node="n1", tag="t", message="m")]),
    "ListVolumes": volume_pb2.ListVolumesResponse(volumes=[_VOLUME]),
    "GetVolume": volume_pb2.GetVolumeResponse(volume=_VOLUME),
    "GetUrlMetadata": volume_pb2.GetUrlMetadataResponse(file_name="a.iso", mime_type="x/y", size_bytes=3),
    "ListStorages": storage_pb2.ListStoragesResponse(storages=[_STORAGE], version=3),
    "GetStorage": storage_pb2.GetStorageResponse(storage=_STORAGE, version=3),
    "ListAcmeAccounts": acme_pb2.ListAcmeAccountsResponse(names=["default"]),
    "GetAcmeAccount": acme_pb2.GetAcmeAccountResponse(directory="https://x/", location="x", contact=["a@x"], tos_url="t"),
    "GetAcmeDirectory": acme_pb2.GetAcmeDirectoryResponse(tos_url="t", website="w", caa_identities=["x"]),
    "GetAcmeSettings": acme_pb2.GetAcmeSettingsResponse(account="default", names=["a.example", "b.example"], version=3),
    **{
        method: getattr(acme_pb2, f"{method}Response")(upid=UPID)
        for method in ("CreateAcmeAccount", "UpdateAcmeAccount", "DeleteAcmeAccount", "OrderCertificate", "RenewCertificate",
                       "RevokeCertificate")
    },
    "ListCertificates": certificate_pb2.ListCertificatesResponse(certificates=[_CERTIFICATE]),
    "RenewAuthority": certificate_pb2.RenewAuthorityResponse(certificate=_CERTIFICATE),
    "SetCertificate": certificate_pb2.SetCertificateResponse(certificate=_CERTIFICATE),
    "GetNodeTime": node_pb2.GetNodeTimeResponse(time=1, timezone="Europe/Vienna", utc_offset_seconds=3600),
    "GetNodeDns": node_pb2.GetNodeDnsResponse(servers=["192.0.2.1", "192.0.2.2"], search="example.org"),
    "ListNetworkInterfaces": node_pb2.ListNetworkInterfacesResponse(
        interfaces=[
            node_pb2.NetworkInterface(
                name="vmbr0", type="bridge", active=True, ipv4_cidr="192.0.2.2/24", ipv6_cidr="2001:db8::2/64",
                ipv4_gateway="192.0.2.1", ipv6_gateway="2001:db8::1", ports=["eth0"], mtu=1500,
            ),
            node_pb2.NetworkInterface(name="eth0.7", type="vlan", vlan_id=7, vlan_device="eth0"),
        ]
    ),
    "ListGuestTraffic": node_pb2.ListGuestTrafficResponse(
        guests=[node_pb2.GuestTraffic(vmid=100, received_bytes=1, sent_bytes=2)]
    ),
    "ListHaResources": ha_pb2.ListHaResourcesResponse(resources=[_HA]),
    "ListHaRules": ha_pb2.ListHaRulesResponse(rules=[_RULE]),
    "GetHaStatus": ha_pb2.GetHaStatusResponse(
        quorate=True, manager_node="nodes/n1", nodes=[ha_pb2.HaNode(name="nodes/n1", state="online", mode="active")],
        resources=[_HA],
    ),
}  # fmt: skip
