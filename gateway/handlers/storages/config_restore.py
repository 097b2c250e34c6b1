"""`/nodes/{node}/vzdump/restore-config`: restoring a lost cluster's settings from a configuration backup."""

from gateway.handlers.shared_parameters import TASK
from gateway.rpc_operation import rpc_operation
from gateway.schema import flag, text

OPERATIONS = (
    rpc_operation(
        "POST",
        "/nodes/{node}/vzdump/restore-config",
        "BackupService/RestoreClusterConfig",
        "Restore a lost cluster's settings into this new cluster",
        parameters={
            "archive": text("Volume ID of a vzdump-config archive", max_length=4096),
            "automation": flag("Restore the HA and job files instead of the other settings", optional=True),
        },
        result=TASK,
    ),
)
