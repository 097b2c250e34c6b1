"""Kvorum's own diagnostics: host checks and config file validation."""

from gateway.rpc_operation import rpc_operation
from gateway.schema import Value, flag, integer, many, record, text
from kvorum.v1 import config_pb2, node_pb2


def _checks(response: node_pb2.ListNodeChecksResponse) -> Value:
    return [{"name": one.name, "status": one.status, "message": one.message, "fix": one.fix} for one in response.checks]


def _problems(response: config_pb2.ListConfigProblemsResponse) -> Value:
    problems: list[Value] = [
        {"path": one.path, "line": one.line, "cause": one.cause, "warning": int(one.warning)}
        for one in response.problems
    ]
    return {"files": response.files, "problems": problems, "omitted": response.omitted}


_PROBLEM = record({"path": text(), "line": integer("0 for the whole file"), "cause": text(), "warning": flag()})

OPERATIONS = (
    rpc_operation(
        "GET",
        "/nodes/{node}/doctor",
        "NodeService/ListNodeChecks",
        "Check a node's hardware, services and cluster state",
        result=many(
            record({"name": text(), "status": text("ok, warning or failure"), "message": text(), "fix": text()})
        ),
        respond=_checks,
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
        respond=_problems,
    ),
)
