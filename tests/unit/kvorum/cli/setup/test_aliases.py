"""The links for Proxmox VE commands, and the released translation of their arguments."""

import subprocess
import sys
from pathlib import Path

import pytest
import rich_click as click
from click.testing import CliRunner

from kvorum.cli.main import root
from kvorum.cli.setup.alias_translation import _PROGRAMS, translate
from kvorum.cli.setup.guest_aliases import VERBS
from kvorum.errors import Unsupported


@pytest.mark.parametrize(
    ("said", "meant"),
    [
        ("qm list", "vm pve-list"),
        ("qm create 100 --cdrom local:iso/a.iso", "vm create --id 100 ide2=local:iso/a.iso,media=cdrom"),
        ("qm shutdown 100 --forceStop 1 --timeout 5", "vm shutdown 100 --force-stop --timeout 5"),
        ("qm start --no-wait 100 -o json", "vm start 100 --no-wait --output json"),
        ("qm disk resize 100 scsi0 +1G", "vm resize-disk 100 scsi0 +1G"),
        ("qm clone 100 101 --full 0 --target n2", "vm clone 100 101 --linked --node n2"),
        ("qm snapshot 100 one --vmstate 1", "vm snapshot 100 one --ram"),
        ("pct exec 101 -- df -h", "ct exec 101 -- df -h"),
        ("pct create 101 t --storage fast --rootfs 8", "ct create --id 101 t rootfs=fast:8"),
        ("qm create 100 --memory 512 -scsi0 local:4 --start", "vm create --id 100 --start memory=512 scsi0=local:4"),
        ("qm set 100 --memory=1024 --delete net1,net2", "vm set 100 memory=1024 --pve --delete net1 --delete net2"),
        ("qm migrate 100 n2 --online --with-local-disks", "vm migrate 100 n2 --with-local-disks"),
        ("qm destroy 100 --purge", "vm delete 100 --yes --purge"),
        ("qm start 100 --help", "vm start --help"),
        (
            "pct create 101 local:vztmpl/x.tar.gz --hostname box",
            "ct create --id 101 local:vztmpl/x.tar.gz hostname=box rootfs=local:4",
        ),
        ("pvesh get /cluster/resources --type vm", "api get /cluster/resources type=vm"),
        ("pvecm delnode n3", "cluster remove n3"),
        ("pveum user token list a@pve", "token list a@pve"),
        ("pveum acl modify /vms --users a@pve --groups ops --roles PVEVMUser", "acl grant /vms a@pve,@ops PVEVMUser"),
        (
            "pveum acl modify / --users a@pve --roles PVEAdmin --propagate 0",
            "acl grant / a@pve PVEAdmin --no-propagate",
        ),
        ("pct migrate 101 n2 --restart no", "ct migrate 101 n2"),
        ("qm create 100 --start yes", "vm create --id 100 --start"),
        ("ha-manager add vm:100 --max_restart 2", "ha add vm:100 --max-restart 2"),
        ("pvecm", "cluster --help"),
    ],
)
def test_common_verbs_are_translated(said: str, meant: str) -> None:
    program, *words = said.split()
    assert translate(program, words) == meant.split()


def test_unknown_verb_is_unsupported() -> None:
    with pytest.raises(Unsupported, match="'qm monitor' is not supported"):
        translate("qm", ["monitor", "100"])


@pytest.mark.parametrize(
    "said",
    [
        "pveum acl modify / --users a@pve --roles PVEAdmin --delete 1",
        "qm set 100 --skiplock",
        "qm destroy 100 --skiplock",
    ],
)
def test_unsupported_option_is_refused(said: str) -> None:
    program, *words = said.split()
    with pytest.raises(Unsupported, match="unsupported option --"):
        translate(program, words)


@pytest.mark.parametrize("command", sorted({one for verbs in _PROGRAMS.values() for one in verbs.values()}))
def test_every_alias_leads_to_a_command(command: str) -> None:
    group: click.Command | None = root
    for word in command.split()[:2]:
        assert isinstance(group, click.Group)
        group = group.get_command(click.Context(group), word)
    assert group is not None


@pytest.mark.parametrize(("program", "noun"), [("qm", "vm"), ("pct", "ct")])
def test_every_translated_option_exists(program, noun):
    group = root.get_command(click.Context(root), noun)
    for verb in VERBS[program].values():
        known = {name for parameter in group.commands[verb.command].params for name in parameter.opts}
        assert {*verb.flags.values(), *verb.values.values(), *verb.extra} - {""} <= known, verb.command


def test_symlinks_are_created_and_removed_without_overwriting(tmp_path: Path) -> None:
    program = Path(sys.executable).parent / "kvorum"

    def kvorum(*words: str) -> subprocess.CompletedProcess[str]:
        return subprocess.run([program, *words], capture_output=True, text=True, timeout=60, check=False)

    assert kvorum("aliases", str(tmp_path)).returncode == 0
    shown = subprocess.run([tmp_path / "qm", "start", "--help"], capture_output=True, text=True, timeout=60, check=True)
    assert "USAGE: qm start <vmid>" in shown.stdout
    assert kvorum("aliases", "--remove", str(tmp_path)).returncode == 0
    assert list(tmp_path.iterdir()) == []
    (tmp_path / "qm").touch()
    refused = kvorum("aliases", str(tmp_path))
    assert (refused.returncode, len(list(tmp_path.iterdir()))) == (4, 1)


def test_system_links_are_made_and_removed_without_touching_other_files(tmp_path: Path) -> None:
    def aliases(*words):
        return CliRunner().invoke(root, ["aliases", "--system", "--root", str(tmp_path), *words])

    def links():
        return {str(path.relative_to(tmp_path)) for path in tmp_path.rglob("*") if path.is_symlink()}

    (tmp_path / "etc/pve").mkdir(parents=True)
    assert "etc/pve already exists" in str(aliases().exception) and not links()
    assert aliases("--remove").exit_code == 0
    (tmp_path / "etc/pve").rmdir()
    assert aliases().exit_code == aliases().exit_code == 0
    assert links() >= {"etc/pve", "usr/sbin/qm", "usr/sbin/pvesm", "usr/bin/pvesh", "usr/bin/pveversion"}
    assert len(links()) == 16 and (tmp_path / "etc/pve").readlink() == Path("/etc/kvorum")
    (tmp_path / "usr/sbin/qm").unlink()
    (tmp_path / "usr/sbin/qm").symlink_to("/opt/their-qm")
    assert "usr/sbin/qm already exists" in str(aliases().exception)
    assert aliases("--remove").exit_code == 0
    assert links() == {"usr/sbin/qm"}
