"""`kvorum apply`, `diff` and `get` against a fake cluster."""

import json
from types import SimpleNamespace
from typing import Any

import pytest
from click.testing import CliRunner, Result

from kvorum.cli.configuration.apply import apply
from kvorum.cli.configuration.diff import DIFFERS, diff
from kvorum.cli.configuration.get import get
from kvorum.errors import KvorumError, Refused
from kvorum.v1 import access_pb2, config_pb2, guest_pb2

FILES = """\
{kind: vm, name: 100, config: {memory: 1024, cipassword: hunter2}}
---
{kind: group, name: ops, comment: on call}
"""


class Cluster:
    """`asked` records each request and its dry-run flag."""

    def __init__(self) -> None:
        self.asked: list[tuple[str, bool]] = []
        self.refusal: KvorumError | None = None
        self.versions: list[int] = []
        config = {"memory": "512", "cipassword": "**********"}
        self.guest = guest_pb2.Guest(vmid=100, kind=guest_pb2.GUEST_KIND_VM, node="nodes/n1", version=7, config=config)
        self.guests = SimpleNamespace(
            list=lambda: guest_pb2.ListGuestsResponse(guests=[self.guest]), update=self.update
        )
        self.config = SimpleNamespace(apply=self.apply)
        self.options = SimpleNamespace(get=lambda: SimpleNamespace(settings={}))
        self.access = SimpleNamespace(groups=lambda: [access_pb2.Group(group="ops", comment="old")])

    def update(
        self, vmid: int, settings: dict[str, str], *, validate_only: bool, expected_version: int, **_: Any
    ) -> None:
        assert (vmid, settings) == (100, {"memory": "1024"})
        self.asked.append(("guest", validate_only))
        self.versions.append(expected_version)

    def apply(self, changes: Any, *, dry_run: bool, reason: str) -> config_pb2.ApplyConfigResponse:
        self.asked.append((changes[0].WhichOneof("change"), dry_run))
        if self.refusal is not None:
            raise self.refusal
        return config_pb2.ApplyConfigResponse()


def run(cluster: Cluster, command: Any, *words: str) -> Result:
    return CliRunner().invoke(command, list(words), obj=SimpleNamespace(client=cluster), input=FILES)


def test_everything_is_checked_before_anything_is_changed() -> None:
    cluster = Cluster()
    done = run(cluster, apply, "-f", "-")
    assert (done.exit_code, done.output.splitlines()[-1]) == (0, "2 changed"), done.output
    assert cluster.asked == [("guest", True), ("update_group", True), ("guest", False), ("update_group", False)]
    assert cluster.versions == [7, 7], "the version that the diff was based on"

    refused = Cluster()
    refused.refusal = Refused("no", details={"change": "0"})
    error = run(refused, apply, "-f", "-").exception
    assert isinstance(error, Refused) and error.message == "standard input:3: group ops: no"
    assert all(is_question for _, is_question in refused.asked)


def test_diff_reports_changes_without_applying() -> None:
    cluster = Cluster()
    done = run(cluster, diff, "-f", "-", "--exit-code", "-o", "json")
    assert (done.exit_code, cluster.asked) == (DIFFERS, [])
    assert [row["after"] for row in json.loads(done.output)] == [{"comment": "on call"}, {"config": {"memory": "1024"}}]


@pytest.mark.parametrize("form", ["json", "yaml", "table"])
def test_get_omits_secrets(form: str) -> None:
    done = run(Cluster(), get, "vm", "-o", form)
    assert done.exit_code == 0 and "memory" in done.output and "cipassword" not in done.output
