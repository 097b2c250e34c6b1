"""Examples for NetworkService, SdnService and their routes."""

from gateway.handlers.networking import fabrics, network, sdn
from kvorum.v1 import network_pb2, sdn_pb2

_BRIDGE = {"type": "bridge", "method": "manual", "method6": "manual", "autostart": "1"}
_OBJECTS = {"nat": "simple", "nat/web": "vnet", "nat/web/10.0.0.0/24": "subnet"}
_NAMES = {"iface": "vmbr9", "zone": "nat", "vnet": "web", "subnet": "nat-10.0.0.0-24", "ipam": "pve"}
_NAMES |= {"id": "mesh", "fabric_id": "mesh", "node_id": "n1"}

ANSWERS = {
    "GetNetwork": network_pb2.GetNetworkResponse(interfaces=[{"name": "vmbr9", "settings": _BRIDGE}]),
    "ListSdnObjects": sdn_pb2.ListSdnObjectsResponse(
        objects=[{"name": name, "settings": {"type": kind}} for name, kind in _OBJECTS.items()],
        fabrics=[{"name": name, "settings": {"protocol": "ospf"}} for name in ("fabric:mesh", "fabric:mesh/n1")],
    ),
    "GetSdnStatus": sdn_pb2.GetSdnStatusResponse(
        vnets=[{"node": "n1", "name": "nat/web"}],
        fabrics=[{"node": "n1", "name": "fabric:mesh", "unreachable": ["n2"]}],
    ),
}
PARAMETERS = {
    f"{one.method} {one.path}": {name: _NAMES[name] for name in one.parameters if name in _NAMES}
    for one in (*network.OPERATIONS, *sdn.OPERATIONS, *fabrics.OPERATIONS)
}
REQUESTS = {
    name: getattr(sdn_pb2, f"{name}Request")(name="nat/web")
    for name in ("CreateSdnObject", "UpdateSdnObject", "DeleteSdnObject", "ReserveSdnAddress", "ReleaseSdnAddress")
}
