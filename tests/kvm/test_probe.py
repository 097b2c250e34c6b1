"""The KVM probe on a host where KVM works."""

from pathlib import Path


def test_a_probe_that_times_out_is_unknown_until_it_is_repeated(group):
    program = (Path(__file__).parent / "probe-check.py").read_text()
    assert group.hosts[0].run("/usr/lib/kvorum/bin/python -I -", program).split() == ["busy", "unknown", "kvm"]
