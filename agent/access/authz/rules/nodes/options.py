"""Access rules of OptionsService."""

from typing import Any

from agent.access.authz.requirements import Principal
from agent.access.authz.rule import AUTHENTICATED, CHANGES_CLUSTER, SEES_CLUSTER, service, users, users_only
from kvorum.config.options import redact
from kvorum.config.options.datacenter import DATACENTER, PUBLIC_KEYS


def _visible_options(response: Any, principal: Principal) -> None:
    """Keep console and tag-style, other settings with Sys.Audit on /, and secrets with Sys.Modify too."""
    if not principal.may("/", "Sys.Audit"):
        for key in set(response.settings) - set(PUBLIC_KEYS):
            del response.settings[key]
        del response.warnings[:]
    elif not principal.may("/", "Sys.Modify"):
        response.settings.update(redact(response.settings, DATACENTER.secrets))


RULES = service(
    "OptionsService",
    GetClusterOptions=users(AUTHENTICATED, prune=_visible_options),
    UpdateClusterOptions=users_only(CHANGES_CLUSTER),
    GetNodeOptions=users(SEES_CLUSTER),
    UpdateNodeOptions=users_only(CHANGES_CLUSTER),
)
