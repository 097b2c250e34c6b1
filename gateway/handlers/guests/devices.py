"""Host PCI and USB devices and their cluster-wide mappings."""

from collections.abc import Iterator
from functools import partial

from gateway.call import Call
from gateway.handlers.shared_parameters import NODE_PATH, digest_of, version_of
from gateway.operation import HandlingNode, Operation
from gateway.schema import NULL, Value, flag, integer, many, record, text, words
from kvorum.config import mappings
from kvorum.errors import InvalidInput, NotFound
from kvorum.ids import node_resource
from kvorum.v1 import device_pb2 as pb

_UNSUPPORTED = ("live-migration-capable",)
# Memory controllers, bridges and processors.
_HIDDEN_CLASSES = ["05", "06", "0b"]


async def list_mappings(kind: str, call: Call) -> Value:
    return list((await _mappings(kind, call)).values())


async def get_mapping(kind: str, call: Call) -> Value:
    await call.require(mappings.acl_path(kind, call.text("id")), "Mapping.Audit", "Mapping.Use", "Mapping.Modify")
    if (found := (await _mappings(kind, call)).get(call.text("id"))) is None:
        raise NotFound(f"{kind} mapping '{call.text('id')}' does not exist")
    assert isinstance(found, dict)
    if not found["description"] and (kind == "dir" or call.omits_defaults):
        del found["description"]
    return found


async def _mappings(kind: str, call: Call) -> dict[str, Value]:
    request = pb.ListMappingsRequest(kind=kind, check_node=call.text("check-node"))
    response = await call.agent.ask(request)
    return {
        one.id: {
            "id": one.id,
            "type": kind,
            "map": list(one.map),
            "description": one.description,
            "digest": digest_of(response.version),
            "checks": [{"severity": "error", "message": problem} for problem in one.problems],
            **({"mdev": 1} if one.mdev else {}),
        }
        for one in response.mappings
    }


async def create_mapping(kind: str, call: Call) -> Value:
    request = pb.CreateMappingRequest(
        kind=kind, id=call.text("id"), map=_entries(call), description=call.text("description"), mdev=call.flag("mdev")
    )
    await call.agent.ask(request)
    return None


async def update_mapping(kind: str, call: Call) -> Value:
    if kept := set(call.words("delete")) - {"description", "mdev", *_UNSUPPORTED}:
        raise InvalidInput(f"cannot delete {min(kept)!r}", field="delete")
    request = pb.UpdateMappingRequest(
        kind=kind, id=call.text("id"), map=_entries(call), expected_version=version_of(call.text("digest"))
    )
    if call.has("description") or "description" in call.words("delete"):
        request.description = call.text("description")
    if call.has("mdev") or "mdev" in call.words("delete"):
        request.mdev = call.flag("mdev")
    await call.agent.ask(request)
    return None


async def delete_mapping(kind: str, call: Call) -> Value:
    await call.agent.ask(pb.DeleteMappingRequest(kind=kind, id=call.text("id")))
    return None


def _entries(call: Call) -> list[str]:
    call.refuse(*filter(call.flag, _UNSUPPORTED))
    return call.texts("map")


async def list_devices(kind: str, call: Call) -> Value:
    request = pb.ListHostDevicesRequest(node=node_resource(call.text("node")), kind=kind)
    devices = (await call.agent.ask(request)).devices
    if kind == "usb":
        return [_usb_row(one) for one in devices]
    hidden = call.words("pci-class-blacklist") if call.has("pci-class-blacklist") else _HIDDEN_CLASSES
    return [_pci_row(one) for one in devices if not f"{one.device_class:06x}".startswith(tuple(hidden))]


def _pci_row(device: pb.HostDevice) -> Value:
    return {
        "id": device.path,
        "class": f"{device.device_class:#08x}",
        "vendor": f"0x{device.id[:4]}",
        "device": f"0x{device.id[5:]}",
        "subsystem_vendor": f"0x{device.subsystem_id[:4]}",
        "subsystem_device": f"0x{device.subsystem_id[5:]}",
        "iommugroup": device.iommu_group,
    }


def _usb_row(device: pb.HostDevice) -> Value:
    bus, _, number = device.usb_address.partition(":")
    ports = device.path.partition("-")[2]
    return {
        "busnum": int(bus or 0),
        "devnum": int(number or 0),
        "class": device.device_class,
        "vendid": device.id[:4],
        "prodid": device.id[5:],
        "usbpath": ports,
        "level": ports.count(".") + 1,
        "port": int(ports.rpartition(".")[2] or 1) - 1,
        "product": device.product,
        "speed": device.speed,
    }


_ID = {"id": text("Name of the mapping", pattern=mappings.NAME)}
_ENTRY = text("A device or directory, such as node=n1,path=0000:01:00,id=10de:2231", max_length=4096)
_MAPPING = record({"id": text(), "map": many(text()), "description": text()}, is_open=True)
_DIRECTORY = record({**_MAPPING.properties, "description": text(optional=True)}, is_open=True)
_DEVICE = {
    "pci": {**dict.fromkeys(("id", "class", "vendor", "device"), text()), "iommugroup": integer()},
    "usb": dict.fromkeys(("vendid", "prodid", "speed"), text())
    | dict.fromkeys(("busnum", "devnum", "class", "level", "port"), integer()),
}


def _operations(kind: str) -> Iterator[Operation]:
    new = {**_ID, "map": many(_ENTRY), "description": text(optional=True, max_length=4096)}
    new |= dict.fromkeys(_UNSUPPORTED if kind == "pci" else (), flag("Not supported", optional=True))
    if kind == "pci":
        new["mdev"] = flag("For mediated devices. A VM with such a mapping does not start", optional=True)
    changed = {**new, "map": many(_ENTRY, optional=True), "delete": words(optional=True), "digest": text(optional=True)}
    for method, suffix, handler, rpc, summary, parameters, result in (
        ("GET", "", list_mappings, "ListMappings", "List {}s", {"check-node": text(optional=True)}, many(_MAPPING)),
        ("POST", "", create_mapping, "CreateMapping", "Create a {}", new, NULL),
        ("GET", "/{id}", get_mapping, "ListMappings", "Show a {}", _ID, _DIRECTORY if kind == "dir" else _MAPPING),
        ("PUT", "/{id}", update_mapping, "UpdateMapping", "Change a {}", changed, NULL),
        ("DELETE", "/{id}", delete_mapping, "DeleteMapping", "Delete a {}", _ID, NULL),
    ):
        yield Operation(
            method=method,
            path=f"/cluster/mapping/{kind}{suffix}",
            summary=summary.format("directory mapping" if kind == "dir" else f"{kind.upper()} mapping"),
            handler=partial(handler, kind),
            rpc=f"DeviceService/{rpc}",
            parameters=parameters,
            result=result,
        )
    if kind == "dir":
        return
    filters = {
        "pci-class-blacklist": words("Classes to omit; default: 05;06;0b", optional=True),
        "verbose": flag(optional=True),
    }
    yield Operation(
        method="GET",
        path=f"/nodes/{{node}}/hardware/{kind}",
        summary=f"List a node's {kind.upper()} devices",
        handler=partial(list_devices, kind),
        rpc="DeviceService/ListHostDevices",
        parameters={**NODE_PATH, **(filters if kind == "pci" else {})},
        result=many(record(_DEVICE[kind], is_open=True)),
        place=HandlingNode.named,
    )


OPERATIONS = (*_operations("pci"), *_operations("usb"), *_operations("dir"))
INDEX_KEYS = {"/nodes/{node}/hardware": "type"}
