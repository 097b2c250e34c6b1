"""Who may see a health problem: those who may see its object. Pure."""

from collections.abc import Callable

from .requirements import Principal

# Every user sees the state of the nodes.
_PUBLIC_KINDS = frozenset({"no-quorum", "node-offline", "node-maintenance"})
# The details after the colon are HA's reasons, which name other guests, rules and the nodes' memory.
HA_KINDS = frozenset({"ha-error", "ha-recovering"})
_ROOTS = {"guests": "/vms", "storages": "/storage", "nodes": "/nodes"}


def acl_path(subject: str) -> str:
    """Return the ACL path of a problem's object, such as `/vms/100` for `guests/100`."""
    collection, _, name = subject.partition("/")
    return f"{_ROOTS[collection]}/{name}" if collection in _ROOTS else "/"


def visibility(principal: Principal) -> Callable[[str, str], bool]:
    """Return a predicate over a problem's kind and object."""
    audits = principal.judge("Sys.Audit")
    judges = {
        "guests": principal.judge("VM.Audit"),
        "storages": principal.judge("Datastore.Audit", "Datastore.AllocateSpace", is_any_enough=True),
    }
    return lambda kind, subject: (
        kind in _PUBLIC_KINDS or judges.get(subject.partition("/")[0], audits)(acl_path(subject))
    )
