"""Finds the RPC that a request message belongs to. `buf lint` ensures that there is exactly one."""

from functools import cache
from importlib import import_module
from typing import Any, Protocol, TypeVar

Response = TypeVar("Response")
_Response_co = TypeVar("_Response_co", covariant=True)


class Request(Protocol[_Response_co]):
    """A request message, typed by its RPC's response. `tools/request-stubs` declares the method for type checkers only."""

    def _response_type(self) -> _Response_co: ...


class NamedRequest(Request[_Response_co], Protocol):
    """A request for the resource in `name`."""

    name: str


@cache
def rpc_of(request_type: Any) -> tuple[Any, str]:
    """Return the stub class and the name of the method that takes this message class."""
    file = request_type.DESCRIPTOR.file
    stubs = import_module(file.name.removesuffix(".proto").replace("/", ".") + "_pb2_grpc")
    (method,) = (
        method
        for service in file.services_by_name.values()
        for method in service.methods
        if method.input_type is request_type.DESCRIPTOR
    )
    return getattr(stubs, f"{method.containing_service.name}Stub"), method.name
