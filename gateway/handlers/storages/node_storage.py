"""`/nodes/{node}/scan` and `/nodes/{node}/disks`: finding and preparing what storages are built on."""

from collections.abc import Callable, Sequence

from gateway.call import Call
from gateway.handlers.shared_parameters import NODE_PATH, STORAGE, TASK
from gateway.operation import HandlingNode, Operation
from gateway.parameters import as_settings
from gateway.rpc_operation import rpc_operation
from gateway.schema import Schema, Value, flag, integer, many, number, record, text, words
from kvorum.ids import node_resource
from kvorum.v1 import node_storage_pb2 as pb

INDEX_KEYS = {"/nodes/{node}/scan": "method"}
_OPTIONAL = text(optional=True)


def _scan(type_: str, what: str, columns: tuple[str, ...], **parameters: Schema) -> Operation:
    async def handle(call: Call) -> Value:
        request = pb.ListStorageSourcesRequest(
            node=node_resource(call.text("node")),
            type=type_,
            location=call.text("server") or call.text("portal") or call.text("vg"),
            **{name: call.text(name) for name in ("username", "password", "domain")},
        )
        response = await call.agent.ask(request)
        return [dict(zip(columns, (one.name, one.detail), strict=False)) for one in response.sources]

    return Operation(
        method="GET",
        path=f"/nodes/{{node}}/scan/{type_}",
        summary=f"List {what}",
        handler=handle,
        rpc="NodeStorageService/ListStorageSources",
        parameters={**NODE_PATH, **parameters},
        result=many(record(dict.fromkeys(columns, text()))),
        place=HandlingNode.named,
    )


def _create(type_: str, what: str, **options: Schema) -> Operation:
    devices = {"devices": words("Empty disks")} if type_ == "zfs" else {"device": text("An empty disk or partition")}

    async def handle(call: Call) -> Value:
        request = pb.InitializeDisksRequest(
            node=node_resource(call.text("node")),
            type=type_,
            storage=call.text("name"),
            devices=call.words("devices") or [call.text("device")],
            add_storage=call.flag("add_storage"),
            options=as_settings(call.parameters, [name for name in options if call.has(name)]),
        )
        return (await call.agent.ask(request)).task

    adding = flag("Also add it as a storage of this node", default=False)
    return Operation(
        method="POST",
        path=f"/nodes/{{node}}/disks/{type_}",
        summary=f"Create {what}",
        handler=handle,
        rpc="NodeStorageService/InitializeDisks",
        parameters={**NODE_PATH, "name": STORAGE, **devices, "add_storage": adding, **options},
        result=TASK,
        place=HandlingNode.named,
    )


def _remove(type_: str, what: str, **more: Schema) -> Operation:
    async def handle(call: Call) -> Value:
        request = pb.DeleteHostPoolRequest(
            node=node_resource(call.text("node")),
            type=type_,
            name=call.text("name"),
            volume_group=call.text("volume-group"),
            cleanup_config=call.flag("cleanup-config"),
            cleanup_disks=call.flag("cleanup-disks"),
        )
        return (await call.agent.ask(request)).task

    return Operation(
        method="DELETE",
        path=f"/nodes/{{node}}/disks/{type_}/{{name}}",
        summary=f"Destroy {what}",
        handler=handle,
        rpc="NodeStorageService/DeleteHostPool",
        parameters={
            **NODE_PATH,
            "name": text(max_length=255),
            "cleanup-config": flag("Also remove its storages from this node", default=False),
            "cleanup-disks": flag("Also wipe its disks", default=False),
            **more,
        },
        result=TASK,
        place=HandlingNode.named,
    )


async def _list_disks(call: Call) -> Value:
    request = pb.ListHostDisksRequest(
        node=node_resource(call.text("node")),
        include_partitions=call.flag("include-partitions"),
        skip_smart=call.flag("skipsmart"),
    )
    response = await call.agent.ask(request)
    return [_disk_row(disk) for disk in response.disks if not (call.has("type") and disk.usage)]


def _disk_row(disk: pb.HostDisk) -> Value:
    known = {
        "model": disk.model,
        "serial": disk.serial,
        "used": disk.usage,
        "parent": disk.parent,
        "mirror": disk.mirror,
    }
    return {
        "devpath": disk.path,
        "size": disk.size_bytes,
        "type": disk.type,
        "gpt": int(disk.gpt),
        "mounted": int(disk.mounted),
        "health": disk.health,
        **({"wearout": max(100 - disk.wear_percent, 0)} if disk.HasField("wear_percent") else {}),
        "osdid": -1,
        "osdid-list": [],
        **{key: value for key, value in known.items() if value},
    }


def _pools(type_: str, what: str, result: Schema, respond: Callable[[Sequence[pb.HostPool]], Value]) -> Operation:
    async def handle(call: Call) -> Value:
        request = pb.ListHostPoolsRequest(node=node_resource(call.text("node")), type=type_)
        return respond((await call.agent.ask(request)).pools)

    return Operation(
        method="GET",
        path=f"/nodes/{{node}}/disks/{type_}",
        summary=f"List a node's {what}",
        handler=handle,
        rpc="NodeStorageService/ListHostPools",
        parameters=NODE_PATH,
        result=result,
        place=HandlingNode.named,
    )


def _space(name: str, one: pb.HostPool | pb.PoolDevice) -> dict[str, Value]:
    return {"name": name, "size": one.size_bytes, "free": one.size_bytes - one.used_bytes}


def _group_row(pool: pb.HostPool) -> Value:
    devices: list[Value] = [{**_space(device.path, device), "leaf": 1} for device in pool.devices]
    return {**_space(pool.name, pool), "leaf": 0, "children": devices}


def _thin_row(pool: pb.HostPool) -> Value:
    return {
        "lv": pool.name,
        "vg": pool.volume_group,
        "lv_size": pool.size_bytes,
        "used": pool.used_bytes,
        "metadata_size": pool.metadata_size_bytes,
        "metadata_used": pool.metadata_used_bytes,
    }


def _zfs_detail(pool: pb.GetZfsPoolResponse) -> Value:
    fields = {key: value for key, value in sorted(pool.fields.items()) if key != "pool"}
    children = [*map(_zfs_device, pool.devices)]
    return {"state": "", "errors": "", **fields, "name": pool.fields.get("pool", ""), "leaf": 0, "children": children}


def _zfs_device(device: pb.ZfsDevice) -> Value:
    row: dict[str, Value] = {"name": device.name, "msg": device.message, "leaf": int(not device.children)}
    if device.state:
        row["state"] = device.state
    if device.HasField("read"):
        row |= {"read": device.read, "write": device.write, "cksum": device.checksum}
    return row | ({"children": [*map(_zfs_device, device.children)]} if device.children else {})


def _zfs_row(pool: pb.HostPool) -> Value:
    figures: dict[str, Value] = {"alloc": pool.used_bytes, "frag": pool.fragmentation_percent}
    return {**_space(pool.name, pool), **figures, "dedup": pool.dedup_ratio, "health": pool.health}


def _directory_row(pool: pb.HostPool) -> Value:
    return {
        "path": pool.name,
        "device": pool.devices[0].path,
        "type": pool.filesystem,
        "options": pool.mount_options,
        "unitfile": pool.unit_file,
    }


_SPACE = {"name": text(), "size": integer(), "free": integer()}
_GROUP = record({**_SPACE, "leaf": flag(), "children": many(record({**_SPACE, "leaf": flag()}))})
_THIN_POOL = record(
    {"lv": text(), "vg": text(), **dict.fromkeys(("lv_size", "used", "metadata_size", "metadata_used"), integer())}
)
_ZFS_POOL = record({**_SPACE, "alloc": integer(), "frag": integer(), "dedup": number(), "health": text()})
_DIRECTORY = record(dict.fromkeys(("path", "device", "type", "options", "unitfile"), text()))
_DISK = record(
    {
        "devpath": text(),
        "size": integer(),
        "type": text(),
        "gpt": flag(),
        "mounted": flag(),
        "health": text(),
        "wearout": integer("Percentage of an SSD's life that is left", optional=True),
        "osdid": integer(),
        "osdid-list": many(integer()),
        **dict.fromkeys(("model", "serial", "used", "parent", "mirror"), _OPTIONAL),
    }
)

OPERATIONS = (
    _scan("nfs", "an NFS server's exports", ("path", "options"), server=text()),
    _scan(
        "cifs",
        "an SMB server's shares",
        ("share", "description"),
        server=text(),
        username=_OPTIONAL,
        password=_OPTIONAL,
        domain=_OPTIONAL,
    ),
    _scan("iscsi", "an iSCSI portal's targets", ("target", "portal"), portal=text()),
    _scan("lvm", "volume groups", ("vg",)),
    _scan("lvmthin", "a volume group's thin pools", ("lv",), vg=text()),
    _scan("zfs", "ZFS pools and datasets", ("pool",)),
    _pools(
        "lvm",
        "volume groups",
        record({"leaf": flag(), "children": many(_GROUP)}),
        lambda pools: {"leaf": 0, "children": [*map(_group_row, pools)]},
    ),
    _pools("lvmthin", "thin pools", many(_THIN_POOL), lambda pools: [*map(_thin_row, pools)]),
    _pools("zfs", "ZFS pools", many(_ZFS_POOL), lambda pools: [*map(_zfs_row, pools)]),
    _pools("directory", "mounted directories", many(_DIRECTORY), lambda pools: [*map(_directory_row, pools)]),
    _create("lvm", "a volume group"),
    _create("lvmthin", "a thin pool"),
    _create("directory", "and mount a file system", filesystem=text(default="ext4", choices=("ext4", "xfs"))),
    _create(
        "zfs",
        "a ZFS pool",
        raidlevel=text("single, mirror, raid10, raidz, raidz2 or raidz3"),
        ashift=integer(default=12, minimum=9, maximum=16),
        compression=text(default="on"),
    ),
    _remove("lvm", "a volume group"),
    _remove("lvmthin", "a thin pool", **{"volume-group": text(max_length=255)}),
    _remove("directory", "a mounted directory"),
    _remove("zfs", "a ZFS pool"),
    rpc_operation(
        "PUT",
        "/nodes/{node}/disks/wipedisk",
        "NodeStorageService/WipeDisk",
        "Wipe a disk or partition",
        parameters={"disk": text()},
        result=TASK,
    ),
    rpc_operation(
        "POST",
        "/nodes/{node}/disks/replace",
        "NodeStorageService/ReplaceDisk",
        "Replace a disk of the system mirror or of a ZFS pool",
        parameters={
            "disk": text("The new, empty disk"),
            "old": text("The device to take out. Default: the one that has failed", optional=True),
            "pool": text("A ZFS pool. Default: the system mirror", optional=True),
        },
        result=TASK,
    ),
    rpc_operation(
        "POST",
        "/nodes/{node}/disks/install-zfs",
        "NodeStorageService/InstallZfs",
        "Install ZFS",
        parameters={"password": text("Confirms the key's enrolment under Secure Boot", optional=True)},
        result=TASK,
    ),
    Operation(
        method="GET",
        path="/nodes/{node}/disks/list",
        summary="List a node's disks",
        handler=_list_disks,
        rpc="NodeStorageService/ListHostDisks",
        parameters={
            **NODE_PATH,
            "include-partitions": flag(default=False),
            "skipsmart": flag(default=False),
            "type": text("List only unused disks", optional=True, choices=("unused", "journal_disks")),
        },
        result=many(_DISK),
        place=HandlingNode.named,
    ),
    rpc_operation(
        "GET",
        "/nodes/{node}/disks/zfs/{name}",
        "NodeStorageService/GetZfsPool",
        "Get a ZFS pool's state and devices",
        parameters={"name": text("Name of the pool", max_length=255)},
        result=record(
            {
                **dict.fromkeys(("name", "state", "errors"), text()),
                **dict.fromkeys(("status", "action", "scan"), text(optional=True)),
                "children": many(record({"name": text(), "msg": text(), "leaf": flag()}, is_open=True)),
            },
            is_open=True,
        ),
        respond=_zfs_detail,
    ),
    rpc_operation(
        "GET",
        "/nodes/{node}/disks/smart",
        "NodeStorageService/GetSmartReport",
        "Get a disk's SMART report",
        parameters={"disk": text(), "healthonly": flag(optional=True)},
        fields={"healthonly": "health_only"},
        result=record({"health": text(), "type": text(), "text": text()}),
        respond=lambda response: {"health": response.health, "type": "text", "text": response.text},
    ),
    rpc_operation(
        "GET",
        "/nodes/{node}/storage/{storage}/orphans",
        "NodeStorageService/ListOrphanedVolumes",
        "List guest volumes that no guest refers to",
        parameters={"storage": STORAGE},
        result=many(record({"volid": text(), "vmid": integer(), "size": integer().source("size_bytes")})).source(
            "volumes"
        ),
    ),
)
