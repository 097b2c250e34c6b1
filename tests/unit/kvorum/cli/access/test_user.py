"""Users changing their own credentials."""

from types import SimpleNamespace

from click.testing import CliRunner

from kvorum.cli.access.user import user
from kvorum.errors import InvalidInput


def test_second_factor_change_prompts_for_password() -> None:
    given: list[str] = []

    def remove(_user: str, _factor: str, *, password: str) -> None:
        given.append(password)
        if not password:
            raise InvalidInput("your own password is needed for this", field="password")

    session = SimpleNamespace(client=SimpleNamespace(access=SimpleNamespace(remove_second_factor=remove)))
    done = CliRunner().invoke(user, ["remove-factor", "alice@pve", "all"], obj=session, input="correct horse\n")
    assert (done.exit_code, given) == (0, ["", "correct horse"])
    assert "correct horse" not in done.output
