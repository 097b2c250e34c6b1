"""A request identifies its RPC, and tells type checkers the response."""

import pkgutil
import re
from importlib import import_module
from pathlib import Path

from google.protobuf.message_factory import GetMessageClass

import kvorum.v1
from kvorum._internal.calls import rpc_of


def test_every_request_leads_to_its_rpc_and_is_typed_with_its_response():
    names = [module.name for module in pkgutil.iter_modules(kvorum.v1.__path__) if module.name.endswith("_pb2")]
    checked = 0
    for module in (import_module(f"kvorum.v1.{name}") for name in names):
        stubs = Path(module.__file__).with_suffix(".pyi").read_text()
        declared = dict(
            re.findall(r"(?ms)^class (\w+Request)\((?:(?!^class ).)*?_response_type\(self\) -> (\w+)", stubs)
        )
        for service in module.DESCRIPTOR.services_by_name.values():
            for method in service.methods:
                stub, name = rpc_of(GetMessageClass(method.input_type))
                assert (stub.__name__, name) == (f"{service.name}Stub", method.name)
                assert declared[method.input_type.name] == method.output_type.name
                checked += 1
    assert checked > 200
