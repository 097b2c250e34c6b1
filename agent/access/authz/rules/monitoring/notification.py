"""Access rules of NotificationService."""

from collections.abc import Iterator
from typing import Any

from agent.access.authz import acl_paths as ask
from agent.access.authz.requirements import PerRequest, Requirement, perm
from agent.access.authz.rule import service, users, users_only

NOTIFICATIONS = "/mapping/notifications"


def _listed(request: Any, _index: Any) -> Iterator[Requirement]:
    privileges = ("Mapping.Audit", "Mapping.Modify", *(["Mapping.Use"] if request.brief else []))
    yield perm(NOTIFICATIONS, *privileges, is_any_enough=True)


_LISTED = f"Mapping.Audit or Mapping.Modify on {NOTIFICATIONS}; Mapping.Use for the lists of targets and matchers"

_CHANGE = users_only(
    PerRequest(
        ask.changed_notification,
        "Mapping.Modify on /mapping/notifications; for a target, Sys.AccessNetwork or both Sys.Audit and Sys.Modify on /",
    )
)

RULES = service(
    "NotificationService",
    ListNotificationEntries=users(PerRequest(_listed, _LISTED)),
    CreateNotificationEntry=_CHANGE,
    UpdateNotificationEntry=_CHANGE,
    DeleteNotificationEntry=users_only(perm(NOTIFICATIONS, "Mapping.Modify")),
    TestNotificationTarget=users_only(
        perm(NOTIFICATIONS, "Mapping.Use", "Mapping.Audit", "Mapping.Modify", is_any_enough=True)
    ),
)
