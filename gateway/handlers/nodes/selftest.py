"""The cluster self-test."""

from gateway.handlers.shared_parameters import TASK
from gateway.rpc_operation import rpc_operation
from gateway.schema import Value, integer, many, number, record, text, words
from kvorum.v1 import selftest_pb2 as pb


def _report(response: pb.GetSelftestReportResponse) -> Value:
    report = response.report
    checks: list[Value] = [
        {
            "name": one.name,
            "node": one.node,
            "storage": one.storage,
            "status": one.status,
            "message": one.message,
            "seconds": one.seconds,
            **({"pause-ms": one.pause_ms} if one.HasField("pause_ms") else {}),
        }
        for one in report.checks
    ]
    if not response.HasField("report"):
        return {"checks": checks}
    return {
        "upid": report.task,
        "result": report.result,
        "version": report.version,
        "starttime": report.start_time.seconds,
        "checks": checks,
    }


_CHECK = record(
    {
        "name": text(),
        "node": text(),
        "storage": text(),
        "status": text("passed, warning, failed or skipped"),
        "message": text(),
        "seconds": number(),
        "pause-ms": integer("How long a live migration paused the VM", optional=True),
    }
)

OPERATIONS = (
    rpc_operation(
        "POST",
        "/nodes/{node}/selftest",
        "SelftestService/RunSelftest",
        "Check the cluster with temporary guests, in a task on this node",
        parameters={
            "nodes": words("Nodes to check. Default: all", optional=True),
            "storages": words("Storages for the guests. Default: all", optional=True),
            "backup-storages": words("Storages for the backups. Default: all", optional=True),
            "type": text("Check only VMs or only containers", optional=True, choices=("vm", "ct")),
            "failover": text("A node without guests to reset in a failover drill", optional=True, max_length=63),
            "check-timeout": integer("Seconds for each check. Default: 300", optional=True, minimum=1, maximum=86400),
        },
        fields={"type": "guest_type", "failover": "failover_node", "check-timeout": "check_timeout_seconds"},
        result=TASK,
    ),
    rpc_operation(
        "GET",
        "/nodes/{node}/selftest",
        "SelftestService/GetSelftestReport",
        "Read the report of the latest self-test that this node ran",
        result=record(
            {
                "upid": text("Absent if the node has never run a self-test", optional=True),
                "result": text("running, passed, incomplete, failed or interrupted", optional=True),
                "version": text(optional=True),
                "starttime": integer(optional=True),
                "checks": many(_CHECK),
            }
        ),
        respond=_report,
    ),
)
