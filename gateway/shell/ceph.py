"""The verbs of `pveceph`."""

from dataclasses import replace
from typing import TYPE_CHECKING, Any

from gateway.schema import text
from gateway.shell.formats import is_text
from gateway.shell.verb import Missing, Native, Parameters, Program, Verb

if TYPE_CHECKING:
    from gateway.shell.api import Api

_CEPH = "/nodes/{node}/ceph"
_POOL = f"{_CEPH}/pool/{{name}}"


def _create(kind: str, key: str, default: str = "") -> Verb:
    """Define a verb whose path parameter is an option. Its default is the node's name."""

    def run(api: "Api", verb: Verb, given: Parameters) -> Any:
        return api.call(verb.route, {key: default or api.node} | given)

    name = text(f"Default: {default or 'the name of the node'}", optional=True)
    return replace(Verb(f"POST {_CEPH}/{kind}/{{{key}}}", run=run), options={key: name})


def _pools(api: "Api", verb: Verb, given: Parameters) -> Any:
    """List the pools. A table has no room for their nested values."""
    rows = api.call(verb.route, given)
    if not is_text(api.output):
        return rows
    return [{key: value for key, value in row.items() if not isinstance(value, dict)} for row in rows]


PVECEPH = Program(
    {
        "init": Verb(f"POST {_CEPH}/init"),
        "status": Native("ceph status", "", "Show Ceph's health and capacity"),
        "start": Verb(f"POST {_CEPH}/start"),
        "stop": Verb(f"POST {_CEPH}/stop"),
        "mon create": _create("mon", "monid"),
        "mon destroy": Verb(f"DELETE {_CEPH}/mon/{{monid}}", "monid"),
        "mgr create": _create("mgr", "id"),
        "mgr destroy": Verb(f"DELETE {_CEPH}/mgr/{{id}}", "id"),
        "mds create": _create("mds", "name"),
        "mds destroy": Verb(f"DELETE {_CEPH}/mds/{{name}}", "name"),
        "osd create": Verb(f"POST {_CEPH}/osd", "dev"),
        "osd destroy": Verb(f"DELETE {_CEPH}/osd/{{osdid}}", "osdid"),
        "osd details": Verb(f"GET {_CEPH}/osd/{{osdid}}/metadata", "osdid", is_formatted=True),
        "pool ls": Verb(f"GET {_CEPH}/pool", is_formatted=True, run=_pools),
        "pool get": Verb(f"GET {_POOL}/status", "name", is_formatted=True),
        "pool create": Verb(f"POST {_CEPH}/pool", "name"),
        "pool set": Verb(f"PUT {_POOL}", "name"),
        "pool destroy": Verb(f"DELETE {_POOL}", "name"),
        "fs create": _create("fs", "name", "cephfs"),
        "fs destroy": Verb(f"DELETE {_CEPH}/fs/{{name}}", "name"),
        "install": Missing("run 'apt install ceph-mon ceph-mgr ceph-osd ceph-mds qemu-block-extra'"),
        "purge": Missing("see 'Remove Ceph' in the manual's chapter on Ceph"),
    },
    {
        "lspools": "pool ls",
        **{
            f"{verb}{kind}": f"{kind} {verb}"
            for kind in ("pool", "osd", "mon", "mgr")
            for verb in ("create", "destroy")
        },
    },
)
