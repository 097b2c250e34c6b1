"""Orders whose node has lost its name: to another machine, or for another one. Pure.

A node is its member's UUID; the name is an attribute, free again once the node was removed. Who joins under it has a lease of
its own, which counts incarnations from the beginning, and knows nothing of what its namesake runs. So an order whose member has
lost its name goes by the UUID from then on: no member is called that, and it is a node that was removed, with its time to end
(`View.leaving_s`). The same holds for the node to which a migration was to bring the guest.

A member that is only called otherwise lives, and so may its guests. Nobody renames a node that has orders, but it may get one
just then; taken for a node that is gone, it would lose a guest to another one while it runs.
"""

from collections.abc import Mapping
from dataclasses import replace

import msgspec

from ha.status import Service
from ha.view import View
from kvorum.ids import NodeName


def told_apart(view: View) -> View:
    services = view.status.service_status
    names = {str(member.uid): name for name, member in view.nodes.items()}
    if all(names.get(one.node_uid) == one.node and not one.carried_to for one in services.values()):
        return view
    known = {sid: _by_member(view, names, service) for sid, service in services.items()}
    return replace(view, status=msgspec.structs.replace(view.status, service_status=known))


def _by_member(view: View, names: Mapping[str, NodeName], service: Service) -> Service:
    """The same entry where those that it names are called what they were."""
    carried_to = _called(view, names, service.carried_to, service.carried_uid)
    if carried_to != service.carried_to:
        service = msgspec.structs.replace(service, carried_to=carried_to)
    name = _called(view, names, service.node, service.node_uid)
    if name == service.node:
        return service
    is_gone = service.node_uid not in names
    why = "was removed, and another machine has its name now" if is_gone else f"is called {name} now"
    return msgspec.structs.replace(service, node=name, cause=f"{service.node} {why}")


def _called(view: View, names: Mapping[str, NodeName], name: str, uid: str) -> str:
    """The present name of the member that had this one; its UUID when another machine has it."""
    if not name or not uid:
        return name
    if uid in names:
        return names[uid]
    return uid if NodeName(name) in view.nodes else name
