"""The state that the commands show for an HA resource."""

from typing import TYPE_CHECKING

if TYPE_CHECKING:
    from kvorum.v1 import ha_pb2 as pb


def format_state(resource: "pb.HaResource") -> str:
    """Return a resource's state. The manager has none for a resource that is new or ignored."""
    from kvorum.v1 import ha_pb2 as pb

    return resource.state or ("ignored" if resource.request_state == pb.HA_REQUEST_STATE_IGNORED else "new")
