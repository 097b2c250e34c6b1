"""`kvorum selftest` from the package, under systemd and AppArmor."""

import json

from host.machine import wait_for


def test_the_selftest_passes_and_leaves_nothing(host):
    upid = host.node.selftest.post(storages="local", **{"backup-storages": "local", "check-timeout": 900})
    wait_for(lambda: host.node.tasks(upid).status.get()["status"] == "stopped", "the self-test", timeout_s=1500)
    report = json.loads(host.attempt("kvorum selftest --last -o json").stdout)
    passed = {check["name"] for check in report["checks"] if check["status"] == "passed"}
    steps = {f"{kind} {step}" for kind in ("vm", "ct") for step in ("start", "backup", "restore", "snapshot")}
    assert passed >= {"watchdog", *steps} and report["result"] == "incomplete", report
    assert not host.run("find /var/lib/vz /etc/kvorum/nodes -name '*selftest*' -o -name '*998??????*'").strip()
