"""Each host fault changes exactly one check, which names a fix."""

from dataclasses import replace
from datetime import UTC, datetime, timedelta

import pytest

from agent.doctor.checks import GB, TB, evaluate
from agent.doctor.facts import PORTS, Facts
from agent.membership.view import MembershipView
from kvorum.node import Identity

NOW, DAY = datetime(2030, 1, 1, tzinfo=UTC), timedelta(days=1)
HEALTHY = Facts(
    now=NOW,
    identity=Identity(uid="u", name="n1", address="192.0.2.1", cluster_name="c"),
    cpu_flags=frozenset({"svm"}),
    kvm_works=True,
    iommu_groups=4,
    memory_bytes=4 * GB,
    free_disk_bytes=9 * GB,
    bridges=["vmbr0"],
    is_clock_synchronized=True,
    listening_ports=frozenset(PORTS),
    watchdog="softdog /dev/watchdog, not armed",
    view=MembershipView(is_active=True, is_quorate=True),
)


@pytest.mark.parametrize(
    ("change", "name", "status"),
    [
        ({"cpu_flags": frozenset()}, "virtualization", "warning"),
        ({"kvm_works": False}, "kvm", "warning"),
        ({"kvm_works": None}, "kvm", "warning"),
        ({"iommu_groups": 0}, "iommu", "warning"),
        ({"missing_controllers": ["memory"]}, "cgroups", "warning"),
        ({"memory_bytes": GB // 2}, "memory", "failure"),
        ({"pooled_bytes": 3 * TB}, "memory", "warning"),
        ({"free_disk_bytes": 0}, "disk", "failure"),
        ({"firewall_conflicts": ["the forward chain drops"]}, "firewall", "warning"),
        ({"bridges": ["lxcbr0"]}, "bridge", "warning"),
        ({"is_clock_synchronized": False}, "time", "warning"),
        ({"services": {"libvirtd": False}}, "services", "failure"),
        ({"listening_ports": frozenset()}, "ports", "failure"),
        ({"peer_versions": {"n2": ""}}, "ports", "failure"),
        ({"peer_versions": {"n2": "0.0.1"}}, "versions", "warning"),
        ({"versions": {"QEMU": "6.2.0"}}, "hypervisors", "warning"),
        ({"watchdog": ""}, "watchdog", "warning"),
        ({"watchdog": "softdog, NOT ARMED"}, "watchdog", "failure"),
        ({"watchdog": "softdog, NOT ARMED: it is in use by another program"}, "watchdog", "warning"),
        ({"exposed_paths": ["/run/libvirt/libvirt-sock"]}, "permissions", "failure"),
        ({"view": None}, "quorum", "failure"),
        ({"view": MembershipView(is_active=True)}, "quorum", "failure"),
        ({"identity": None, "listening_ports": frozenset()}, "quorum", "warning"),
        ({"certificates": {"HTTPS": (NOW - DAY, NOW + DAY)}}, "https-certificate", "warning"),
        ({"certificates": {"node": (NOW + DAY, NOW + 99 * DAY)}}, "node-certificate", "failure"),
    ],
)
def test_a_fault_is_reported_with_a_fix(change, name, status):
    (check,) = (check for check in evaluate(replace(HEALTHY, **change)) if check.status != "ok")
    assert (check.name, check.status) == (name, status)
    assert check.fix


def test_a_watchdog_choice_that_matches_nothing_is_not_answered_with_softdog():
    facts = replace(HEALTHY, watchdog="none: no device matches KVORUM_WATCHDOG_DEVICE=ipmi_watchdog")
    (check,) = (check for check in evaluate(facts) if check.status != "ok")
    assert "/etc/default/kvorum" in check.fix and "modprobe softdog" not in check.fix


def test_a_fresh_host_with_1_gib_has_no_failure():
    fresh = {"identity": None, "listening_ports": frozenset({8006}), "memory_bytes": 953_872 * 1024}
    for is_gateway_running, failures in ((True, []), (False, ["ports"])):
        checks = evaluate(replace(HEALTHY, **fresh, is_gateway_running=is_gateway_running))
        assert [check.name for check in checks if check.status == "failure"] == failures
