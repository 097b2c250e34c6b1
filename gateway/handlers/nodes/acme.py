"""`/cluster/acme` and node ACME routes: accounts and certificate orders. The agent implements the protocol."""

from operator import attrgetter

from gateway.call import Call
from gateway.errors import invalid_parameters
from gateway.handlers.shared_parameters import TASK
from gateway.operation import Operation
from gateway.rpc_operation import rpc_operation
from gateway.schema import Schema, Value, flag, many, record, text, words
from kvorum.acme import ACCOUNT_NAME, DIRECTORIES
from kvorum.errors import Unreachable
from kvorum.v1 import acme_pb2 as pb


async def show_account(call: Call) -> Value:
    answer = await call.agent.ask(pb.GetAcmeAccountRequest(name=call.text("name")))
    account: dict[str, Value] = {"contact": [f"mailto:{address}" for address in answer.contact]}
    row: dict[str, Value] = {"directory": answer.directory, "location": answer.location, "account": account}
    return row | ({"tos": answer.tos_url} if answer.tos_url else {})


async def directories(_call: Call) -> Value:
    return [{"name": name, "url": url} for name, url in DIRECTORIES.items()]


async def terms(call: Call) -> Value:
    return (await _directory(call)).tos_url or None


async def meta(call: Call) -> Value:
    found = await _directory(call)
    fields = {"termsOfService": found.tos_url, "website": found.website}
    row: dict[str, Value] = {key: value for key, value in fields.items() if value}
    return row | {
        "externalAccountRequired": int(found.external_account_required),
        "caaIdentities": list(found.caa_identities),
    }


async def _directory(call: Call) -> pb.GetAcmeDirectoryResponse:
    request = pb.GetAcmeDirectoryRequest(directory=call.text("directory"))
    try:
        answer = await call.agent.ask(request)
    except Unreachable as error:
        if error.details.get("field") != "directory":
            raise
        # Status 595 is reserved for unreachable cluster nodes.
        raise invalid_parameters({"directory": error.message}) from error
    return answer


_UPID = attrgetter("upid")
_ACCOUNT = "/cluster/acme/account/{name}"
_NAME: dict[str, Schema] = {"name": text("ACME account name", pattern=ACCOUNT_NAME)}
_DIRECTORY = text("ACME directory URL (default: Let's Encrypt)", optional=True, max_length=1024)
_FORCE = flag("Proceed even if the node already has a usable certificate", optional=True)
_CERTIFICATE = "/nodes/{node}/certificates/acme/certificate"
_CONTACT = words("Email addresses for notices from the CA")

OPERATIONS = (
    rpc_operation(
        "GET", "/cluster/acme/account", "AcmeService/ListAcmeAccounts", "List ACME accounts",
        result=many(record({"name": text()})), respond=lambda response: [{"name": name} for name in response.names],
    ),
    rpc_operation(
        "POST", "/cluster/acme/account", "AcmeService/CreateAcmeAccount", "Register an ACME account",
        parameters={
            "name": _NAME["name"].as_optional(), "contact": _CONTACT, "directory": _DIRECTORY,
            "tos_url": text("URL of the terms of service you accept", optional=True, max_length=1024),
            "eab-kid": text("External account binding: key ID", optional=True, max_length=1024),
            "eab-hmac-key": text("External account binding: HMAC key", optional=True, max_length=1024),
        },
        fields={"eab-kid": "binding_id", "eab-hmac-key": "binding_secret"}, result=TASK, respond=_UPID,
    ),
    Operation(
        method="GET", path=_ACCOUNT, summary="Get an ACME account", handler=show_account, rpc="AcmeService/GetAcmeAccount",
        parameters=_NAME,
        result=record({"directory": text(), "location": text(), "tos": text(optional=True),
                       "account": record({"contact": many(text())})}),
    ),
    rpc_operation(
        "PUT", _ACCOUNT, "AcmeService/UpdateAcmeAccount", "Update an ACME account's contact addresses",
        parameters={**_NAME, "contact": _CONTACT}, result=TASK, respond=_UPID,
    ),
    rpc_operation(
        "DELETE", _ACCOUNT, "AcmeService/DeleteAcmeAccount", "Delete an ACME account",
        parameters=_NAME, result=TASK, respond=_UPID,
    ),
    Operation(
        method="GET", path="/cluster/acme/directories", summary="List the built-in ACME directories", handler=directories,
        result=many(record({"name": text(), "url": text()})), is_local=True,
    ),
    Operation(
        method="GET", path="/cluster/acme/tos", summary="Get the URL of an ACME server's terms of service", handler=terms,
        rpc="AcmeService/GetAcmeDirectory", parameters={"directory": _DIRECTORY}, result=text(optional=True),
    ),
    Operation(
        method="GET", path="/cluster/acme/meta", summary="Get an ACME server's metadata", handler=meta,
        rpc="AcmeService/GetAcmeDirectory", parameters={"directory": _DIRECTORY},
        result=record({"termsOfService": text(optional=True), "website": text(optional=True),
                       "externalAccountRequired": flag(), "caaIdentities": many(text())}),
    ),
    rpc_operation(
        "POST", _CERTIFICATE, "AcmeService/OrderCertificate", "Order an ACME certificate for a node",
        parameters={"force": _FORCE}, result=TASK, respond=_UPID,
    ),
    rpc_operation(
        "PUT", _CERTIFICATE, "AcmeService/RenewCertificate", "Renew a node's ACME certificate",
        parameters={"force": _FORCE}, result=TASK, respond=_UPID,
    ),
    rpc_operation(
        "DELETE", _CERTIFICATE, "AcmeService/RevokeCertificate", "Revoke a node's ACME certificate",
        result=TASK, respond=_UPID,
    ),
)  # fmt: skip
