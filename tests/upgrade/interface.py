"""Prints the public interface of the importable Kvorum, one sorted line per name, parameter, CLI option or REST field.

A line that ends in " is required" states a demand on callers. All others state something that callers may use.
The arguments name modules that have moved. With any, names that a module imports from another are listed too.
"""

import functools
import importlib
import inspect
import pkgutil
import sys

import click

import kvorum
from gateway.main import OPERATIONS
from kvorum.cli.main import root

OLD_MODULES = sys.argv[1:]
VARIADIC = (inspect.Parameter.VAR_POSITIONAL, inspect.Parameter.VAR_KEYWORD)


def parameters(name, function):
    for position, parameter in enumerate(inspect.signature(function).parameters.values()):
        if parameter.kind is not parameter.POSITIONAL_ONLY:
            yield f"{name}({parameter.name}=)"
        if parameter.kind is parameter.POSITIONAL_OR_KEYWORD:
            yield f"{name}({position}: {parameter.name})"
        if parameter.default is parameter.empty and parameter.kind not in VARIADIC:
            yield f"{name} | {parameter.name} is required"


def members(name, owner, module):
    for key, member in vars(owner).items():
        # A cached property has its function's module only since Python 3.13, so the records have none.
        if (key.startswith("_") and key != "__init__") or isinstance(member, functools.cached_property):
            continue
        value = getattr(member, "__func__", member)
        home = getattr(value, "__module__", module) or ""
        is_imported = OLD_MODULES and home.startswith("kvorum.") and not home.startswith("kvorum.v1")
        if (home == module or is_imported) and not inspect.ismodule(value):
            yield f"{name}.{key}"
            if inspect.isfunction(value):
                yield from parameters(f"{name}.{key}", value)
            elif inspect.isclass(value) and value is not owner:
                yield from members(f"{name}.{key}", value, module)


def options(name, command):
    yield name
    for parameter in command.params:
        if isinstance(parameter, click.Option):
            yield from (f"{name} {flag}" for flag in (*parameter.opts, *parameter.secondary_opts))
            if isinstance(parameter.type, click.Choice):
                yield from (f"{name} {max(parameter.opts, key=len)}={choice}" for choice in parameter.type.choices)
        if parameter.required:
            yield f"{name} | {parameter.name} is required"
    if isinstance(command, click.Group):
        context = click.Context(command)
        for child in command.list_commands(context):
            yield from options(f"{name} {child}", command.get_command(context, child))


def fields(name, schema):
    yield name
    if schema.kind.name not in ("null", "anything"):
        yield f"{name}: {schema.kind.name}"
    if schema.items:
        yield from fields(f"{name}[]", schema.items)
    for key, inner in schema.properties.items():
        yield from fields(f"{name}.{key}", inner)


def routes():
    for operation in OPERATIONS:
        name = f"{operation.method} {operation.path}"
        yield name
        yield from fields(f"{name} returns data", operation.result)
        for key, schema in operation.parameters.items():
            yield f"{name} {key}"
            yield from (f"{name} {key}={choice}" for choice in schema.choices)
            if not schema.optional and schema.default is None:
                yield f"{name} | {key} is required"


def lines():
    for found in pkgutil.walk_packages(kvorum.__path__, "kvorum."):
        if not found.name.startswith("kvorum.v1") and "._" not in found.name:
            yield from members(found.name, importlib.import_module(found.name), found.name)
    for name in OLD_MODULES:
        module = importlib.import_module(name)
        yield from members(name, module, module.__name__)
    yield from options("kvorum", root)
    yield from routes()


if __name__ == "__main__":
    print(*sorted(set(lines())), sep="\n")
