"""`/access/domains`: authentication realms."""

from gateway.call import Call
from gateway.handlers.shared_parameters import TASK, digest_of, version_of
from gateway.operation import Operation
from gateway.rpc_operation import rpc_operation
from gateway.schema import Schema, Value, flag, integer, many, record, text, words
from kvorum.v1 import access_pb2, realm_pb2

# Secrets are passed separately from the options, which users can read back.
_SECRETS = ("password", "client-key")
_NOT_SETTINGS = frozenset({"realm", "type", "delete", "digest", "check-connection", *_SECRETS})
_FLAGS = frozenset(
    {
        "default",
        "secure",
        "verify",
        "case-sensitive",
        "autocreate",
        "query-userinfo",
        "groups-autocreate",
        "groups-overwrite",
    }
)


async def list_realms(call: Call) -> Value:
    request = access_pb2.ListRealmsRequest()
    answer = await call.agent.ask(request)
    realms: list[Value] = []
    for realm in answer.realms:
        row: dict[str, Value] = {"realm": realm.name, "type": realm.type, "comment": realm.comment}
        if realm.default:
            row["default"] = 1
        if realm.tfa:
            row["tfa"] = realm.tfa
        realms.append(row)
    return realms


async def show_realm(call: Call) -> Value:
    answer = await call.agent.ask(realm_pb2.GetRealmRequest(realm=call.text("realm")))
    options = {key: int(value == "1") if key in _FLAGS else value for key, value in answer.realm.options.items()}
    if (port := answer.realm.options.get("port", "")).isdecimal():
        options["port"] = int(port)
    return {"type": answer.realm.type, **options, "digest": digest_of(answer.realm.version)}


async def create_realm(call: Call) -> Value:
    request = realm_pb2.CreateRealmRequest(
        realm=call.text("realm"),
        type=call.text("type"),
        options=_options(call),
        secret=_secret(call),
        check_connection=call.flag("check-connection"),
    )
    await call.agent.ask(request)
    return None


async def change_realm(call: Call) -> Value:
    request = realm_pb2.UpdateRealmRequest(
        realm=call.text("realm"),
        options=_options(call),
        delete_keys=call.words("delete"),
        secret=_secret(call),
        check_connection=call.flag("check-connection"),
        expected_version=version_of(call.text("digest")),
    )
    await call.agent.ask(request)
    return None


async def sync_realm(call: Call) -> Value:
    request = realm_pb2.SyncRealmRequest(
        realm=call.text("realm"), scope=call.text("scope"), dry_run=call.flag("dry-run")
    )
    if call.has("enable-new"):
        request.enable_new = call.flag("enable-new")
    if call.has("remove-vanished"):
        request.remove_vanished = call.text("remove-vanished")
    return (await call.agent.ask(request)).upid


def _options(call: Call) -> dict[str, str]:
    """Return the request's realm options as `domains.cfg` values. The agent validates them for the realm type."""
    given = {key: value for key, value in call.parameters.items() if key not in _NOT_SETTINGS}
    return {key: str(int(value) if isinstance(value, bool) else value) for key, value in given.items()}


def _secret(call: Call) -> str:
    return next((call.text(name) for name in _SECRETS if call.has(name)), "")


_TEXT = text(optional=True, max_length=4096)
_FLAG = flag(optional=True)
_REALM: dict[str, Schema] = {"realm": text(pattern=r"[A-Za-z][A-Za-z0-9._-]*", max_length=32)}
_SETTINGS: dict[str, Schema] = {
    "comment": _TEXT,
    "default": flag("Use this realm for usernames that specify none", optional=True),
    "tfa": text("Set to type=oath to require a second factor", optional=True),
    "server1": text("Primary directory server", optional=True),
    "server2": text("Directory server to use if server1 does not respond", optional=True),
    "port": integer(optional=True, minimum=1, maximum=65535),
    "mode": text(optional=True, choices=("ldap", "ldaps", "ldap+starttls")),
    "secure": flag("Equivalent to mode=ldaps", optional=True),
    "verify": flag("Check the server's TLS certificate; disable only for testing", optional=True),
    "capath": text("File with the trusted CA certificates", optional=True),
    "sslversion": text("Minimum TLS version", optional=True, choices=("tlsv1_2", "tlsv1_3")),
    "case-sensitive": _FLAG,
    **dict.fromkeys(("base_dn", "bind_dn", "domain", "user_attr", "filter", "user_classes", "group_dn"), _TEXT),
    **dict.fromkeys(("group_name_attr", "group_filter", "group_classes", "sync_attributes"), _TEXT),
    "sync-defaults-options": text("scope=both,enable-new=1,remove-vanished=entry;acl", optional=True),
    **dict.fromkeys(("issuer-url", "client-id", "username-claim", "scopes", "prompt", "acr-values"), _TEXT),
    "autocreate": flag("Create users on their first login", optional=True),
    "query-userinfo": _FLAG,
    "groups-claim": _TEXT,
    "groups-autocreate": _FLAG,
    "groups-overwrite": _FLAG,
}
_WRITE_PARAMETERS: dict[str, Schema] = {
    **_REALM,
    **_SETTINGS,
    "password": text("Password for bind_dn", optional=True, max_length=1024),
    "client-key": text("OpenID client secret", optional=True, max_length=1024),
    "check-connection": flag("Save only if a test connection to the directory or provider succeeds", default=False),
}

OPERATIONS = (
    Operation(
        method="GET",
        path="/access/domains",
        summary="List authentication realms",
        handler=list_realms,
        result=many(
            record(
                {
                    "realm": text(),
                    "type": text(),
                    "comment": text(optional=True),
                    "default": integer(optional=True),
                    "tfa": text(optional=True),
                }
            )
        ),
        is_public=True,
    ),
    Operation(
        method="POST",
        path="/access/domains",
        summary="Add a realm",
        handler=create_realm,
        rpc="RealmService/CreateRealm",
        parameters={**_WRITE_PARAMETERS, "type": text(choices=("ad", "ldap", "openid", "pam", "pve"))},
    ),
    Operation(
        method="GET",
        path="/access/domains/{realm}",
        summary="Get a realm's settings, excluding secrets",
        handler=show_realm,
        rpc="RealmService/GetRealm",
        parameters=_REALM,
        result=record({"type": text(), **_SETTINGS, "digest": text()}, is_open=True),
    ),
    Operation(
        method="PUT",
        path="/access/domains/{realm}",
        summary="Update a realm",
        handler=change_realm,
        rpc="RealmService/UpdateRealm",
        parameters={
            **_WRITE_PARAMETERS,
            "delete": words(optional=True),
            "digest": text(optional=True, pattern="[0-9a-fA-F]{1,64}"),
        },
    ),
    rpc_operation(
        "DELETE",
        "/access/domains/{realm}",
        "RealmService/DeleteRealm",
        "Remove a realm; its users are kept but disabled",
        parameters=_REALM,
    ),
    Operation(
        method="POST",
        path="/access/domains/{realm}/sync",
        summary="Sync users and groups from a directory",
        handler=sync_realm,
        rpc="RealmService/SyncRealm",
        parameters={
            **_REALM,
            "scope": text(optional=True, choices=("users", "groups", "both")),
            "enable-new": _FLAG,
            "remove-vanished": text(
                "What to remove when it is no longer in the directory: any of entry;acl;properties, or none",
                optional=True,
                max_length=100,
            ),
            "dry-run": flag("Report the changes without applying them", default=False),
        },
        result=TASK,
    ),
)
