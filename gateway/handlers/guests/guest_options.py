"""REST parameters and responses for guest settings, derived from the option registry. The agent validates values."""

import re
import shlex
from collections.abc import Mapping
from contextlib import suppress
from dataclasses import replace
from functools import partial

from gateway import option_schemas
from gateway.call import Call
from gateway.operation import Operation
from gateway.parameters import as_settings
from gateway.schema import Kind, Value, find, many, number, record, text
from kvorum.config import options
from kvorum.config.guest import VM_DISK_KEY
from kvorum.config.options import Option
from kvorum.errors import InvalidInput

_KINDS = {"qemu": "vm", "lxc": "ct"}
_SNAPTIME = Option("snaptime", "integer", "")
# Proxmox VE returns these as strings, and Telmate's library accepts nothing else.
_NUMBERS_AS_TEXT = {("lxc", "cpulimit")}
_OLD_BURST_LENGTH = re.compile(r"(?<=,)((?:bps|iops)_(?:rd|wr))_length=")


def _public(kind: str) -> dict[str, Option]:
    return {one.generic_key: one for one in options.OPTIONS[_KINDS[kind]] if not one.internal}


# Request parameters that set guest config options, by guest type.
SETTINGS = {kind: option_schemas.option_parameters(_public(kind).values()) for kind in _KINDS}


def _setting_error(kind: str, key: str, value: str) -> str:
    try:
        if value:
            options.check_setting(_KINDS[kind], key, _as_stored(key, value))
    except InvalidInput as error:
        return error.message
    return ""


# As `SETTINGS`, for a new guest. An existing one may have invalid values, which clients send back.
NEW_SETTINGS = {
    kind: {
        name: replace(one, error_of=partial(_setting_error, kind)) if one.kind is Kind.string else one
        for name, one in settings.items()
    }
    for kind, settings in SETTINGS.items()
}
CONFIGS = {
    kind: record(
        {
            **SETTINGS[kind],
            **{
                name: number(one.description, optional=True)
                for name, one in _public(kind).items()
                if one.type == "number" and (kind, name) not in _NUMBERS_AS_TEXT
            },
            "digest": text(),
            "lock": text(optional=True),
            "lxc": many(many(text()), "A container's raw LXC settings, as pairs of key and value", optional=True),
        },
        is_open=True,
    )
    for kind in _KINDS
}


def request_settings(call: Call, kind: str) -> dict[str, str]:
    """Return the request's guest options as config file values."""
    settings = as_settings(call.parameters, [name for name in call.parameters if find(SETTINGS[kind], name)])
    if call.has("cdrom"):
        settings["ide2"] = f"{call.text('cdrom').replace(',media=cdrom', '')},media=cdrom"
    return {key: _as_stored(key, value) for key, value in settings.items()}


def _as_stored(key: str, value: str) -> str:
    if key == "env" and "\0" in value:
        # Proxmox VE separates the variables with NUL, which a config file cannot hold.
        return shlex.join(filter(None, value.split("\0")))
    if key == "env" and "=" in value and not all("=" in word for word in _variables(value) or [""]):
        # It is no list of variables, so it is one whose value has a space or a quote.
        return shlex.quote(value)
    if VM_DISK_KEY.fullmatch(key):
        return _OLD_BURST_LENGTH.sub(r"\1_max_length=", re.sub("(^|,)volume=", r"\1file=", value))
    return value


def _variables(env: str) -> list[str]:
    with suppress(ValueError):
        return shlex.split(env)
    return []


def with_separated_env(config: Mapping[str, str]) -> Mapping[str, str]:
    """Return a container's settings with its variables separated by NUL, as Proxmox VE's clients read them."""
    variables = _variables(config.get("env", ""))
    # A final NUL keeps a single variable from being split when it is sent back.
    end = "\0" if len(variables) == 1 and shlex.quote(variables[0]) != variables[0] else ""
    return {**config, "env": "\0".join(variables) + end} if variables else config


def config_response(config: Mapping[str, str], kind: str) -> dict[str, Value]:
    return {key: typed_value(kind, key, value) for key, value in config.items()}


def typed_value(kind: str, key: str, value: str) -> Value:
    if key == "description":
        # The bpg provider expects this difference, and would otherwise report a change in every plan.
        return value.rstrip("\n") + "\n" if kind == "lxc" else value.rstrip()
    if (kind, key) in _NUMBERS_AS_TEXT:
        return value
    return option_schemas.typed_value(_SNAPTIME if key == "snaptime" else options.find(_KINDS[kind], key), value)


async def list_options(call: Call) -> Value:
    return [option.as_dict() for option in _public(call.text("type")).values()]


OPERATIONS = (
    Operation(
        method="GET",
        path="/cluster/guest-options/{type}",
        summary="List the settings of a guest type",
        handler=list_options,
        parameters={"type": text(choices=tuple(_KINDS))},
        result=option_schemas.DEFINITIONS,
        is_local=True,
    ),
)
