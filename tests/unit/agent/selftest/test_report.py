"""How self-test checks are recorded."""

import asyncio

import pytest

from agent.selftest.report import Recorder, load_report, public_text, result_of
from agent.tasks.inline import InlineHandle
from kvorum.errors import Refused
from kvorum.v1.selftest_pb2 import SelftestCheck, SelftestReport


@pytest.mark.parametrize(
    "text",
    [
        "cannot open rest:https://backup:hunter2@nas/repo",
        "mount -o user=me,password=hunter2,vers=3 failed",
        "rbd:pool/disk:id=admin:key=hunter2",
    ],
)
def test_credentials_in_a_tools_message_are_masked(text):
    assert "hunter2" not in public_text(text) and "***" in public_text(text)


@pytest.mark.parametrize(
    ("statuses", "result"),
    [
        (["passed"], "passed"),
        (["passed", "skipped"], "incomplete"),
        (["passed", "warning"], "incomplete"),
        ([], "incomplete"),
        (["skipped", "failed"], "failed"),
    ],
)
def test_only_a_complete_run_passes(statuses, result):
    assert result_of(SelftestReport(checks=[SelftestCheck(status=status) for status in statuses])) == result


async def test_errors_and_timeouts_are_saved_as_failures(tmp_path):
    recorder = Recorder(InlineHandle(), tmp_path / "report.json", timeout_s=0.01)
    async with recorder.check("one", hint="a hint") as check:
        check.message = "to n2"
        raise Refused("no", remedy="a fix")
    async with recorder.check("two"):
        await asyncio.Event().wait()
    assert [(one.status, one.message) for one in load_report(tmp_path / "report.json").checks] == [
        ("failed", "to n2: no; a hint; a fix"),
        ("failed", "not finished after 0.01 s"),
    ]
