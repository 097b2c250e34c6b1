"""Parsing of `zpool status`."""

import pytest

from agent.storage.zpool_status import parse_status, read_status
from kvorum.errors import InvalidInput

REPORT = """  pool: tank
 state: DEGRADED
status: One or more devices could not be used.  Sufficient replicas exist
\tfor the pool to continue: replace it.
   see: https://openzfs.github.io/openzfs-docs/msg/ZFS-8000-4J
  scan: resilver in progress since Sun Mar  1 00:24:01 2026
\t1G resilvered, 50.00% done
config:

\tNAME            STATE     READ WRITE CKSUM
\ttank            DEGRADED     0     0     0
\t  mirror-0      DEGRADED     0     0     0
\t    /dev/sda1   ONLINE       0     0  1500  (resilvering)
\t    123456      UNAVAIL      0     0     0  was /dev/sdb1
\t  /dev/sde1     ONLINE       0     0     0
\tlogs\t
\t  /dev/sdc1     ONLINE       0     0     0
\tspares
\t  /dev/sdd1     INUSE     currently in use

errors: No known data errors
"""


def test_a_degraded_pool_with_sections():
    fields, (pool, logs, spares) = parse_status(REPORT)
    assert fields.keys() == {"pool", "state", "status", "see", "scan", "errors"}
    assert fields["status"].endswith("exist for the pool to continue: replace it.") and fields["scan"].endswith(
        "% done"
    )
    mirror, single = pool.children
    assert [
        (one.name, one.state, one.checksum, one.message) for one in (*mirror.children, single, logs, *spares.children)
    ] == [
        ("/dev/sda1", "ONLINE", 1500, "(resilvering)"),
        ("123456", "UNAVAIL", 0, "was /dev/sdb1"),
        ("/dev/sde1", "ONLINE", 0, ""),
        ("logs", "", None, ""),
        ("/dev/sdd1", "INUSE", None, "currently in use"),
    ]
    assert [one.name for one in logs.children] == ["/dev/sdc1"]


async def test_a_pool_name_is_never_an_option():
    with pytest.raises(InvalidInput):
        await read_status("-x")
