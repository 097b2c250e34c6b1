"""Examples for HealthService and its routes."""

from kvorum.v1 import health_pb2 as pb

ANSWERS = {
    "GetHealth": pb.GetHealthResponse(
        status="warning",
        problems=[{"id": "guest-paused/100", "object": "guests/100", "acknowledgement": {"user": "root@pam"}}],
        summary={"ha_guests": 1},
    )
}
