"""`/access/tfa`: second factors (TOTP, WebAuthn and recovery codes) in Proxmox VE's API format."""

from gateway.call import Call
from gateway.errors import ApiError, invalid_parameters
from gateway.operation import Operation
from gateway.schema import NULL, Schema, Value, flag, integer, many, record, text, value_of
from kvorum.v1 import access_pb2 as pb

_KINDS = ("totp", "u2f", "webauthn", "recovery", "yubico")


async def list_all(call: Call) -> Value:
    answer = await call.agent.ask(pb.ListAllSecondFactorsRequest())
    return [{"userid": user.user, "entries": [value_of(_ROW, one) for one in user.factors]} for user in answer.users]


async def list_factors(call: Call) -> Value:
    return [value_of(_ROW, one) for one in await _factors(call)]


async def show_factor(call: Call) -> Value:
    for one in await _factors(call):
        if one.id == call.text("id"):
            return value_of(_ROW, one)
    raise ApiError(404, f"no such second factor '{call.text('id')}' of {call.text('userid')}: it does not exist")


def _own_password(call: Call) -> str:
    return call.text("password") or call.text("confirmation-password")


async def add_factor(call: Call) -> Value:
    """Add a second factor. WebAuthn takes two requests: one gets the challenge, the other submits the credential."""
    user, password, kind = call.text("userid"), _own_password(call), call.text("type")
    if kind == "totp":
        if not call.has("totp") or not call.has("value"):
            raise invalid_parameters({"totp": "specify the otpauth:// URI as 'totp' and a current code as 'value'"})
        totp = pb.AddTotpRequest(
            user=user,
            password=password,
            uri=call.text("totp"),
            code=call.text("value"),
            description=call.text("description"),
        )
        return {"id": (await call.agent.ask(totp)).id}
    if kind == "recovery":
        codes = (await call.agent.ask(pb.AddRecoveryCodesRequest(user=user, password=password))).codes
        return {"id": "recovery", "recovery": list(codes)}
    if kind != "webauthn":
        raise ApiError(501, f"second factors of type '{kind}' are not implemented here")
    if not call.has("value"):
        asked = await call.agent.ask(pb.BeginWebAuthnRequest(user=user, password=password))
        return {"id": "", "challenge": asked.options}
    request = pb.AddWebAuthnRequest(
        user=user, password=password, credential=call.text("value"), description=call.text("description")
    )
    return {"id": (await call.agent.ask(request)).id}


async def change_factor(call: Call) -> Value:
    request = pb.UpdateSecondFactorRequest(user=call.text("userid"), password=_own_password(call), id=call.text("id"))
    if call.has("description"):
        request.description = call.text("description")
    if call.has("enable"):
        request.enabled = call.flag("enable")
    await call.agent.ask(request)
    return None


async def remove_factor(call: Call) -> Value:
    request = pb.RemoveSecondFactorRequest(user=call.text("userid"), password=_own_password(call), id=call.text("id"))
    await call.agent.ask(request)
    return None


async def kinds_of_user(call: Call) -> Value:
    """Return the user's second factor types. Without `multiple`, return the single value that older clients expect."""
    kinds = sorted({one.kind for one in await _factors(call) if one.usable})
    if call.flag("multiple"):
        return {"types": kinds}
    return {"user": "oath"} if "totp" in kinds else {}


async def _factors(call: Call) -> list[pb.SecondFactor]:
    return list((await call.agent.ask(pb.ListSecondFactorsRequest(user=call.text("userid")))).factors)


_USER: dict[str, Schema] = {"userid": text("NAME@REALM", max_length=64)}
_FACTOR_PATH: dict[str, Schema] = {**_USER, "id": text(max_length=80)}
_PASSWORD: dict[str, Schema] = {
    "password": text(
        "The caller's own password, unless they logged in within ten minutes", optional=True, max_length=256
    ),
    "confirmation-password": text("Another name for `password`", optional=True, max_length=256),
}
_DESCRIPTION = text(optional=True, max_length=255)
_ROW = record(
    {
        "id": text(),
        "type": text(choices=_KINDS).source("kind"),
        "description": text(),
        "created": integer(),
        "enable": flag().source("usable"),
    }
)
_PATH = "/access/tfa/{userid}"

OPERATIONS = (
    Operation(
        method="GET",
        path="/access/tfa",
        summary="List the second factors of all visible users",
        handler=list_all,
        rpc="AccessService/ListAllSecondFactors",
        result=many(record({"userid": text(), "entries": many(_ROW)})),
    ),
    Operation(
        method="GET", path=_PATH, summary="List a user's second factors", handler=list_factors,
        rpc="AccessService/ListSecondFactors",
        parameters=_USER, result=many(_ROW),
    ),
    Operation(
        method="POST", path=_PATH, summary="Add a second factor", handler=add_factor, rpc="AccessService/AddRecoveryCodes",
        parameters={
            **_USER,
            "type": text(choices=_KINDS),
            "description": _DESCRIPTION,
            "totp": text("otpauth://totp/NAME?secret=BASE32", optional=True, max_length=2048),
            "value": text("Current TOTP code, or the browser's WebAuthn response", optional=True, max_length=16384),
            "challenge": text("Ignored: `value` already contains the WebAuthn challenge", optional=True, max_length=4096),
            **_PASSWORD,
        },
        result=record(
            {
                "id": text(),
                "challenge": text("JSON for navigator.credentials.create", optional=True),
                "recovery": many(text(), "Recovery codes, shown only once", optional=True),
            }
        ),
    ),
    Operation(
        method="GET", path=f"{_PATH}/{{id}}", summary="Get a second factor", handler=show_factor,
        rpc="AccessService/ListSecondFactors",
        parameters=_FACTOR_PATH, result=_ROW,
    ),
    Operation(
        method="PUT", path=f"{_PATH}/{{id}}", summary="Update a second factor's description or enabled state",
        handler=change_factor, rpc="AccessService/UpdateSecondFactor", result=NULL,
        parameters={**_FACTOR_PATH, "description": _DESCRIPTION, "enable": flag(optional=True), **_PASSWORD},
    ),
    Operation(
        method="DELETE", path=f"{_PATH}/{{id}}", summary="Remove a second factor", handler=remove_factor,
        rpc="AccessService/RemoveSecondFactor", parameters={**_FACTOR_PATH, **_PASSWORD}, result=NULL,
    ),
    Operation(
        method="GET", path="/access/users/{userid}/tfa", summary="List a user's second factor types",
        handler=kinds_of_user, rpc="AccessService/ListSecondFactors", parameters={**_USER, "multiple": flag(default=False)},
        result=record({"types": many(text(), optional=True), "user": text(optional=True)}),
    ),
)  # fmt: skip
