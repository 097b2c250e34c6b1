"""Kvorum's own diagnostics: host checks and config file validation."""

from gateway.rpc_operation import rpc_operation
from gateway.schema import flag, integer, many, record, text

_PROBLEM = record({"path": text(), "line": integer("0 for the whole file"), "cause": text(), "warning": flag()})
_REFERENCE = record(
    {"holder": text("The entry, such as 'backup job daily'"), "key": text(), "path": text(), "line": integer()}
)

OPERATIONS = (
    rpc_operation(
        "GET",
        "/nodes/{node}/doctor",
        "NodeService/ListNodeChecks",
        "Check a node's hardware, services and cluster state",
        result=many(
            record({"name": text(), "status": text("ok, warning or failure"), "message": text(), "fix": text()})
        ).source("checks"),
    ),
    rpc_operation(
        "GET",
        "/cluster/config-check",
        "ConfigService/ListConfigProblems",
        "List the mistakes in the cluster's config files",
        parameters={"path": text("Only check files at or below this path", optional=True, max_length=4096)},
        result=record(
            {"files": integer(), "problems": many(_PROBLEM), "omitted": integer("Problems beyond the limit")}
        ),
    ),
    rpc_operation(
        "GET",
        "/cluster/used-by",
        "ReferenceService/ListReferences",
        "List the config entries that refer to an object",
        parameters={
            "kind": text("Such as node, storage, volume, guest, pool, user, group, realm or bridge", max_length=64),
            "id": text("The object's name or ID", max_length=512),
        },
        result=record({"references": many(_REFERENCE), "omitted": integer("References beyond the limit")}),
    ),
)
