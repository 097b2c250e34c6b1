"""`pvesh`, whose verbs depend on the API path that follows them."""

from collections.abc import Iterator, Sequence
from typing import TYPE_CHECKING

from gateway.errors import ApiError
from gateway.operation import is_variable, variable
from gateway.routes import OPERATIONS, ROUTER
from gateway.schema import text
from gateway.shell.verb import Parameters, Verb

if TYPE_CHECKING:
    from gateway.shell.api import Api

METHODS = {"get": "GET", "set": "PUT", "create": "POST", "delete": "DELETE"}
VERBS = (*METHODS, "ls", "usage")


class NoHandlerError(ApiError):
    """No operation has the method and path."""


def split_path(words: Sequence[str]) -> tuple[str, list[str]]:
    """Return the API path, or an empty string if there is none, and the other words."""
    at = next((at for at, word in enumerate(words) if word.startswith("/") or not (at or word.startswith("-"))), None)
    return ("", list(words)) if at is None else (words[at], [*words[:at], *words[at + 1 :]])


def verb_for(name: str, path: str) -> Verb:
    """Return the verb that runs `pvesh NAME PATH`. Raises NoHandlerError."""
    route = ROUTER.find(METHODS.get(name, "GET"), path)
    if route is None:
        raise NoHandlerError(501, f"No '{name}' handler defined for '{path}'")
    operation = route.operation
    # An option may repeat a value from the path.
    repeated = {key: text(optional=True, choices=(value,)) for key, value in route.parameters.items()}
    return Verb(
        f"{operation.method} {operation.path}",
        is_formatted=True,
        # Kvorum 0.2 printed JSON, and scripts pipe that into jq.
        pipes_json=name != "ls",
        fixed=route.parameters,
        run=(lambda api, verb, given: list(_children(api, verb, given, path))) if name == "ls" else None,
        options=repeated | {key: schema for key, schema in operation.parameters.items() if key == "wait"},
    )


def verbs_at(path: str) -> dict[str, Verb]:
    """Return the verbs that `path` has operations for. Raises NoHandlerError."""
    names = [name for name, method in METHODS.items() if ROUTER.find(method, path)]
    return {name: verb_for(name, path) for name in names or ["usage"]}


def _children(api: "Api", verb: Verb, given: Parameters, path: str) -> Iterator[dict[str, str]]:
    """List the paths below `path`, each with the methods that it has."""
    api.output = {"noborder": True, "noheader": True, "sort-key": "name", **api.output}
    template = verb.route.split()[1].rstrip("/")
    names = ROUTER.children(template)
    if key := next((variable(part)[0] for part in _parts_below(template) if is_variable(part)), None):
        keys = (key, {"volume": "volid"}.get(key, "name"), "id")
        rows = api.call(verb.route, given)
        names = [str(next(row[one] for one in keys if one in row)) for row in rows if row.keys() & keys]
    for name in sorted(names):
        routes = {method: ROUTER.find(method, f"{path}/{name}") for method in METHODS.values()}
        is_directory = routes["GET"] is not None and any(_parts_below(routes["GET"].operation.path))
        marks = (mark if route else "-" for mark, route in zip("rwcd", routes.values(), strict=True))
        yield {"capabilities": ("D" if is_directory else "-") + "".join(marks), "name": name}


def _parts_below(template: str) -> Iterator[str]:
    prefix = f"{template}/"
    return (one.path.removeprefix(prefix).partition("/")[0] for one in OPERATIONS if one.path.startswith(prefix))
