"""Access rules of EventService."""

from agent.access.authz.rule import AUTHENTICATED, GATEWAY_ONLY, service, users

RULES = service(
    "EventService",
    # Events are filtered by the caller's permissions.
    WatchEvents=users(AUTHENTICATED),
    # Each multiplexed watcher must present its own credentials to receive events.
    WatchEventsForMany=GATEWAY_ONLY,
)
