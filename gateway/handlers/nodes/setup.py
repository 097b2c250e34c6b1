"""`/cluster/config`: creating or joining a cluster on a node that is in none.

Both requests return when they are done instead of starting a task, because success invalidates the caller's ticket.
"""

from collections.abc import Mapping

from gateway.call import Call
from gateway.errors import ApiError, invalid_parameters
from gateway.operation import Operation
from gateway.rpc_operation import rpc_operation
from gateway.schema import Value, flag, integer, many, record, text
from kvorum.cluster_links import MAX_NUMBER, normalize
from kvorum.errors import InvalidInput, KvorumError
from kvorum.v1 import cluster_pb2, setup_pb2

# With the login at the peer, this stays below the gateway's limit for a response.
TIMEOUT_S = 95.0
GUESTS_SHOWN = 10

# The parameter that an error about each request field belongs to.
_CREATE_FIELDS = {"cluster_name": "clustername", "address": "link0"}
_JOIN_FIELDS = {"address": "hostname", "local_address": "link0", "node_name": "nodename", "token": "token"}


async def setup_host(call: Call) -> setup_pb2.GetSetupHostResponse:
    """Return the facts about this host. Raises KvorumError unless the caller is root and the node is in no cluster."""
    return await call.agent.ask(setup_pb2.GetSetupHostRequest())


async def create(call: Call) -> Value:
    await setup_host(call)
    links = _links(call)
    request = cluster_pb2.BootstrapClusterRequest(
        cluster_name=call.text("clustername").strip(), address=links.pop(0, ""), links=links
    )
    await _set_up(call, request, _CREATE_FIELDS)
    return None


async def join(call: Call) -> Value:
    # This also authorizes the caller before the gateway connects to the peer.
    guests = (await setup_host(call)).running_guests
    links = _links(call)
    if guests and not call.flag("force"):
        shown = ", ".join(guests[:GUESTS_SHOWN]) + (", ..." if len(guests) > GUESTS_SHOWN else "")
        problem = f"this host still runs guests whose IDs or disks the cluster may also use: {shown}"
        raise invalid_parameters({"force": f"{problem}; shut them down, or force the join"})
    address, token = await _address_and_token(call)
    request = cluster_pb2.JoinClusterRequest(
        address=address,
        token=token,
        local_address=links.pop(0, ""),
        node_name=call.text("nodename").strip(),
        witness=call.flag("witness"),
        force=call.flag("force"),
        links=links,
    )
    await _set_up(call, request, _JOIN_FIELDS)
    return None


async def _address_and_token(call: Call) -> tuple[str, str]:
    """Return the given address and join token, or get them from the peer with its root password."""
    if call.text("token"):
        if given := [name for name in ("password", "fingerprint") if call.text(name)]:
            raise invalid_parameters(dict.fromkeys(given, "cannot be used with a token, which identifies the cluster"))
        return call.text("hostname"), call.text("token")
    if not (call.text("password") and call.text("fingerprint")):
        raise invalid_parameters({"token": "give a join token, or the peer's 'password' and 'fingerprint'"})
    # Imported on demand, because the commands that share these handlers would start slowly with aiohttp.
    from gateway import peer_login

    return await peer_login.join_token(call.text("hostname"), call.text("fingerprint"), call.text("password"))


def _links(call: Call) -> dict[int, str]:
    """Return this node's addresses by link number. Raises `ApiError`."""
    links: dict[int, str] = {}
    for number in range(MAX_NUMBER + 1):
        name = f"link{number}"
        if not (value := call.text(name).strip()):
            continue
        if "priority=" in value:
            problem = f"'priority' is not supported here; set it afterwards with PUT /cluster/config/links/{number}"
            raise invalid_parameters({name: problem})
        try:
            address = normalize(value.removeprefix("address="))
        except InvalidInput as error:
            raise invalid_parameters({name: error.message}) from error
        if address in links.values():
            raise invalid_parameters({name: f"another link has the address {address}; choose a different one"})
        links[number] = address
    return links


async def _set_up(
    call: Call,
    request: cluster_pb2.BootstrapClusterRequest | cluster_pb2.JoinClusterRequest,
    parameters: Mapping[str, str],
) -> None:
    """Call the RPC, and report an error about one of its fields at the matching parameter."""
    try:
        await call.agent.ask(request, timeout_s=TIMEOUT_S)
    except KvorumError as error:
        field = error.details.get("field", "")
        problem = f"{error.message}; {error.remedy}" if error.remedy else error.message
        if field == "links":
            named = (f"link{number}" for number, address in request.links.items() if address in problem.split())
            raise invalid_parameters({next(named, "link1"): problem}) from error
        if field in parameters:
            raise invalid_parameters({parameters[field]: problem}) from error
        if field:
            raise ApiError(400, problem) from error
        raise


async def state(call: Call) -> Value:
    answer = await call.agent.ask(setup_pb2.GetSetupStateRequest())
    return {"needed": int(answer.needed), "fingerprint": answer.fingerprint}


_COMMON = {
    **{
        f"link{number}": text(f"This node's IP address on link {number}", optional=True, max_length=128)
        for number in range(MAX_NUMBER + 1)
    },
    "votes": integer(
        "Only 1 is supported, because the cluster chooses its voters", optional=True, minimum=1, maximum=1
    ),
}

OPERATIONS = (
    Operation(
        method="GET",
        path="/cluster/config/setup",
        summary="Check whether this node still has to create or join a cluster",
        handler=state,
        result=record({"needed": flag(), "fingerprint": text("SHA-256 of the node's HTTPS certificate")}),
        is_public=True,
    ),
    rpc_operation(
        "GET",
        "/cluster/config/setup/host",
        "SetupService/GetSetupHost",
        "Describe a node that is in no cluster",
        result=record(
            {
                "name": text(),
                "addresses": many(
                    record({"address": text(), "iface": text().source("interface"), "dynamic": flag("It may change")})
                ),
                "time": integer("Unix time in seconds").source("time.seconds"),
                "guests": many(text("A guest that still runs from an earlier cluster, such as `vm:100`")).source(
                    "running_guests"
                ),
            }
        ),
    ),
    Operation(
        method="POST",
        path="/cluster/config",
        summary="Create a cluster on a node that is in none",
        handler=create,
        rpc="ClusterService/BootstrapCluster",
        parameters={"clustername": text("At most 15 letters, digits and hyphens", max_length=64), **_COMMON},
    ),
    Operation(
        method="POST",
        path="/cluster/config/join",
        summary="Join a cluster on a node that is in none",
        handler=join,
        rpc="ClusterService/JoinCluster",
        parameters={
            "hostname": text("Host name or IP address of any member", max_length=260),
            "token": text("A join token from that cluster", optional=True, max_length=256),
            "password": text("Instead of a token: that member's root password", optional=True, max_length=128),
            "fingerprint": text(
                "With `password`: SHA-256 of that member's HTTPS certificate",
                optional=True,
                pattern=r"([A-Fa-f0-9]{2}:){31}[A-Fa-f0-9]{2}",
            ),
            "nodename": text("The name to join under, if not the host name", optional=True, max_length=64),
            "witness": flag("Vote, but run no guests", optional=True),
            "force": flag("Join although guests from an earlier cluster are running", optional=True),
            **_COMMON,
        },
    ),
)
