"""Management of a Ceph cluster on the nodes, with Ceph's own commands, units and ceph-volume.

The store holds only ceph.conf and the administrator's key. Everything else is read from Ceph. Other packages import
the modules here on first use, so that a cluster without Ceph does not load them.
"""

# The same paths as in Proxmox VE.
CONFIG = "ceph.conf"
KEYRING = "priv/ceph.client.admin.keyring"
# The undo step kind for an OSD that was being prepared.
UNDO_OSD = "ceph-osd"
