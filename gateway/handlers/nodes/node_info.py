"""`/nodes/{node}`: time, hardware facts, DNS and guest traffic. Node load is in `gateway.handlers.monitoring.overview`."""

from gateway.call import Call
from gateway.handlers.shared_parameters import NODE_PATH
from gateway.operation import HandlingNode, Operation
from gateway.rpc_operation import rpc_operation
from gateway.schema import Schema, Value, flag, integer, many, record, text
from kvorum.errors import KvorumError
from kvorum.ids import node_resource
from kvorum.v1 import node_pb2 as pb

_DNS_MAX = 3
_KERNEL = ("sysname", "release", "version", "machine")
# The part of a node's status that `status_facts` returns.
STATUS_FACTS: dict[str, Schema] = {
    "kversion": text(),
    "current-kernel": record(dict.fromkeys(_KERNEL, text()), optional=True),
    "boot-info": record(
        {"mode": text(choices=("efi", "legacy-bios")), "secureboot": flag(optional=True)}, optional=True
    ),
    "ksm": record({"shared": integer()}, optional=True),
    "cpuinfo": record(
        dict.fromkeys(("cpus", "cores", "sockets"), integer())
        | dict.fromkeys(("model", "vendor", "family", "mhz", "flags", "hvm"), text(optional=True))
        | {"user_hz": integer(optional=True)}
    ),
}


async def node_facts(call: Call) -> pb.GetNodeFactsResponse | None:
    """Return a node's facts, or None for an unreachable or older node."""
    try:
        return await call.agent.ask(pb.GetNodeFactsRequest(node=_node(call)), timeout_s=2)
    except KvorumError:
        return None


def status_facts(facts: pb.GetNodeFactsResponse | None, cpus: int) -> dict[str, Value]:
    """Return a node's kernel and processors. Without `facts`, only the number of `cpus` is known."""
    if facts is None:
        return {"kversion": "", "cpuinfo": {"cpus": cpus, "cores": cpus, "sockets": 1, "model": "unknown"}}
    kernel, cpu = facts.kernel, facts.cpu
    return {
        "kversion": f"{kernel.sysname} {kernel.release} {kernel.version}",
        "current-kernel": {name: getattr(kernel, name) for name in _KERNEL},
        "boot-info": {"mode": "efi", "secureboot": int(facts.secure_boot)} if facts.efi else {"mode": "legacy-bios"},
        "ksm": {"shared": facts.ksm_shared_bytes},
        "cpuinfo": {
            "cpus": cpu.threads,
            "cores": cpu.cores,
            "sockets": cpu.sockets,
            "model": cpu.model,
            "vendor": cpu.vendor,
            "family": cpu.family,
            "mhz": cpu.mhz,
            "flags": " ".join(cpu.flags),
            # go-proxmox decodes this as a string.
            "hvm": "1" if {"vmx", "svm"} & set(cpu.flags) else "",
            "user_hz": 100,
        },
    }


async def time(call: Call) -> Value:
    answer = await call.agent.ask(pb.GetNodeTimeRequest(node=_node(call)))
    return {
        "time": answer.time,
        # Clients expect local time encoded as if it were UTC.
        "localtime": answer.time + answer.utc_offset_seconds,
        "timezone": answer.timezone,
        **({"synchronized": int(answer.synchronized)} if answer.HasField("synchronized") else {}),
        **({"time-service": answer.time_service} if answer.time_service else {}),
    }


async def dns(call: Call) -> Value:
    answer = await call.agent.ask(pb.GetNodeDnsRequest(node=_node(call)))
    row: dict[str, Value] = {f"dns{number}": one for number, one in enumerate(answer.servers[:_DNS_MAX], start=1)}
    return row | ({"search": answer.search} if answer.search else {})


async def traffic(call: Call) -> Value:
    request = pb.ListGuestTrafficRequest(node=_node(call))
    answer = await call.agent.ask(request)
    # Counters are summed over all of a guest's NICs.
    return [{"vmid": one.vmid, "dev": "net", "in": one.received_bytes, "out": one.sent_bytes} for one in answer.guests]


def _node(call: Call) -> str:
    return node_resource(call.text("node"))


OPERATIONS = (
    Operation(
        method="GET", path="/nodes/{node}/time", summary="Get a node's time and time zone", handler=time,
        rpc="NodeService/GetNodeTime",
        parameters=NODE_PATH, place=HandlingNode.named,
        result=record({"time": integer("Unix time in seconds"), "localtime": integer("Unix time plus the node's UTC offset"),
                       "timezone": text(), "synchronized": flag(optional=True),
                       "time-service": text("The running time service, such as chrony", optional=True)}),
    ),
    rpc_operation(
        "PUT", "/nodes/{node}/time", "NodeService/SetNodeTimeZone", "Set a node's time zone",
        parameters={"timezone": text("A name such as Europe/Vienna", max_length=64)},
    ),
    Operation(
        method="GET", path="/nodes/{node}/dns", summary="Get a node's DNS resolvers", handler=dns, rpc="NodeService/GetNodeDns",
        parameters=NODE_PATH, place=HandlingNode.named,
        result=record({name: text(optional=True) for name in ("dns1", "dns2", "dns3", "search")}),
    ),
    Operation(
        method="GET", path="/nodes/{node}/netstat", summary="List traffic counters of running guests", handler=traffic,
        rpc="NodeService/ListGuestTraffic", parameters=NODE_PATH, place=HandlingNode.named,
        result=many(record({"vmid": integer(), "dev": text(), "in": integer(), "out": integer()})),
    ),
)  # fmt: skip
