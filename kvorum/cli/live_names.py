"""Shell completion of names from the cluster, such as nodes, tasks and users. Errors yield no suggestions."""

from collections.abc import Callable, Iterable
from typing import TYPE_CHECKING

import rich_click as click

from kvorum.cli.session import Session
from kvorum.errors import KvorumError

if TYPE_CHECKING:
    from kvorum.client import Client

# Short, because the shell blocks during completion.
PATIENCE_S = 2.0
RECENT_TASKS = 50

# Copy of GUEST_KIND_VM, because kvorum.v1 is slow to import.
_VM = 1

Complete = Callable[[click.Context, click.Parameter, str], list[str]]


def _names(ask: "Callable[[Client], Iterable[str]]") -> Complete:
    def complete(ctx: click.Context, _param: click.Parameter, incomplete: str) -> list[str]:
        options = ctx.find_root().params
        session = ctx.obj or Session(
            target=options.get("target") or "",
            credentials=options.get("credentials") or "",
            context=options.get("context") or "",
            timeout_s=PATIENCE_S,
        )
        try:
            found = sorted(set(ask(session.client)))
        except KvorumError:
            return []
        finally:
            if ctx.obj is None:
                session.close()
        return [name for name in found if name.startswith(incomplete)]

    return complete


def _guests(client: "Client") -> Iterable[str]:
    from kvorum.v1 import guest_pb2 as pb

    for guest in client.guests.list().guests:
        yield f"{'vm' if guest.kind == pb.GUEST_KIND_VM else 'ct'}:{guest.vmid}"


def _tasks(client: "Client", *, running_only: bool) -> Iterable[str]:
    return [task.upid for task in client.tasks.list(running_only=running_only, limit=RECENT_TASKS)]


nodes = _names(lambda client: (member.name.rpartition("/")[2] for member in client.cluster.nodes()))
resources = _names(lambda client: (resource.sid for resource in client.ha.resources()))
# Guests that HA does not manage yet.
guests = _names(lambda client: set(_guests(client)) - {resource.sid for resource in client.ha.resources()})
vms = _names(lambda client: (str(guest.vmid) for guest in client.guests.list().guests if guest.kind == _VM))
cts = _names(lambda client: (str(guest.vmid) for guest in client.guests.list().guests if guest.kind != _VM))
vmids = _names(lambda client: (str(guest.vmid) for guest in client.guests.list().guests))
rules = _names(lambda client: (rule.id for rule in client.ha.rules().rules))
tasks = _names(lambda client: _tasks(client, running_only=False))
users = _names(lambda client: (user.user for user in client.access.users()))
groups = _names(lambda client: (group.group for group in client.access.groups()))
sessions = _names(lambda client: (login.id for login in client.access.sessions() if login.id))
realms = _names(lambda client: (realm.name for realm in client.realms.list()))
roles = _names(lambda client: (role.role for role in client.access.roles()))
tokens = _names(lambda client: (token.token for user in client.access.users() for token in user.tokens))
pools = _names(lambda client: (pool.pool for pool in client.access.pools()))
storages = _names(lambda client: (storage.storage for storage in client.storages.list()))
# ACL subjects: users, tokens and groups.
subjects = _names(
    lambda client: [
        *(user.user for user in client.access.users()),
        *(token.token for user in client.access.users() for token in user.tokens),
        *(f"@{one.group}" for one in client.access.groups()),
    ]
)
running_tasks = _names(lambda client: _tasks(client, running_only=True))


def context_names(_ctx: click.Context, _param: click.Parameter, incomplete: str) -> list[str]:
    """Complete the names of saved contexts."""
    from kvorum.client.contexts import load_contexts

    try:
        return [name for name in sorted(load_contexts().contexts) if name.startswith(incomplete)]
    except KvorumError:
        return []
