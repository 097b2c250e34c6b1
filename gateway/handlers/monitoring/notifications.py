"""`/cluster/notifications`: notification targets and matchers. The routes for each type are generated from `OPTIONS`."""

from collections.abc import Mapping
from functools import partial

from gateway.call import Call
from gateway.errors import ApiError
from gateway.handlers.shared_parameters import DIGEST, digest_of, version_of
from gateway.operation import Operation
from gateway.schema import Kind, Schema, Value, flag, integer, many, record, text
from kvorum._internal.notification_fields import FIELDS
from kvorum.errors import NotFound
from kvorum.v1 import notification_pb2 as pb

_ROOT = "/cluster/notifications"
_MATCHER = "matcher"
NAME = text("Target or matcher name", pattern=r"[A-Za-z][A-Za-z0-9_-]{1,63}")
_MANY = many(text(), optional=True)
_TEXT = text(optional=True)
_WARNINGS = many(text(), "Why this entry sends nothing, or less than it seems to", optional=True)
_TEST_S = 60.0
_COMMON: Mapping[str, Schema] = {"comment": _TEXT, "disable": flag(optional=True)}
_MAIL: Mapping[str, Schema] = {
    "mailto": many(text(), "Recipient email addresses", optional=True),
    "mailto-user": many(text(), "Users to notify at their configured email address", optional=True),
    "author": text("Sender name", optional=True),
}
_FROM = text("Sender email address")
_PAIRS = "Entries of the form name=NAME,value=BASE64"
OPTIONS: Mapping[str, Mapping[str, Schema]] = {
    "sendmail": {**_COMMON, **_MAIL, "from-address": _FROM.as_optional()},
    "smtp": {
        **_COMMON,
        **_MAIL,
        "from-address": _FROM,
        "server": text("SMTP server hostname"),
        "port": integer(optional=True, minimum=1, maximum=65535),
        "mode": text("Connection encryption (default: tls)", optional=True, choices=("insecure", "starttls", "tls")),
        "username": _TEXT,
        "password": _TEXT,
    },
    "gotify": {
        **_COMMON,
        "server": text("Gotify URL, including http:// or https://"),
        "token": text("Gotify application token"),
    },
    "webhook": {
        **_COMMON,
        "url": text("Request URL; may contain placeholders such as {{ title }}"),
        "method": text(choices=("post", "put", "get")),
        "header": many(text(), _PAIRS, optional=True),
        "body": text("Base64-encoded request body; may contain placeholders such as {{ title }}", optional=True),
        "secret": many(text(), f"{_PAIRS}; available in templates as {{{{ secrets.NAME }}}}", optional=True),
    },
    _MATCHER: {
        **_COMMON,
        "target": many(text(), "Names of the targets that receive matching notifications", optional=True),
        "mode": text("Whether all conditions must match, or any one", optional=True, choices=("all", "any")),
        "match-field": many(text(), "Field conditions: exact:FIELD=VALUE,VALUE or regex:FIELD=PATTERN", optional=True),
        "match-severity": many(text(), "Severities to match: info, notice, warning, error, unknown", optional=True),
        "match-calendar": many(text(), "Time ranges to match, such as mon..fri 9:00-17:00", optional=True),
        "invert-match": flag(optional=True),
    },
}
SECRETS = frozenset({"password", "token", "secret"})


async def entries(call: Call, *, brief: bool = False) -> pb.ListNotificationEntriesResponse:
    return await call.agent.ask(pb.ListNotificationEntriesRequest(brief=brief))


async def list_targets(call: Call) -> Value:
    found: list[Value] = []
    for entry in (await entries(call, brief=True)).entries:
        if entry.kind != _MATCHER:
            row = entry_response(entry)
            kept = {key: row[key] for key in ("name", "comment", "disable") if key in row}
            found.append(kept | _listed(entry) | {"type": entry.kind})
    return found


async def list_kind(call: Call, kind: str) -> Value:
    return [
        entry_response(entry) | _listed(entry)
        for entry in (await entries(call, brief=kind == _MATCHER)).entries
        if entry.kind == kind
    ]


def _listed(entry: pb.NotificationEntry) -> dict[str, Value]:
    return {"origin": "user-created", **({"warnings": list(entry.warnings)} if entry.warnings else {})}


async def show(call: Call, kind: str) -> Value:
    answer = await entries(call)
    for entry in answer.entries:
        if (entry.kind, entry.name) == (kind, call.text("name")):
            return {**entry_response(entry), "digest": digest_of(answer.version)}
    raise ApiError(500, f"{kind} '{call.text('name')}' does not exist")


async def create(call: Call, kind: str) -> Value:
    request = pb.CreateNotificationEntryRequest(
        entry=_entry(call, kind),
        secrets=_options(call, kind, are_secret=True),
        check_connection=call.flag("check-connection"),
    )
    await call.agent.ask(request, timeout_s=_TEST_S)
    return None


async def change(call: Call, kind: str) -> Value:
    request = pb.UpdateNotificationEntryRequest(
        entry=_entry(call, kind),
        secrets=_options(call, kind, are_secret=True),
        delete_keys=[word for text_ in call.texts("delete") for word in text_.replace(",", " ").split()],
        expected_version=version_of(call.text("digest")),
        check_connection=call.flag("check-connection"),
    )
    await call.agent.ask(request, timeout_s=_TEST_S)
    return None


async def delete(call: Call, kind: str) -> Value:
    request = pb.DeleteNotificationEntryRequest(kind=kind, name=call.text("name"))
    await call.agent.ask(request)
    return None


async def test(call: Call) -> Value:
    request = pb.TestNotificationTargetRequest(name=call.text("name"))
    try:
        await call.agent.ask(request, timeout_s=_TEST_S)
    except NotFound:
        raise ApiError(500, f"target '{call.text('name')}' does not exist") from None
    return None


async def fields(_call: Call) -> Value:
    return [{"name": name} for name in FIELDS]


async def field_values(_call: Call) -> Value:
    return [{"field": name, "value": value} for name, values in FIELDS.items() for value in values]


def entry_response(entry: pb.NotificationEntry) -> dict[str, Value]:
    row: dict[str, Value] = {"name": entry.name}
    for option in entry.options:
        schema = OPTIONS[entry.kind].get(option.key)
        if schema is None:
            continue
        value = option.values[-1]
        match schema.kind:
            case Kind.array:
                row[option.key] = list(option.values)
            case Kind.boolean:
                row[option.key] = int(value in ("1", "true", "yes", "on"))
            case Kind.integer if value.isdecimal():
                row[option.key] = int(value)
            case _:
                row[option.key] = value
    return row


def _entry(call: Call, kind: str) -> pb.NotificationEntry:
    return pb.NotificationEntry(kind=kind, name=call.text("name"), options=_options(call, kind, are_secret=False))


def _options(call: Call, kind: str, *, are_secret: bool) -> list[pb.NotificationOption]:
    found = []
    for key, schema in OPTIONS[kind].items():
        if not call.has(key) or (key in SECRETS) is not are_secret:
            continue
        match schema.kind:
            case Kind.array:
                values = call.texts(key)
            case Kind.boolean:
                values = [str(int(call.flag(key)))]
            case Kind.integer:
                values = [str(call.integer(key))]
            case _:
                values = [call.text(key)]
        found.append(pb.NotificationOption(key=key, values=values))
    return found


def _rows(kind: str) -> tuple[Operation, ...]:
    is_matcher = kind == _MATCHER
    path = f"{_ROOT}/matchers" if is_matcher else f"{_ROOT}/endpoints/{kind}"
    word = "matcher" if is_matcher else f"target of type {kind}"
    options = OPTIONS[kind]
    visible = {key: one.as_optional() for key, one in options.items() if key not in SECRETS or key == "secret"}
    row = record({"name": text(), **visible, "origin": _TEXT, "digest": _TEXT, "warnings": _WARNINGS})
    check = (
        {} if is_matcher else {"check-connection": flag("Save only if a test notification is accepted", optional=True)}
    )
    changing = {key: one.as_optional() for key, one in options.items()}
    more = {"delete": many(text(), "Options to remove", optional=True), "digest": DIGEST}
    return (
        Operation(
            method="GET",
            path=path,
            summary=f"List every {word}",
            handler=partial(list_kind, kind=kind),
            rpc="NotificationService/ListNotificationEntries",
            result=many(row),
        ),
        Operation(
            method="POST",
            path=path,
            summary=f"Create a {word}",
            handler=partial(create, kind=kind),
            rpc="NotificationService/CreateNotificationEntry",
            parameters={"name": NAME, **options, **check},
        ),
        Operation(
            method="GET",
            path=f"{path}/{{name}}",
            summary=f"Get a {word}",
            handler=partial(show, kind=kind),
            rpc="NotificationService/ListNotificationEntries",
            parameters={"name": NAME},
            result=row,
        ),
        Operation(
            method="PUT",
            path=f"{path}/{{name}}",
            summary=f"Update a {word}",
            handler=partial(change, kind=kind),
            rpc="NotificationService/UpdateNotificationEntry",
            parameters={"name": NAME, **changing, **more, **check},
        ),
        Operation(
            method="DELETE",
            path=f"{path}/{{name}}",
            summary=f"Remove a {word}",
            handler=partial(delete, kind=kind),
            rpc="NotificationService/DeleteNotificationEntry",
            parameters={"name": NAME},
        ),
    )


OPERATIONS = (
    *(row for kind in OPTIONS for row in _rows(kind)),
    Operation(
        method="GET",
        path=f"{_ROOT}/targets",
        summary="List notification targets of all types",
        handler=list_targets,
        rpc="NotificationService/ListNotificationEntries",
        result=many(record({"name": text(), "type": text(), "origin": text(), **_COMMON, "warnings": _WARNINGS})),
    ),
    Operation(
        method="POST",
        path=f"{_ROOT}/targets/{{name}}/test",
        summary="Send a test notification and report the result",
        handler=test,
        rpc="NotificationService/TestNotificationTarget",
        parameters={"name": NAME},
    ),
    Operation(
        method="GET",
        path=f"{_ROOT}/matcher-fields",
        summary="List the fields that matchers can test",
        handler=fields,
        result=many(record({"name": text()})),
        is_local=True,
    ),
    Operation(
        method="GET",
        path=f"{_ROOT}/matcher-field-values",
        summary="List known values of matcher fields",
        handler=field_values,
        result=many(record({"field": text(), "value": text()})),
        is_local=True,
    ),
)
