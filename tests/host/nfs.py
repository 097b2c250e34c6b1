"""Shared storage for a group of hosts, served by its witness."""

SERVE = """
mkdir -p /srv/export /etc/exports.d
echo '/srv/export 10.78.0.0/24(rw,no_root_squash,no_subtree_check)' >/etc/exports.d/shared.exports
printf '[nfsd]\\ngrace-time=10\\nlease-time=15\\n' >/etc/nfs.conf.d/shared.conf
systemctl start rpcbind nfs-server
exportfs -a
"""


def add_storage(hosts):
    """Start the server, add the storage unless it exists, and return its name."""
    n1, _, n3 = hosts
    n3.run(SERVE)
    if "shared" not in {storage["storage"] for storage in n1.api.storage.get()}:
        n1.api.storage.post(
            storage="shared", type="nfs", server=n3.address, export="/srv/export", content="images,rootdir"
        )
    return "shared"
