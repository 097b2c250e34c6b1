"""The agent's services and message classes, discovered from the generated modules."""

import pkgutil
from importlib import import_module

from google.protobuf.message_factory import GetMessageClass

import kvorum.v1

# Service descriptor to gRPC module. Only clusterfs serves ReplicaService and BatchService, on its own socket.
SERVICES = {
    service: import_module(f"{module.name}_grpc")
    for module in pkgutil.iter_modules(kvorum.v1.__path__, "kvorum.v1.")
    if module.name.endswith("_pb2")
    for service in import_module(module.name).DESCRIPTOR.services_by_name.values()
    if service.name not in ("ReplicaService", "BatchService")
}
METHODS = {f"/{service.full_name}/{method.name}": method for service in SERVICES for method in service.methods}
REQUESTS = {name: GetMessageClass(method.input_type) for name, method in METHODS.items()}
RESPONSES = {name: GetMessageClass(method.output_type) for name, method in METHODS.items()}


def populated(message_type, depth=3):
    """Return a message with every field but maps and page tokens set: "x" for text, 1 for numbers, one item per list."""
    values = {}
    for field in message_type.DESCRIPTOR.fields:
        if field.name == "next_page_token":
            continue
        if field.message_type is None:
            value = {field.TYPE_STRING: "x", field.TYPE_BYTES: b"x", field.TYPE_BOOL: True}.get(field.type, 1)
            if value == "x":
                value = {"node": "nodes/n1", "volid": "local:iso/x.iso"}.get(field.name, value)
        elif depth and not field.message_type.GetOptions().map_entry:
            value = populated(GetMessageClass(field.message_type), depth - 1)
        else:
            continue
        values[field.name] = [value] if hasattr(getattr(message_type(), field.name), "extend") else value
    return message_type(**values)
