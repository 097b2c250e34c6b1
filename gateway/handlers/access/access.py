"""`/access`: login and effective permissions."""

from gateway.agent import AUTHORIZATION_KEY
from gateway.call import Call
from gateway.credentials import Credential, CredentialKind
from gateway.envelope import CookieResult
from gateway.errors import ApiError, invalid_parameters
from gateway.operation import Operation
from gateway.schema import Value, flag, record, text
from kvorum.errors import PermissionDenied
from kvorum.v1 import access_pb2 as pb

_REALM = text(optional=True, max_length=64)
_OPENID_COOKIE = "KvorumOpenId"


async def log_in(call: Call) -> Value:
    """Log in with a password or a valid ticket.

    A user with a second factor first receives a challenge, then sends it back with `password=totp:CODE`.
    """
    if bool(call.text("path")) != bool(call.words("privs")):
        raise invalid_parameters({"privs" if call.text("path") else "path": "'path' and 'privs' must be used together"})
    request = pb.LoginRequest(
        user=call.text("username"),
        realm=call.text("realm"),
        password=call.text("password"),
        otp=call.text("otp"),
        challenge=call.text("tfa-challenge"),
    )
    login = await call.agent.ask(request)
    if call.text("path"):
        await _require_privileges(call, login)
    return _login(login)


async def _require_privileges(call: Call, login: pb.LoginResponse) -> None:
    """Fail the login unless the user has all of `privs` on `path`."""
    if login.second_factors:
        raise ApiError(401, "authentication failure\nsend the second factor as 'otp' to check privileges")
    call.agent.add(AUTHORIZATION_KEY, Credential(CredentialKind.ticket, login.ticket).metadata)
    try:
        for privilege in set(call.words("privs")):
            await call.require(call.text("path"), privilege)
    except PermissionDenied as error:
        raise ApiError(401, f"authentication failure\n{error.message}") from error


async def openid_url(call: Call) -> Value:
    """Return the provider's authorization URL and set a cookie that binds the login to this browser.

    The cookie is needed because the redirect URL, which contains the code, may leak.
    """
    request = pb.GetOpenIdUrlRequest(realm=call.text("realm"), redirect_url=call.text("redirect-url"))
    answer = await call.agent.ask(request)
    kept = f"{_OPENID_COOKIE}={answer.browser_key}; Max-Age=600; Path=/; Secure; HttpOnly; SameSite=Strict"
    return CookieResult(answer.url, kept)


async def log_in_by_openid(call: Call) -> Value:
    request = pb.LoginByOpenIdRequest(
        state=call.text("state"),
        code=call.text("code"),
        redirect_url=call.text("redirect-url"),
        browser_key=call.cookies.get(_OPENID_COOKIE, ""),
    )
    answer = await call.agent.ask(request)
    return _login(answer.login)


def _login(answer: pb.LoginResponse) -> Value:
    if answer.second_factors:
        return {
            "username": answer.user,
            "ticket": answer.ticket,
            "CSRFPreventionToken": answer.csrf_token,
            "NeedTFA": 1,
        }
    return {
        "username": answer.user,
        "ticket": answer.ticket,
        "CSRFPreventionToken": answer.csrf_token,
        "clustername": answer.cluster_name,
        "cap": {
            area: {privilege: int(goes_on) for privilege, goes_on in privileges.propagated.items()}
            for area, privileges in answer.capabilities.by_area.items()
        },
    }


async def return_null(_call: Call) -> Value:
    return None


async def list_permissions(call: Call) -> Value:
    request = pb.ListPermissionsRequest(user=call.text("userid"), path=call.text("path"))
    answer = await call.agent.ask(request)
    return {
        path: {privilege: int(goes_on) for privilege, goes_on in privileges.propagated.items()}
        for path, privileges in answer.permissions.items()
    }


_PRIVILEGES = record({}, "Maps each privilege to 1 if it propagates to child paths, otherwise 0", is_open=True)
_LOGIN = record(
    {
        "username": text(),
        "ticket": text("Value for the PVEAuthCookie cookie, valid for two hours"),
        "CSRFPreventionToken": text(
            "Value for the CSRFPreventionToken header, required on write requests that use a ticket"
        ),
        "NeedTFA": flag("1 if a second factor is required; the ticket is then only a challenge", optional=True),
        "clustername": text(optional=True),
        "cap": record({}, "The user's privileges, grouped by area", is_open=True, optional=True),
    }
)
_REDIRECT_URL = text("URL to return to after login; must be registered with the provider", max_length=255)

OPERATIONS = (
    Operation(
        method="POST",
        path="/access/openid/auth-url",
        summary="Start an OpenID login and return the provider's URL",
        handler=openid_url,
        parameters={"realm": text(max_length=32), "redirect-url": _REDIRECT_URL},
        result=text(),
        is_public=True,
    ),
    Operation(
        method="POST",
        path="/access/openid/login",
        summary="Complete an OpenID login with the provider's authorization code",
        handler=log_in_by_openid,
        parameters={"state": text(max_length=1024), "code": text(max_length=4096), "redirect-url": _REDIRECT_URL},
        result=_LOGIN,
        is_public=True,
    ),
    Operation(
        method="POST",
        path="/access/ticket",
        summary="Log in with a password, or renew a valid ticket",
        handler=log_in,
        parameters={
            "username": text("NAME@REALM, or NAME if `realm` is set", max_length=64),
            "password": text("Password, or a valid ticket to renew", max_length=4096),
            "realm": _REALM,
            "otp": text(optional=True),
            "path": text(optional=True),
            "privs": text("Fail unless the user has all of these privileges on `path`", optional=True),
            "new-format": flag(optional=True),
            "tfa-challenge": text(optional=True),
        },
        result=_LOGIN,
        is_public=True,
    ),
    Operation(
        method="GET",
        path="/access/ticket",
        summary="Return null (compatibility endpoint for login pages)",
        handler=return_null,
        is_public=True,
    ),
    Operation(
        method="GET",
        path="/access/permissions",
        summary="List the privileges of a user or API token by path",
        handler=list_permissions,
        rpc="AccessService/ListPermissions",
        parameters={"path": text(optional=True), "userid": text(optional=True)},
        result=record({}, is_open=True),
    ),
)
