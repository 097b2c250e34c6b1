"""Facts about Ceph that the agent, HA, the gateway and the CLI share."""

# The start of the error of a guest disk whose cluster does not respond. It is also the phase of a start that waits.
NOT_RESPONDING = "Ceph is not responding"
FLAGS = {
    "nobackfill": "Do not copy whole placement groups",
    "nodeep-scrub": "Do not verify data checksums",
    "nodown": "Do not mark unresponsive OSDs down",
    "noin": "Do not mark starting OSDs in",
    "noout": "Do not mark stopped OSDs out",
    "norebalance": "Do not move data that has all its copies",
    "norecover": "Do not restore missing copies",
    "noscrub": "Do not compare copies",
    "notieragent": "Do not move data between cache tiers",
    "noup": "Do not let OSDs start",
    "pause": "Block all reads and writes",
}
