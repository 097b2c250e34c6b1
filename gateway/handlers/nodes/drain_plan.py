"""`/nodes/{node}/drain-plan`: the preflight check of `migrateall`."""

from gateway.handlers.shared_parameters import name_of
from gateway.rpc_operation import rpc_operation
from gateway.schema import flag, integer, many, record, text

OPERATIONS = (
    rpc_operation(
        "GET",
        "/nodes/{node}/drain-plan",
        "DrainService/PlanDrain",
        "Predict where migrateall would move each guest of a node",
        parameters={
            "target": text("Destination node; by default, guests are spread over all nodes", optional=True),
            "with-local-disks": flag("Copy a running VM's disks that are not on shared storage", optional=True),
            "maintenance": flag("Assume that the node enters maintenance first", optional=True),
        },
        fields={"target": "target_node"},
        result=many(
            record(
                {
                    "vmid": integer(),
                    "target": text("Empty if the guest stays").source("target_node", name_of),
                    "mode": text("live, restart, offline or ha"),
                    "cause": text("Why the guest stays"),
                }
            )
        ).source("steps"),
    ),
)
