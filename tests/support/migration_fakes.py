"""In-memory storages for migrations that copy no data."""

from support.guest_fakes import FakeStorages


class MigrationStorages(FakeStorages):
    def is_base(self, volid):
        return False

    async def is_zeroed(self, volid):
        return True

    def pick_format(self, storage, kind, preferred=""):
        return preferred

    def check_allocation(self, storage, size_bytes, image_format, kind):
        self._storage(storage)

    def volume_name(self, storage, vmid, label, image_format):
        return f"{vmid}/vm-{vmid}-{label}.{image_format}"
