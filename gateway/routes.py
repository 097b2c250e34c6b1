"""The route table: every operation served under `/api2`.

It is collected from the `OPERATIONS` of every `gateway.handlers` module. Index endpoints list the literal names below
their path. Requests that match no route get "not implemented".
"""

import pkgutil
from importlib import import_module

from gateway.call import Call
from gateway.local_node import with_local_node
from gateway.operation import Operation, is_variable, variable
from gateway.routing import Router
from gateway.schema import Value, many, record, text

from . import handlers
from .client_errors import with_client_errors
from .dry_run import with_dry_run
from .task_wait import with_task_wait
from .unsupported_parameters import with_unsupported_parameters

# The response key for child names, where it is not `name`. Handler modules can add to this with `INDEX_KEYS`.
_INDEX_KEYS = {
    "/": "subdir",
    "/access": "subdir",
    "/access/openid": "subdir",
    "/cluster/ha": "id",
    "/cluster/jobs": "subdir",
    "/cluster/sdn": "id",
    "/nodes/{node}/lxc/{vmid}": "subdir",
    "/nodes/{node}/lxc/{vmid}/status": "subdir",
    "/nodes/{node}/qemu/{vmid}": "subdir",
    "/nodes/{node}/qemu/{vmid}/status": "subdir",
    "/nodes/{node}/storage/{storage}": "subdir",
}


def _index(path: str, key: str, names: list[str]) -> Operation:
    async def answer(_call: Call) -> Value:
        return [{key: name} for name in names]

    return Operation(
        method="GET",
        path=path,
        summary="List child paths",
        handler=answer,
        parameters={variable(part)[0]: text() for part in path.split("/") if is_variable(part)},
        result=many(record({key: text()})),
        is_local=True,
    )


def _collect() -> tuple[Operation, ...]:
    """Return all handler modules' operations and the index endpoints. Operations that start a task get `wait`."""
    rows: list[Operation] = []
    keys = dict(_INDEX_KEYS)
    for found in pkgutil.walk_packages(handlers.__path__, f"{handlers.__name__}."):
        module = import_module(found.name)
        rows += getattr(module, "OPERATIONS", ())
        keys |= getattr(module, "INDEX_KEYS", {})
    implemented = {(row.method, row.path) for row in rows if not row.is_empty}
    rows = [row for row in rows if not (row.is_empty and (row.method, row.path) in implemented)]
    router = Router(rows)
    indexes = (_index(path, keys.get(path, "name"), router.children(path)) for path in _index_paths(rows))
    rows = [with_task_wait(with_dry_run(with_client_errors(with_unsupported_parameters(row)))) for row in rows]
    return (*map(with_local_node, rows), *indexes)


def _index_paths(rows: list[Operation]) -> list[str]:
    """Return the paths that have only literal children and no GET operation."""
    parents, taken = set[str](), {row.path for row in rows if row.method == "GET"}
    for row in rows:
        path = row.path
        while path:
            path, _, child = path.rpartition("/")
            (taken if is_variable(child) else parents).add(path or "/")
    return sorted(parents - taken)


OPERATIONS = _collect()
ROUTER = Router(OPERATIONS)
