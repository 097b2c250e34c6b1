"""Writes marks to the guests of a recorded cluster, and checks them."""

from cluster.guest_lab import beats, until

# No job may become due by itself, whenever the archive is opened.
NEVER = "2099-01-01"


def shell(node, script, *arguments):
    return node.run(["sh", "-ec", script, "sh", *map(str, arguments)], timeout_s=120).stdout.strip()


def path_of(client, vmid, key):
    """Return the path of a guest's volume on the storage `local`."""
    return "/var/lib/vz/images/" + client.guests.get(vmid).config[key].split(",")[0].removeprefix("local:")


def write_marks(node, client, mark, *, vm=100, container=101):
    """Write a byte to the data disks of a VM, and its value to a file of a container."""
    for key, image_format in (("scsi1", "qcow2"), ("scsi2", "raw")):
        node.run(["qemu-io", "-f", image_format, "-c", f"write -P {mark} 0 64k", path_of(client, vm, key)])
    shell(node, 'cd "$1"; echo $2 >mark; chown 100012:100034 mark', path_of(client, container, "rootfs"), mark)


def assert_vm(lab, client, vmid, mark):
    """The VM's data disks hold the mark, and it boots."""
    for key in ("scsi1", "scsi2"):
        lab.node("n1").run(["qemu-img", "convert", path_of(client, vmid, key), "/run/copy.raw"])
        assert lab.node("n1").path("/run/copy.raw").read_bytes().rstrip(b"\0") == bytes([mark]) * 65536
    earlier = {boot for boot, _ in beats(client, vmid)}
    client.tasks.wait(client.guests.start(vmid))
    until(lambda: {boot for boot, _ in beats(client, vmid)} - earlier, f"guest {vmid} to boot")
    client.tasks.wait(client.guests.stop(vmid))


def assert_container(lab, client, vmid, mark):
    facts = shell(lab.node("n1"), 'cd "$1"; cat mark; stat -c %u:%g mark', path_of(client, vmid, "rootfs"))
    assert facts.split() == [str(mark), "100012:100034"]
