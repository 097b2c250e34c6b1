"""Host facts read from files and the kernel."""

import os
import threading
from pathlib import Path

import pytest

from agent.host import facts, hardware
from agent.hypervisors.lxc import root_usage
from kvorum.errors import InvalidInput


def test_parse_resolv_conf() -> None:
    text = "# mine\nnameserver 192.0.2.1\nnameserver 2001:db8::1 # x\ndomain a\nsearch b c\noptions rotate\n\n"
    assert facts.parse_resolv_conf(text) == (["192.0.2.1", "2001:db8::1"], "b c")
    assert facts.parse_resolv_conf("") == ([], "")


def test_timezone_follows_localtime_symlink(tmp_path: Path) -> None:
    zone = tmp_path / "zoneinfo/Europe/Vienna"
    zone.parent.mkdir(parents=True)
    zone.touch()
    (tmp_path / "localtime").symlink_to(zone)
    named = tmp_path / "timezone"
    assert facts.timezone(tmp_path / "localtime", named) == "Europe/Vienna"
    assert facts.timezone(named, named) == "UTC"
    named.write_text("Asia/Tokyo\n")
    assert facts.timezone(named, named) == "Asia/Tokyo"


def test_interfaces_have_mtu_and_exclude_loopback() -> None:
    found = facts.interfaces()
    assert all(one.name != "lo" and one.mtu > 0 for one in found)


@pytest.mark.parametrize("zone", ["Europe/Vienna", "UTC", "Europe/Bratislava"])
def test_a_time_zone_reads_back_as_it_was_set(tmp_path: Path, zone: str) -> None:
    paths = tmp_path / "localtime", tmp_path / "timezone"
    for path in paths:
        path.write_text("old")
    facts.set_timezone(zone, *paths)
    assert facts.timezone(*paths) == zone and paths[1].read_text() == f"{zone}\n"
    assert paths[0].read_bytes().startswith(b"TZif")


@pytest.mark.parametrize("zone", ["", "Europe", "europe/vienna", "localtime", "zone.tab", "../zoneinfo/UTC", "UTC\0"])
def test_an_unknown_time_zone_changes_nothing(tmp_path: Path, zone: str) -> None:
    with pytest.raises(InvalidInput, match="unknown time zone"):
        facts.set_timezone(zone, tmp_path / "localtime", tmp_path / "timezone")
    assert not list(tmp_path.iterdir())


def test_cores_are_counted_over_all_sockets() -> None:
    text = "".join(
        f"processor\t: {n}\nmodel name\t: Xeon @ 2GHz: v4\nphysical id\t: {n % 2}\ncore id\t\t: {n // 4}\nflags\t\t: a vmx\n\n"
        for n in range(12)
    )
    cpu = hardware.parse_cpuinfo(text)
    assert (cpu.model, cpu.flags, cpu.sockets, cpu.cores, cpu.threads) == ("Xeon @ 2GHz: v4", ("a", "vmx"), 2, 6, 12)
    bare = hardware.parse_cpuinfo("processor : 0\n\nprocessor : 1\n")
    assert (bare.model, bare.sockets, bare.cores, bare.threads) == ("unknown", 1, 2, 2)
    assert hardware.parse_cpuinfo(hardware.CPUINFO.read_text()).threads == os.cpu_count()


def test_a_hung_root_file_system_is_probed_once_and_hides_no_other(monkeypatch: pytest.MonkeyPatch) -> None:
    statvfs, release, hung = os.statvfs, threading.Event(), []

    def hanging(path):
        if path == "/hung":
            hung.append(path)
            release.wait()
        return statvfs(path)

    monkeypatch.setattr(os, "statvfs", hanging)
    monkeypatch.setattr(root_usage, "INTERVAL_S", 0)
    monkeypatch.setattr(root_usage, "WAIT_S", 0.3)
    usage = root_usage.RootUsage()
    try:
        for _ in range(3):
            found = usage.measure({100: "/", 101: "/hung", 102: "/missing"})
            assert list(found) == [100] and 0 < found[100][1] <= found[100][0]
        assert len(hung) == 1
    finally:
        release.set()
