"""`/cluster/acme` and node ACME routes: accounts and certificate orders. The agent implements the protocol."""

from gateway.call import Call
from gateway.errors import invalid_parameters
from gateway.handlers.nodes.certificates import node
from gateway.handlers.shared_parameters import NODE_PATH, TASK
from gateway.operation import HandlingNode, Operation
from gateway.schema import Schema, Value, flag, many, record, text, words
from kvorum.acme import ACCOUNT_NAME, DIRECTORIES
from kvorum.errors import Unreachable
from kvorum.v1 import acme_pb2 as pb


async def accounts(call: Call) -> Value:
    answer = await call.agent.ask(pb.ListAcmeAccountsRequest())
    return [{"name": name} for name in answer.names]


async def show_account(call: Call) -> Value:
    answer = await call.agent.ask(pb.GetAcmeAccountRequest(name=call.text("name")))
    account: dict[str, Value] = {"contact": [f"mailto:{address}" for address in answer.contact]}
    row: dict[str, Value] = {"directory": answer.directory, "location": answer.location, "account": account}
    return row | ({"tos": answer.tos_url} if answer.tos_url else {})


async def register(call: Call) -> Value:
    request = pb.CreateAcmeAccountRequest(
        name=call.text("name"),
        directory=call.text("directory"),
        contact=call.words("contact"),
        tos_url=call.text("tos_url"),
        binding_id=call.text("eab-kid"),
        binding_secret=call.text("eab-hmac-key"),
    )
    return (await call.agent.ask(request)).upid


async def change_account(call: Call) -> Value:
    request = pb.UpdateAcmeAccountRequest(name=call.text("name"), contact=call.words("contact"))
    return (await call.agent.ask(request)).upid


async def remove_account(call: Call) -> Value:
    return (await call.agent.ask(pb.DeleteAcmeAccountRequest(name=call.text("name")))).upid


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


async def order(call: Call) -> Value:
    request = pb.OrderCertificateRequest(node=node(call), force=call.flag("force"))
    return (await call.agent.ask(request)).upid


async def renew(call: Call) -> Value:
    request = pb.RenewCertificateRequest(node=node(call), force=call.flag("force"))
    return (await call.agent.ask(request)).upid


async def revoke(call: Call) -> Value:
    return (await call.agent.ask(pb.RevokeCertificateRequest(node=node(call)))).upid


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


_ACCOUNT = "/cluster/acme/account/{name}"
_NAME: dict[str, Schema] = {"name": text("ACME account name", pattern=ACCOUNT_NAME)}
_DIRECTORY = text("ACME directory URL (default: Let's Encrypt)", optional=True, max_length=1024)
_FORCE = flag("Proceed even if the node already has a usable certificate", optional=True)
_CERTIFICATE = "/nodes/{node}/certificates/acme/certificate"
_CONTACT = words("Email addresses for notices from the CA")

OPERATIONS = (
    Operation(
        method="GET", path="/cluster/acme/account", summary="List ACME accounts", handler=accounts,
        rpc="AcmeService/ListAcmeAccounts",
        result=many(record({"name": text()})),
    ),
    Operation(
        method="POST", path="/cluster/acme/account", summary="Register an ACME account", handler=register,
        rpc="AcmeService/CreateAcmeAccount", result=TASK,
        parameters={
            "name": _NAME["name"].as_optional(), "contact": _CONTACT, "directory": _DIRECTORY,
            "tos_url": text("URL of the terms of service you accept", optional=True, max_length=1024),
            "eab-kid": text("External account binding: key ID", optional=True, max_length=1024),
            "eab-hmac-key": text("External account binding: HMAC key", optional=True, max_length=1024),
        },
    ),
    Operation(
        method="GET", path=_ACCOUNT, summary="Get an ACME account", handler=show_account, rpc="AcmeService/GetAcmeAccount",
        parameters=_NAME,
        result=record({"directory": text(), "location": text(), "tos": text(optional=True),
                       "account": record({"contact": many(text())})}),
    ),
    Operation(
        method="PUT", path=_ACCOUNT, summary="Update an ACME account's contact addresses", handler=change_account,
        rpc="AcmeService/UpdateAcmeAccount", parameters={**_NAME, "contact": _CONTACT}, result=TASK,
    ),
    Operation(
        method="DELETE", path=_ACCOUNT, summary="Delete an ACME account", handler=remove_account,
        rpc="AcmeService/DeleteAcmeAccount",
        parameters=_NAME, result=TASK,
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
    Operation(
        method="POST", path=_CERTIFICATE, summary="Order an ACME certificate for a node", handler=order,
        rpc="AcmeService/OrderCertificate",
        parameters={**NODE_PATH, "force": _FORCE}, place=HandlingNode.named, result=TASK,
    ),
    Operation(
        method="PUT", path=_CERTIFICATE, summary="Renew a node's ACME certificate", handler=renew,
        rpc="AcmeService/RenewCertificate",
        parameters={**NODE_PATH, "force": _FORCE}, place=HandlingNode.named, result=TASK,
    ),
    Operation(
        method="DELETE", path=_CERTIFICATE, summary="Revoke a node's ACME certificate", handler=revoke,
        rpc="AcmeService/RevokeCertificate", parameters=NODE_PATH, place=HandlingNode.named, result=TASK,
    ),
)  # fmt: skip
