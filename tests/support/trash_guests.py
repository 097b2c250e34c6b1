"""The trash scenario that lab and host tests run on each storage type."""

from support.storage_guests import Site


def check_trash(site: Site, storage):
    """Delete a VM with a snapshot, and recover and boot it under another ID and then under its own."""
    client, first, second = site.client, site.original, site.copy
    with site.guests(storage):
        site.shell(f"kvorum storage set {storage} trash-days=2")
        try:
            boot, _ = site.start_vm(storage, name="phoenix")
            site.finish(client.guests.stop(first))
            site.finish(client.snapshots.create(first, "first"))
            stamp = site.stamp(first)
            for old, new in ((first, second), (second, first)):
                site.delete(old)
                assert list(client.volumes.list(storage, content="images", vmid=old)) == []
                (entry,) = client.trash.list(storage=storage, vmid=old)
                assert (entry.type, entry.guest_name) == ("vm", "phoenix")
                assert entry.id in site.shell("kvorum volume trash list")
                site.finish(site.shell(f"kvorum volume trash recover {entry.id} --vmid {new} --no-wait").strip())
                site.finish(client.guests.start(new))
                site.until(lambda vmid=new: site.beat(vmid)[0] != boot, "the recovered VM to boot")
                site.finish(client.snapshots.rollback(new, "first"))
                assert site.stamp(new) == stamp

            site.finish(client.snapshots.delete(first, "first"))
            site.finish(client.guests.make_template(first))
            site.finish(client.guests.clone(first, second))
            for vmid in (second, first):
                site.delete(vmid)
            for vmid in (first, second):
                site.finish(client.trash.recover(client.trash.list(storage=storage, vmid=vmid)[0].id))
            assert site.stamp(second) == stamp
            for vmid in (second, first):
                site.delete(vmid)
            for vmid in (first, second):
                for entry in client.trash.list(storage=storage, vmid=vmid):
                    site.finish(client.trash.purge(entry.id))
            assert client.trash.list(storage=storage) == [] and "trash" not in site.shell(
                f"kvorum storage orphans {storage}"
            )
        finally:
            site.shell(f"kvorum storage set {storage} trash-days=0")
