"""I/O counters from libvirt and the kernel, from the guest's point of view."""

from pathlib import Path

from agent.hypervisors import counters
from agent.hypervisors.counters import UsageCounters
from agent.hypervisors.lxc import cgroups
from agent.hypervisors.lxc.cgroups import CgroupLayout

# As virConnectGetAllDomainStats gives it for a VM with two disks, an empty drive and one interface.
STATS = {
    "net.count": 1,
    "net.0.name": "vnet3",
    "net.0.rx.bytes": 1500,
    "net.0.rx.pkts": 12,
    "net.0.tx.bytes": 700,
    "block.count": 3,
    "block.0.name": "sda",
    "block.0.rd.bytes": 4096,
    "block.0.wr.bytes": 512,
    "block.1.name": "sdb",
    "block.1.rd.bytes": 4,
    "block.1.wr.bytes": 8,
    "block.2.name": "hdc",
}


def test_a_domains_statistics_are_summed_over_its_devices() -> None:
    assert counters.from_domain_stats(STATS) == UsageCounters(1500, 700, 4100, 520)
    assert counters.from_domain_stats({"net.count": 0}) == UsageCounters(0, 0, None, None)
    assert counters.from_domain_stats({}) == counters.UNKNOWN


def test_only_a_recent_balloon_report_counts() -> None:
    stats = {"balloon.available": 500, "balloon.unused": 400, "balloon.last-update": 1000}
    assert counters.from_domain_stats(stats, now_s=1005).memory_bytes == 100 << 10
    assert counters.from_domain_stats(stats, now_s=2000).memory_bytes is None
    assert counters.from_domain_stats(stats | {"balloon.unused": 900}, now_s=1005).memory_bytes == 0


def test_cgroups_of_both_versions_are_read(tmp_path: Path) -> None:
    v2 = "8:0 rbytes=100 wbytes=20 rios=1 wios=1 dbytes=7 dios=0\n253:1 rbytes=1 wbytes=2 rios=1 wios=1\n"
    v1 = "8:0 Read 100\n8:0 Write 20\n8:0 Sync 9\n8:0 Total 120\n8:16 Read 1\n8:16 Write 2\nTotal 123\n"
    assert counters.parse_io_stat(v2) == counters.parse_blkio(v1) == (101, 22)
    assert counters.parse_io_stat("") == (0, 0)
    (tmp_path / "c").mkdir()
    assert cgroups.io_bytes(CgroupLayout({}, tmp_path), "c") is None
    (tmp_path / "c/io.stat").write_text(v2)
    assert cgroups.io_bytes(CgroupLayout({}, tmp_path), "c") == (101, 22)
    (tmp_path / "c/blkio.throttle.io_service_bytes").write_text(v1)
    assert cgroups.io_bytes(CgroupLayout({"blkio": tmp_path}, None), "c") == (101, 22)
    assert cgroups.io_bytes(CgroupLayout({"blkio": tmp_path}, None), "none") is None
    assert cgroups.io_bytes(CgroupLayout(), "c") is None


def test_host_veth_tx_counts_as_guest_rx(tmp_path: Path) -> None:
    for name, received, sent in (("veth101i0", 7, 100), ("veth101i1", 1, 20), ("veth1011i0", 50, 50), ("eth0", 9, 9)):
        (tmp_path / name / "statistics").mkdir(parents=True)
        (tmp_path / name / "statistics/rx_bytes").write_text(f"{received}\n")
        (tmp_path / name / "statistics/tx_bytes").write_text(f"{sent}\n")
    (tmp_path / "veth101i2").mkdir()
    assert counters.read_interface_bytes("veth101i", tmp_path) == (120, 8)
