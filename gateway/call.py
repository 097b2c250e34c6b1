"""The request context passed to handlers: validated parameters and an agent client that acts as the caller."""

from collections.abc import AsyncIterator, Callable, Mapping
from dataclasses import dataclass, field

from gateway.agent import Agent
from gateway.errors import ApiError
from gateway.parameters import split_words
from gateway.schema import Value
from kvorum.v1 import access_pb2


@dataclass(frozen=True, slots=True)
class Call:
    """A validated API request.

    Getters return an empty value for omitted optional parameters; use `has` to test for presence.
    """

    parameters: Mapping[str, Value]
    agent: Agent
    # For `takes_file` operations: the uploaded chunks, and an upper bound on their total size in bytes.
    file: AsyncIterator[bytes] | None = None
    file_size: int = 0
    # Returns True once the client has disconnected.
    is_gone: Callable[[], bool] = lambda: False
    cookies: Mapping[str, str] = field(default_factory=dict)
    user_agent: str = ""

    @property
    def omits_defaults(self) -> bool:
        """True if an object's unset fields must be absent, as in Proxmox VE. Released versions promise them to others.

        The bpg Terraform provider fails on them, and sends only Go's default User-Agent.
        """
        return self.user_agent.startswith("Go-http-client/")

    def has(self, name: str) -> bool:
        return name in self.parameters

    def text(self, name: str) -> str:
        value = self.parameters.get(name, "")
        assert isinstance(value, str), name
        return value

    def words(self, name: str) -> list[str]:
        """Return the items of a delimited string parameter."""
        return split_words(self.text(name))

    def texts(self, name: str) -> list[str]:
        value = self.parameters.get(name, [])
        assert isinstance(value, list), name
        return [str(one) for one in value]

    def integer(self, name: str) -> int:
        value = self.parameters.get(name, 0)
        assert isinstance(value, int), name
        return int(value)

    def number(self, name: str) -> float:
        value = self.parameters.get(name, 0.0)
        assert isinstance(value, int | float), name
        return float(value)

    def refuse(self, *names: str) -> None:
        """Raise `ApiError` (501) if any of these unimplemented parameters has a value, so that none is silently ignored."""
        given = [name for name in names if self.parameters.get(name, "") != ""]
        if given:
            raise ApiError(501, f"parameter '{given[0]}' is not implemented here")

    async def require(self, path: str, *privileges: str) -> None:
        """Raise PermissionDenied unless the caller has one of `privileges` on `path`.

        Use this with permission-filtered lists, where a missing item may be hidden rather than nonexistent.
        """
        request = access_pb2.VerifyRequest(path=path, privileges=privileges, skip_capabilities=True)
        await self.agent.ask(request)

    def flag(self, name: str) -> bool:
        return bool(self.parameters.get(name, False))
