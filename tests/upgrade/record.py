"""Records a release's interface and data by running it: `PYTHONPATH=tests python -m upgrade.record VERSION [PART...]`.

Add the release to `tools/releases` first, and keep the earlier records. The parts are `interface`, `results`,
`store` and `cluster`. The keys in an archive belong to a discarded test cluster.
"""

import lzma
import sys
import tarfile
from pathlib import Path

from upgrade import recorded_cluster
from upgrade.release import DATA, RELEASES, ROOT, populate

# Runs under the release (0.2.0 or later). It adds a copy of the store that has a snapshot, and lists what it reads.
DESCRIBE = """
import json, shutil, sys
from pathlib import Path
from clusterfs.offline import database as o

state = Path(sys.argv[1])
loaded = o.load(state / "clusterfs")
shutil.copytree(state / "clusterfs", state / "with-snapshot")
snapshots = o.SnapshotStore(o.LocalFiles(state / "with-snapshot/raft"))
snapshots.write(o.SnapshotMeta(loaded.index, loaded.term, loaded.configuration), o.snapshot.encode(loaded.state))
snapshots.adopt_written()
files = {o.join(at): [n.version, n.content.hex()] for at, n in o.walk(loaded.state.root) if isinstance(n, o.File)}
(state / "expected.json").write_text(json.dumps({"index": loaded.index, "files": files}))
"""
# These precede `results.py`, so that it uses the release's own fake agent. 0.1.0 had that in another place.
OWN_FAKES = "import sys; sys.path.insert(0, f'{sys.argv[1]}/tests')\n"
FIRST_FAKES = """
import sys
sys.path[:0] = [f"{sys.argv[1]}/tests/unit/gateway", f"{sys.argv[2]}/tests"]
sys.modules |= {f"support.{name}": __import__(name) for name in ("gateway_agent", "gateway_rights")}
"""


def save(name, text):
    (DATA / f"{name}.txt.xz").write_bytes(lzma.compress(text.encode(), preset=9 | lzma.PRESET_EXTREME))


def record_interface(release):
    save(f"{release}-interface", release.run(Path(__file__).with_name("interface.py").read_text()))


def record_results(release):
    source = release.home / "source"
    fakes = FIRST_FAKES if release.version == "0.1.0" else OWN_FAKES
    save(f"{release}-results", release.run(fakes + Path(__file__).with_name("results.py").read_text(), source, ROOT))


def record_store(release):
    with release.lab(1) as lab:
        node = lab.node("n1")
        populate(node)
        node.stop_unit("agent")
        node.kill()
        state = node.layout.disk / "var/lib/kvorum"
        release.run(DESCRIBE, state)
        with tarfile.open(DATA / f"{release}.tar.xz", "w:xz") as archive:
            for name in ("node.json", "clusterfs", "with-snapshot", "tasks", "audit", "graphs.sqlite", "expected.json"):
                archive.add(state / name, name)


def main(version, *parts):
    (release,) = (one for one in RELEASES if one.version == version)
    recorders = {
        "interface": record_interface,
        "results": record_results,
        "store": record_store,
        "cluster": recorded_cluster.record,
    }
    for part in parts or recorders:
        recorders[part](release)


if __name__ == "__main__":
    main(*sys.argv[1:])
