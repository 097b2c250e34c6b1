"""Running REST operations without HTTP, for the command line."""

from collections.abc import Mapping

from gateway.agent import Agent, AgentChannel
from gateway.call import Call
from gateway.credentials import Credential, read_credential
from gateway.errors import ApiError, from_error
from gateway.operation import Operation
from gateway.parameters import RawParameter, check
from gateway.schema import Value
from kvorum.cli.session import Session
from kvorum.errors import KvorumError


def open_channel(session: Session) -> tuple[AgentChannel, Credential | None]:
    """Return a channel and credential for the session's agent endpoint. Raises InvalidInput."""
    endpoint = session.endpoint()
    authorization = dict(endpoint.metadata).get("authorization", "")
    channel = AgentChannel(endpoint.target, secure=endpoint.secure, options=endpoint.options)
    return channel, read_credential(authorization, {})


async def run_operation(operation: Operation, given: Mapping[str, RawParameter], agent: Agent) -> Value:
    """Validate the parameters, run the handler and return its result. Raises `ApiError`."""
    if operation.takes_file or operation.returns_file:
        raise ApiError(
            501, "this command cannot transfer files; use 'kvorum volume upload' or 'kvorum volume download'"
        )
    try:
        return await operation.handler(Call(check(given, operation.parameters, is_open=operation.is_open), agent))
    except KvorumError as error:
        raise from_error(error) from error
