"""Parameters of the reported Proxmox VE version that Kvorum does not apply.

Every one is accepted while it is empty or 0, and in a `delete` list, because clients send them that way unasked. With
another value, a harmless one is reported in the task's log, and any other is refused with its reason.
"""

import re
from dataclasses import dataclass, replace

from gateway.call import Call
from gateway.errors import invalid_parameters
from gateway.operation import Operation
from gateway.schema import Value, words
from kvorum.rpc import UNUSED_PARAMETERS_KEY


@dataclass(frozen=True, slots=True)
class Unsupported:
    """`route` matches `METHOD PATH`. Without a `reason` the parameters are harmless, and the route must start a task."""

    route: str
    names: str
    reason: str = ""


_GUEST = r"/nodes/\{node\}/(qemu|lxc)"
_POWER = rf"POST {_GUEST}/\{{vmid\}}/status"
_ZONE = r"(POST|PUT) /cluster/sdn/zones(/\{zone\})?"
_STORAGE = r"(POST|PUT) /storage(/\{storage\})?"
_REALM = r"(POST|PUT) /access/domains(/\{realm\})?"
_INTERNAL = "it is internal to Proxmox VE's migration; use the migrate operation"

# fmt: off
UNSUPPORTED = (
    Unsupported(r"POST /nodes/\{node\}/qemu(/\{vmid\}/config)?", "import-working-storage"),
    Unsupported(rf"{_POWER}/start", "debug timeout"),
    Unsupported(rf"{_POWER}/stop", "keepActive timeout"),
    Unsupported(rf"{_POWER}/shutdown", "keepActive"),
    Unsupported(r"PUT /nodes/\{node\}/network", "regenerate-frr"),
    Unsupported(r"POST /nodes/\{node\}/vzdump", "job-id"),
    Unsupported(rf"POST {_GUEST}", "ha-managed", "add the guest to /cluster/ha/resources once it is created"),
    Unsupported(rf"(POST|PUT) {_GUEST}(/\{{vmid\}}/config)?", "lock", "only tasks lock a guest; use protection instead"),
    Unsupported(r"POST .*/qemu/\{vmid\}/status/start", "force-cpu migratedfrom migration_network migration_type "
                "nets-host-mtu stateuri targetstorage with-conntrack-state", _INTERNAL),
    Unsupported(r"POST .*/qemu/\{vmid\}/status/stop", "migratedfrom", _INTERNAL),
    Unsupported(r"POST /nodes/\{node\}/vzdump", "stdout", "back up to a storage, then download the archive"),
    Unsupported(r"POST /nodes/\{node\}/disks/zfs", "draid-config", "create a dRAID pool with zpool"),
    Unsupported(r"(POST|PUT) /nodes/\{node\}/network(/\{iface\})?", "ovs_bonds ovs_bridge ovs_options ovs_ports ovs_tag",
                "edit Open vSwitch interfaces in /etc/network/interfaces"),
    Unsupported(_ZONE, "advertise-subnets controller disable-arp-nd-suppression dp-id exitnodes exitnodes-local-routing "
                "exitnodes-primary mac rt-import secondary-controllers vrf-vxlan",
                "there are no EVPN zones or controllers"),
    Unsupported(_ZONE, "fabric", "list the nodes' addresses in the fabric as peers"),
    Unsupported(r"(POST|PUT) /cluster/sdn/fabrics/fabric(/\{id\})?", "persistent_keepalive redistribute route_filter",
                "only openfabric and ospf fabrics exist; put other settings in /etc/frr/frr.conf.local"),
    Unsupported(r"(POST|PUT) /cluster/sdn/fabrics/node/.*", "allowed_ips endpoint peers public_key role",
                "there are no WireGuard fabrics"),
    Unsupported(_ZONE, "bridge-disable-mac-learning", "bridges always learn addresses"),
    Unsupported(_ZONE, "dns dnszone reversedns", "there are no DNS plugins"),
    Unsupported(_STORAGE, "comstar_hg comstar_tg iscsiprovider lio_tpg nowritecache zfs-base-path",
                "there is no ZFS over iSCSI storage"),
    Unsupported(_STORAGE, "skip-cert-verification", "there is no ESXi storage"),
    Unsupported(r"POST .*/ceph/init", "disable_cephx", "Ceph's daemons and clients always authenticate"),
    Unsupported(r"POST .*/ceph/init", "pg_bits", "set pg_num for each pool"),
    Unsupported(r"POST .*/ceph/mds/\{name\}", "hotstandby", "run 'ceph fs set NAME allow_standby_replay true'"),
    Unsupported(r"POST .*/ceph/osd", "osds-per-device", "partition the disk, and create an OSD on each partition"),
    Unsupported(r"POST .*/ceph/pool", "erasure-coding", "create the pool with 'ceph', and name it in a new storage's data-pool"),
    Unsupported(_STORAGE, "authsupported", "set Ceph's authentication in its own config file"),
    Unsupported(r"(POST|PUT) /cluster/metrics/server/\{id\}", "otel-compression otel-headers otel-max-body-size otel-path "
                "otel-protocol otel-resource-attributes otel-timeout otel-verify-ssl", "use an InfluxDB or Graphite server"),
    Unsupported(_REALM, "cert certkey", "bind with a password instead of a client certificate"),
    Unsupported(_REALM, "audiences", "the client ID is the only audience"),
    Unsupported(r"POST /access/domains/\{realm\}/sync", "full purge", "use remove-vanished"),
    Unsupported(r"POST /cluster/config(/join)?", "nodeid", "the cluster numbers its nodes"),
    Unsupported(r"POST /cluster/config", "token-coefficient", "there is no Corosync; choose an HA profile instead"),
)
# fmt: on


def with_unsupported_parameters(operation: Operation) -> Operation:
    """Return the operation with the unsupported parameters of its route added."""
    reasons = {
        name: one.reason
        for one in UNSUPPORTED
        if re.fullmatch(one.route, f"{operation.method} {operation.path}")
        for name in one.names.split()
    }
    if not reasons:
        return operation

    async def handle(call: Call) -> Value:
        given = [
            name
            for name in reasons
            if str(call.parameters.get(name, "")).lower() not in ("", "0", "false", "no", "off")
        ]
        if refused := {name: f"not supported: {reasons[name]}" for name in given if reasons[name]}:
            raise invalid_parameters(refused)
        if given:
            call.agent.add(UNUSED_PARAMETERS_KEY, ",".join(given))
        rest = {name: value for name, value in call.parameters.items() if name not in reasons}
        if "delete" in rest:
            # A guest's lock is a real setting, which `skiplock` can delete.
            rest["delete"] = ",".join(name for name in call.words("delete") if name == "lock" or name not in reasons)
        return await operation.handler(replace(call, parameters=rest))

    added = {
        name: replace(
            operation.parameters.get(name, words(optional=True)),
            description=f"Not supported: {reason}" if reason else "Has no effect",
        )
        for name, reason in reasons.items()
    }
    return replace(operation, handler=handle, parameters={**operation.parameters, **added})
