"""`kvorum selftest` on hosts with KVM, AppArmor and a watchdog."""

import json

SELFTEST = "kvorum selftest --node n1 --node n2 --storage shared --backup-storage local --check-timeout 1200 -o json"


def test_a_healthy_cluster_passes(group):
    n1, n2, _ = group.hosts
    guests = {row["vmid"] for row in n1.api.cluster.resources.get(type="vm")}
    done = n1.attempt(SELFTEST, timeout_s=3000)
    print(done.stderr)
    report = json.loads(done.stdout)
    assert [check for check in report["checks"] if check["status"] != "passed"] == []
    assert (done.returncode, report["result"]) == (0, "passed")
    ran = {(check["name"], check["node"]) for check in report["checks"]}
    assert ran >= {(name, host.name) for name in ("kvm", "watchdog", "vm migration") for host in (n1, n2)}
    assert {row["vmid"] for row in n1.api.cluster.resources.get(type="vm")} == guests
    assert [host.run("find /var/lib/vz/dump -type f") for host in (n1, n2)] == ["", ""]
