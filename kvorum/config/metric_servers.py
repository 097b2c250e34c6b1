"""`status.cfg`: the InfluxDB and Graphite servers that every node sends its metrics to. Pure.

    influxdb: main
        server 192.0.2.9
        port 8086
        influxdbproto https

An InfluxDB token is stored apart, at `token_path`.
"""

import ipaddress
import re
from collections.abc import Collection, Iterator, Mapping
from dataclasses import dataclass

from kvorum.config.options.model import Option
from kvorum.config.options.values import by_key, stored_value
from kvorum.config.problems import Problem, did_you_mean
from kvorum.config.sections import Section, SectionConfig
from kvorum.errors import InvalidInput

PATH = "status.cfg"
ID = r"[A-Za-z][A-Za-z0-9_-]{1,63}"
TOKEN = "token"  # noqa: S105 - the option's name
SERVERS_MAX = 16
_LABEL = r"[A-Za-z0-9](?:[A-Za-z0-9-]*[A-Za-z0-9])?"
_HOST = re.compile(r"(?:[A-Za-z0-9_-]{1,63}\.)*[A-Za-z0-9_-]{1,63}\.?")
# In old files, a section has no ID and is named after its type.
_BARE_HEADER = re.compile(rb"^(?:\xef\xbb\xbf)?(graphite|influxdb):(?=[ \t]*\r?$)", re.MULTILINE)


def _check_host(value: str) -> None:
    try:
        ipaddress.ip_address(value)
    except ValueError:
        if len(value) > 253 or not _HOST.fullmatch(value):
            raise InvalidInput("use a host name or an IP address, without a scheme or a port") from None


def _common(default_port: str) -> tuple[Option, ...]:
    return (
        Option("server", "string", "Host name or IP address.", label="Server", required=True, check=_check_host),
        Option(
            "port",
            "integer",
            "Port of the server.",
            label="Port",
            minimum=1,
            maximum=65535,
            default=default_port,
            required=not default_port,
        ),
        Option("disable", "boolean", "Send nothing to this server.", label="Disabled", default="0"),
        Option(
            "timeout",
            "integer",
            "Seconds to wait for a TCP or HTTP server. 0 waits until the next sample.",
            label="Timeout",
            minimum=0,
            maximum=3600,
            default="1",
            advanced=True,
        ),
        Option(
            "mtu",
            "integer",
            "Largest UDP packet in bytes.",
            label="MTU",
            minimum=512,
            maximum=65536,
            default="1500",
            advanced=True,
        ),
    )


TYPES: Mapping[str, tuple[Option, ...]] = {
    "influxdb": (
        *_common(""),
        Option(
            "influxdbproto",
            "string",
            "Protocol. HTTP uses the v2 write API.",
            label="Protocol",
            choices=("udp", "http", "https"),
            default="udp",
        ),
        Option("organization", "string", "Organization, for HTTP.", label="Organization", default="proxmox"),
        Option("bucket", "string", "Bucket or database, for HTTP.", label="Bucket", default="proxmox"),
        Option(
            TOKEN,
            "string",
            "API token for HTTP, or USER:PASSWORD for InfluxDB 1.8.",
            label="Token",
            secret=True,
            pattern=r"[ -~]{1,4096}",
            hint="printable ASCII characters",
        ),
        Option(
            "api-path-prefix",
            "string",
            "Path before /api/v2, behind a reverse proxy.",
            label="Path prefix",
            pattern=r"[A-Za-z0-9._~/%-]+",
            hint="a URL path",
            advanced=True,
        ),
        Option(
            "max-body-size",
            "integer",
            "Largest HTTP request in bytes.",
            label="Request size",
            minimum=1,
            maximum=2**40,
            default="25000000",
            advanced=True,
        ),
        Option(
            "verify-certificate",
            "boolean",
            "Verify the certificate of an HTTPS server.",
            label="Verify certificate",
            default="1",
            advanced=True,
        ),
    ),
    "graphite": (
        *_common("2003"),
        Option("proto", "string", "Protocol.", label="Protocol", choices=("udp", "tcp"), default="udp"),
        Option(
            "path",
            "string",
            "Prefix of the metric names.",
            label="Path",
            pattern=rf"{_LABEL}(?:\.{_LABEL})*",
            hint="words joined by dots, such as proxmox.cluster1",
            default="proxmox",
        ),
    ),
}


@dataclass(frozen=True, slots=True)
class MetricServer:
    """A valid server. `settings` has every option of its type except the token, with the defaults filled in."""

    id: str
    type: str
    settings: Mapping[str, str]

    @property
    def protocol(self) -> str:
        return self.settings["influxdbproto" if self.type == "influxdb" else "proto"]

    @property
    def is_enabled(self) -> bool:
        return self.settings["disable"] == "0"


def token_path(id_: str) -> str:
    return f"priv/metricserver/{id_}.pw"


def load(content: bytes) -> SectionConfig:
    return SectionConfig.load(_BARE_HEADER.sub(rb"\g<0> \1", content), PATH)


def parse_server(section: Section) -> MetricServer:
    """Return the server of a section. Raises InvalidInput with its first error."""
    if section.errors:
        raise section.errors[0].error()
    if not re.fullmatch(ID, section.id):
        raise InvalidInput("invalid ID: use 2 to 64 letters, digits, - and _, starting with a letter", field="id")
    settings = {}
    for option in _options(section.type):
        if option.required and not section.get(option.name):
            raise InvalidInput(f"a metric server needs '{option.name}'", field=option.name)
        if not option.secret:
            is_set = option.name in section
            settings[option.name] = stored_value(option, section[option.name]) if is_set else option.default
    return MetricServer(section.id, section.type, settings)


def changed(section: Section, options: Mapping[str, str], delete: Collection[str] = ()) -> Section:
    """Return a section with options set and deleted, but without the token. An empty value deletes too.

    Raises InvalidInput unless the result is a valid server.
    """
    table = by_key(_options(section.type))
    for key in (*options, *delete):
        if key not in table and (key not in section or options.get(key)):
            raise InvalidInput(f"{section.type} has no option {key[:40]!r}{did_you_mean(key, table)}", field=key)
        if key in delete and options.get(key):
            raise InvalidInput(f"cannot both set and delete {key}", field=key)
    section = section.without(*delete, *(key for key, value in options.items() if not value or key == TOKEN))
    for key, value in options.items():
        stored = value and stored_value(table[key], value)
        if stored and key != TOKEN:
            section = section.set(key, stored)
    parse_server(section)
    return section


def check_file(content: bytes, _path: str = PATH) -> Iterator[Problem]:
    config = load(content)
    yield from config.errors
    for section in config:
        if config.find(section.id) is not section:
            yield section.problem(f"another metric server is named '{section.id}'")
        try:
            if not section.errors:
                parse_server(section)
        except InvalidInput as error:
            yield section.problem(error)
        if section.type in TYPES:
            yield from section.unknown_keys(by_key(TYPES[section.type]))
            yield from section.overridden_keys()
        if TOKEN in section:
            cause = f"a token in this file is not used; run 'kvorum metric-server set {section.id} --token'"
            yield section.problem(cause, TOKEN, is_warning=True)


def _options(type_: str) -> tuple[Option, ...]:
    if type_ not in TYPES:
        raise InvalidInput(f"unsupported metric server type {type_[:40]!r}: use {' or '.join(TYPES)}", field="type")
    return TYPES[type_]
