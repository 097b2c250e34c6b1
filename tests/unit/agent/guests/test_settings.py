"""Each guest setting is applied, refused or reported, and a mistake in a file does no harm."""

import random

import pytest

from agent.guests.create import check_create, create_guest, plan_create
from agent.guests.datacenter import parse_defaults
from agent.guests.defaults import assign_mac_addresses
from agent.guests.delete import delete_guest
from agent.guests.hooks import notice_poweroffs
from agent.guests.inventory import GuestKind, next_free
from agent.guests.power import reboot_guest, shutdown_guest, start_guest, stop_guest
from agent.guests.unlock import unlock_guest
from agent.guests.update import update_guest
from agent.hypervisors.driver import RunState
from agent.services.guest_messages import to_message
from kvorum.config import options
from kvorum.config.pending import pending_changes
from kvorum.errors import InvalidInput, KvorumError, Locked, Refused, Timeout

from support.guest_node import DISKS, GuestNode

MOUNTS = "rootfs: local:100/vm-100-disk-0.raw\nmp0: local:100/vm-100-disk-1.raw,mp=/data\n"
BOTH = pytest.mark.parametrize(("directory", "disks"), [("qemu-server", DISKS), ("lxc", MOUNTS)], ids=["vm", "ct"])


def running(*arguments):
    node = GuestNode(*arguments)
    node.driver.states[100] = RunState.running
    return node


@BOTH
@pytest.mark.parametrize("flag", ["1", "yes", "ye"])
async def test_protection_covers_disks(tmp_path, directory, disks, flag):
    text, key = f"{disks}protection: {flag}\nunused0: local:100/vm-100-disk-2.raw\n", disks.partition(":")[0]
    node = GuestNode(tmp_path, text, directory)
    for settings, deleted in (({}, [key]), ({}, ["unused0"]), ({key: "local:1"}, []), ({"protection": "0"}, [key])):
        with pytest.raises(Refused, match="is protected"):
            await node.run(update_guest, 100, settings, deleted)
    with pytest.raises(Refused, match="is protected"):
        await node.run(delete_guest, 100)
    assert (node.config().render(), len(node.files())) == (text, 2)


@BOTH
async def test_a_template_does_not_start(tmp_path, directory, disks):
    with pytest.raises(Refused, match="is a template"):
        await GuestNode(tmp_path, f"{disks}template: 1\n", directory).run(start_guest, 100)


async def test_an_invalid_container_vlan_is_refused(tmp_path):
    node = GuestNode(tmp_path, f"{MOUNTS}net0: name=eth0,bridge=vmbr0,tag=4095\n", "lxc")
    with pytest.raises(Refused, match=r"lxc/100.conf:3: .*tag"):
        await node.run(start_guest, 100)
    with pytest.raises(InvalidInput, match="trunks"):
        await node.run(update_guest, 100, {"net1": "name=eth1,bridge=vmbr0,trunks=3-2"}, [])


@pytest.mark.parametrize(
    ("directory", "line", "warning"),
    [
        ("lxc", "unprivilegd: 1", "unknown setting 'unprivilegd' (did you mean 'unprivileged'?)"),
        ("qemu-server", "memroy: 128", "unknown setting 'memroy' (did you mean 'memory'?)"),
        ("qemu-server", "ivshmem: size=1", "ivshmem is not supported and has no effect"),
        ("qemu-server", "vga: std,memroy=8", "vga: unknown option 'memroy' (did you mean 'memory'?)"),
        ("qemu-server", "onboot: ye", "invalid onboot 'ye': use 1 or 0"),
    ],
)
async def test_a_setting_without_effect_is_reported_in_task_and_status(tmp_path, directory, line, warning):
    node = GuestNode(tmp_path, f"memory: 64\n{line}\n", directory)
    await node.run(start_guest, 100)
    assert f"{'NOTICE: ' if 'no effect' in warning else ''}{node.path}:2: {warning}" in node.handle.lines
    assert to_message(await node.host.own(100), None, is_ha_managed=False).warnings == [f"{node.path}:2: {warning}"]
    await node.run(stop_guest, 100)
    await node.run(update_guest, 100, {}, [line.partition(":")[0]])
    assert node.config().render() == "memory: 64\n"


async def test_an_invalid_line_allows_shutdown_and_edits_but_not_reboot_or_deletion(tmp_path):
    node = running(tmp_path, f"{DISKS}protection 1\nnet0: virtio,bridge=gone\nide2: local:iso/no.iso,media=cdrom\n")
    with pytest.raises(Refused, match=r"100.conf:3: expected 'key: value'.*bridge 'gone'.*no.iso"):
        await node.run(reboot_guest, 100)
    assert node.driver.calls == []
    await node.run(shutdown_guest, 100)
    await node.run(update_guest, 100, {"cores": "2"}, [])
    for operation in (start_guest, delete_guest):
        with pytest.raises(KvorumError, match=r"100.conf:3"):
            await node.run(operation, 100)


@pytest.mark.parametrize("encoding", ["utf-8-sig", "latin-1", "utf-16"])
@pytest.mark.parametrize("ending", ["\n", "\r\n", "\r"])
async def test_encodings_and_line_endings(tmp_path, encoding, ending):
    node = GuestNode(tmp_path)
    await node.store.write(node.path, "#Büro\nmemory: 64\n".replace("\n", ending).encode(encoding))
    await node.run(update_guest, 100, {"cores": "2"}, [])
    assert (node.config().description, dict(node.config())) == ("Büro", {"memory": "64", "cores": "2"})


async def test_changes_apply_live_or_at_the_next_start(tmp_path):
    node = running(tmp_path, f"{DISKS}memory: 64\nacpi: 0\n")
    await node.run(update_guest, 100, {"memory": "128", "cores": "2", "name": "web"}, ["scsi1", "acpi"])
    assert pending_changes(node.config()) == {"acpi": None, "memory": "128", "cores": "2"}
    assert [node.config()[key] for key in ("name", "memory", "unused0")] == ["web", "64", "local:100/vm-100-disk-1.raw"]
    await node.run(update_guest, 100, {}, [], revert=["cores"])
    await node.run(reboot_guest, 100)
    started = node.driver.started[-1].config
    assert (started["memory"], started.get("cores"), started.get("acpi"), started.sections) == ("128", None, None, ())


async def test_a_failed_hotplug_stays_pending_and_a_revert_keeps_the_volume(tmp_path):
    node = running(tmp_path)
    node.driver.live_error = Timeout("no response")
    with pytest.raises(Refused, match="scsi2: no response"):
        await node.run(update_guest, 100, {"scsi2": "local:0.001"}, [])
    assert list(pending_changes(node.config())) == ["scsi2"]
    await node.run(update_guest, 100, {}, [], revert=["scsi2"])
    assert await node.storages.exists(node.config()["unused0"])


async def test_settings_that_cannot_start_are_refused_immediately(tmp_path):
    node = GuestNode(tmp_path)
    with pytest.raises(InvalidInput, match=r"ide2: volume 'local:iso/no.iso' does not exist on n1"):
        await node.run(update_guest, 100, {"ide2": "local:iso/no.iso,media=cdrom"}, [])
    with pytest.raises(InvalidInput, match="invalid memory '2G': use MiB, such as 2048; unknown setting 'coers'"):
        await node.run(update_guest, 100, {"memory": "2G", "coers": "2"}, [])
    plan = plan_create(101, GuestKind.vm, {"net0": "virtio,bridge=later"}, rng=random.Random(0))
    assert (await check_create(node.host, plan, start=False)).warnings == ("net0: bridge 'later' does not exist on n1",)
    with pytest.raises(InvalidInput, match="later"):
        await check_create(node.host, plan, start=True)


async def test_notes_are_stored_as_comments(tmp_path):
    node = GuestNode(tmp_path, "description: old\n")
    await node.run(create_guest, plan_create(101, GuestKind.vm, {"description": "a\nb"}, rng=random.Random(0)))
    assert node.config(101).render().startswith("#a\n#b\n")
    assert node.config().description == "old"
    assert (await node.run(update_guest, 100, {"description": "a\nb"}, [])).text == "#a\n#b\n"
    assert (await node.run(update_guest, 100, {}, ["description"])).text == ""


async def test_unlock_removes_only_a_stale_lock(tmp_path):
    node = GuestNode(tmp_path, f"{DISKS}lock: backup\n")
    async with node.host.queue.queue_slot(100, "backup"):
        with pytest.raises(Locked, match="busy with backup"):
            await unlock_guest(node.host, 100)
    await unlock_guest(node.host, 100)
    assert node.config().render() == DISKS


@pytest.mark.parametrize(("kind", "nic"), [(GuestKind.vm, "virtio"), (GuestKind.container, "name=eth0")])
def test_next_id_and_mac_prefix(kind, nic):
    defaults = parse_defaults(b"broken line\nnext-id: lower=700,upper=702\nmac_prefix: 06:ab\n")
    assert next_free({700}, defaults.ids) == 701
    with pytest.raises(KvorumError, match="700 to 701"):
        next_free({700, 701}, defaults.ids)
    first = assign_mac_addresses({"net0": nic}, random=random.Random(0), kind=kind, mac_prefix=defaults.mac_prefix)
    assert "=06:AB:" in first["net0"] and options.check_setting(kind, "net0", first["net0"]) == []
    assert assign_mac_addresses({"net0": nic}, random=random.Random(1), kind=kind, current=first) == first
    half = parse_defaults(b"mac_prefix: BC:24:11:a\n").mac_prefix
    nic = assign_mac_addresses({"net0": nic}, random=random.Random(0), kind=kind, mac_prefix=half)["net0"]
    assert "=BC:24:11:A" in nic and options.check_setting(kind, "net0", nic) == []
    assert [one.line for one in parse_defaults(b"next-id: lowr=1\nmac_prefix: 01\n").problems] == [1, 2]


async def test_hook_script_phases(tmp_path):
    node, script = GuestNode(tmp_path, "hookscript: local:snippets/hook\n"), tmp_path / "snippets/hook"
    script.parent.mkdir()
    script.write_text(f'#!/bin/sh\necho "$1 $2" >> {tmp_path}/log\n[ $2 != pre-stop ]\n')
    with pytest.raises(Refused, match="not executable"):
        await node.run(start_guest, 100)
    script.chmod(0o755)
    for operation in (start_guest, stop_guest, stop_guest, start_guest):
        await node.run(operation, 100)
    del node.driver.states[100]
    await notice_poweroffs(node.host)
    await notice_poweroffs(node.host)
    phases = ["pre-start", "post-start", "pre-stop", "post-stop", "pre-start", "post-start", "post-stop"]
    assert (tmp_path / "log").read_text().splitlines() == [f"100 {phase}" for phase in phases]


async def test_a_missing_directory_mapping_prevents_only_the_start(tmp_path):
    node = GuestNode(tmp_path)
    plan = plan_create(101, GuestKind.vm, {"virtiofs0": "later"}, rng=random.Random(0))
    checked = await check_create(node.host, plan, start=False)
    assert "virtiofs0: mapping 'dir/later' does not exist on n1" in checked.warnings
    with pytest.raises(InvalidInput, match="later"):
        await check_create(node.host, plan, start=True)
