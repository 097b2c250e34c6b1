"""The operation table, its router and the generated OpenAPI document."""

import re

import pytest

from gateway.handlers.guests.guest_options import SETTINGS
from gateway.openapi import document, operation_id
from gateway.operation import METHODS, Operation
from gateway.privileges import privileges_of
from gateway.routes import OPERATIONS, ROUTER
from gateway.routing import Router
from gateway.schema import Kind, Schema, flag, integer, many, record, schema_violation, text


async def nothing(_call: object) -> None:
    return None


def operation(method: str, path: str, parameters: dict[str, Schema] | None = None) -> Operation:
    return Operation(method=method, path=path, summary="x", handler=nothing, parameters=parameters or {})


def name(one: Operation) -> str:
    return f"{one.method} {one.path}"


SMALL = Router(
    [
        operation("GET", "/nodes/{node}/qemu/{vmid}/config"),
        operation("PUT", "/nodes/{node}/qemu/{vmid}/config"),
        operation("GET", "/nodes/{node}/storage/{storage}/content/{volume...}"),
        operation("GET", "/nodes/{node}/storage/{storage}/content"),
        operation("GET", "/version"),
    ]
)


@pytest.mark.parametrize(
    "path", ["/nodes/n1/qemu/100/config", "/nodes/n1/qemu/100/config/", "//nodes/n1/qemu/100/config"]
)
def test_extra_slashes_are_ignored(path: str) -> None:
    route = SMALL.find("GET", path)
    assert route is not None
    assert (route.operation.path, route.parameters) == (
        "/nodes/{node}/qemu/{vmid}/config",
        {"node": "n1", "vmid": "100"},
    )


def test_a_volume_takes_the_rest_of_the_path_encoded_or_not() -> None:
    for volume in ("local:iso/a%20b.iso", "local%3Aiso%2Fa%20b.iso"):
        route = SMALL.find("GET", f"/nodes/n1/storage/local/content/{volume}")
        assert route is not None and route.parameters["volume"] == "local:iso/a b.iso"


@pytest.mark.parametrize(
    ("method", "path"),
    [
        ("GET", "/nothing"),
        ("POST", "/version"),
        ("GET", "/version/more"),
        ("GET", "/nodes/n1/qemu/100"),
        ("GET", "/nodes/%ff/qemu/100/config"),
        ("GET", "/../version"),
        ("GET", "/nodes/n1%2Fqemu%2F100%2Fconfig"),
        ("GET", "/" + "a/" * 5000),
        ("BREW", "/version"),
    ],
)
def test_unknown_route_is_not_found(method: str, path: str) -> None:
    assert SMALL.find(method, path) is None


def test_an_index_lists_the_fixed_names_below_a_path() -> None:
    assert SMALL.children("/") == ["nodes", "version"]
    assert SMALL.children("/nodes/{node}") == ["qemu", "storage"]
    assert SMALL.children("/nodes") == []


def test_every_numeric_parameter_has_a_maximum() -> None:
    """A number that overflows the agent's 32- or 64-bit fields would cause an internal error.

    Guest settings are passed as text.
    """
    unbounded = {
        f"{name(one)}: {parameter}"
        for one in OPERATIONS
        for parameter, schema in one.parameters.items()
        if schema.kind in (Kind.integer, Kind.number) and schema.maximum is None
        if parameter not in SETTINGS
    }
    assert unbounded == set()


@pytest.mark.parametrize("one", OPERATIONS, ids=name)
def test_each_operation_is_fully_defined(one: Operation) -> None:
    assert one.method in METHODS
    assert one.summary and one.summary[0].isupper() and not one.summary.endswith(".")
    assert privileges_of(one) or one.is_public, "document the required privileges"
    assert set(one.path_parameters) <= set(one.parameters)
    assert not any(one.parameters[part].optional for part in one.path_parameters)
    route = ROUTER.find(one.method, re.sub(r"\{[^}]*\}", "100", one.path))
    assert route is not None and route.operation is one


def test_the_document_describes_each_operation_once() -> None:
    described = document(OPERATIONS, version="1")
    assert described["openapi"] == "3.1.0"
    paths = described["paths"]
    assert isinstance(paths, dict)
    assert sum(len(methods) for methods in paths.values()) == len(OPERATIONS)
    ids = [operation_id(one) for one in OPERATIONS]
    assert len(set(ids)) == len(ids)
    for path, methods in paths.items():
        for method in methods.values():
            output = {one["name"] for one in method["parameters"] if one["in"] == "path"}
            assert output == set(re.findall(r"\{([^}]*)\}", path))


def test_response_is_validated_against_schema() -> None:
    schema = many(record({"vmid": integer(), "on": flag(optional=True), "net[n]": text()}))
    assert schema_violation([{"vmid": 1, "on": 1, "net0": "x"}, {"vmid": 2}], schema) == ""
    for wrong in (
        {"vmid": 1},
        [{"vmid": "1"}],
        [{}],
        [{"vmid": 1, "on": True}],
        [{"vmid": 1, "x": 1}],
        [{"vmid": True}],
    ):
        assert schema_violation(wrong, schema)
