"""Storage drivers, one module for each storage type in `storage.cfg`.

Each implements the interface in `agent.storage.driver`.
"""

from collections.abc import Mapping

from agent.storage.driver import StorageType

from . import btrfs, cephfs, cifs, directory, iscsi, lvmthick, lvmthin, nfs, pbs, rbd, restic, zfspool

_ALL = (
    directory.TYPE,
    nfs.TYPE,
    cifs.TYPE,
    cephfs.TYPE,
    btrfs.TYPE,
    lvmthick.TYPE,
    lvmthin.TYPE,
    zfspool.TYPE,
    rbd.TYPE,
    iscsi.TYPE,
    restic.TYPE,
    pbs.TYPE,
)
TYPES: Mapping[str, StorageType] = {type_.name: type_ for type_ in _ALL}
