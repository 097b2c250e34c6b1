"""Checks of requests against the limits in datacenter.cfg, which only users with Sys.Modify on `/` may exceed."""

from agent.access.authz.authorizer import Authorizer, current_authorizer
from agent.access.authz.guest_options import HOST_ACCESS
from agent.access.authz.tags import restricted_tags
from agent.guests.context import OperationContext
from agent.store.edit import load
from kvorum.config.options.datacenter import DATACENTER, rate_limit
from kvorum.config.options.files import Settings
from kvorum.config.properties import split_list
from kvorum.config.tags import TagRules


async def authorize_tags(authorizer: Authorizer, context: OperationContext, old: str, new: str) -> None:
    """Raise PermissionDenied unless the caller may add and remove the tags in which two lists differ."""
    if old == new:
        return
    settings, principal = await _settings(context), await authorizer.principal()
    rules = TagRules.of(settings)
    # A change of case counts if it is saved, because clients that select guests by tag compare exactly.
    changed = set(map(rules.fold, set(split_list(rules.stored(old))) ^ set(split_list(rules.stored(new)))))
    files = await context.inventory.all() if settings.text("user-tag-access.user-allow") == "existing" else ()
    restricted = restricted_tags(settings, principal, changed, {one.vmid: one.config.get("tags", "") for one in files})
    await authorizer.require((f"the tag {tag[:60]!r}", HOST_ACCESS) for tag in sorted(restricted)[:1])


async def authorize_rate(context: OperationContext, operation: str, bytes_per_s: int) -> None:
    """Raise PermissionDenied if the caller may not ask for this `bwlimit` in a clone, migration, move or restore."""
    if bytes_per_s and 0 < (limit := rate_limit(await _settings(context), operation)) < bytes_per_s:
        await current_authorizer().require([(f"a bwlimit above {limit >> 10} KiB/s", HOST_ACCESS)])


async def _settings(context: OperationContext) -> Settings:
    return DATACENTER.parse((await load(context.store, DATACENTER.path))[0])
