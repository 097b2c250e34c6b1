"""An abort releases a job that hangs at the switch-over, and leaves others alone."""

import json
from types import SimpleNamespace

import libvirt
import pytest

from agent.migration import aborted_job, libvirt_job

ACTIVE = libvirt.VIR_DOMAIN_JOB_UNBOUNDED
RUNNING = libvirt.VIR_DOMAIN_RUNNING


@pytest.mark.parametrize(
    ("later_job", "state", "status", "expected"),
    [
        (ACTIVE, RUNNING, "cancelled", ["stop", "cont"]),
        (ACTIVE, RUNNING, "failed", ["stop", "cont"]),
        (ACTIVE, libvirt.VIR_DOMAIN_PAUSED, "cancelling", ["migrate-continue"]),
        (libvirt.VIR_DOMAIN_JOB_FAILED, libvirt.VIR_DOMAIN_PAUSED, "cancelling", ["migrate-continue"]),
        (ACTIVE, libvirt.VIR_DOMAIN_PAUSED, "pre-switchover", []),
        (ACTIVE, RUNNING, "cancelling", []),
        (ACTIVE, RUNNING, "completed", []),
        (ACTIVE, libvirt.VIR_DOMAIN_PAUSED, "cancelled", []),
        (libvirt.VIR_DOMAIN_JOB_CANCELLED, RUNNING, "cancelled", []),
    ],
)
async def test_only_a_stuck_job_is_released(monkeypatch, later_job, state, status, expected):
    commands = []
    jobs = iter([ACTIVE, ACTIVE])
    domain = SimpleNamespace(
        name=lambda: "kvorum-100",
        abortJob=lambda: None,
        state=lambda: [state],
        jobStats=lambda: {"operation": libvirt.VIR_DOMAIN_JOB_OPERATION_MIGRATION_OUT, "type": next(jobs, later_job)},
    )

    def monitor(_domain, request, _flags):
        commands.append(json.loads(request)["execute"])
        return json.dumps({"return": {"status": status}})

    async def call(work, **_):
        return work(SimpleNamespace(lookupByName=lambda _: domain))

    monkeypatch.setattr("libvirt_qemu.qemuMonitorCommand", monitor)
    monkeypatch.setattr(aborted_job, "_POLL_S", 0)
    assert await libvirt_job.abort(SimpleNamespace(call=call), 100)
    assert [one for one in commands if one != "query-migrate"] == expected
