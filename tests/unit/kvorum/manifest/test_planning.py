"""`kvorum apply` planning: error locations, diffs and idempotence."""

from pathlib import Path
from typing import Any

import pytest

from agent.services.access.access_requests import edit_of
from kvorum.cli.configuration.applying import as_rows
from kvorum.config.tags import TagRules
from kvorum.config.user_cfg import UserConfig
from kvorum.errors import ConfigError, NotFound, Refused
from kvorum.manifest import documents, guests, planning
from kvorum.manifest.kinds import KINDS, shown
from kvorum.manifest.planning import Step

EMPTY: dict[str, dict[str, Any]] = {kind: {} for kind in [*KINDS, "vm", "ct"]}
TEXT = """\
kind: user
name: alice@pve
groups: [ops, night]
expires: 2027-01-31
comment: "yes"
---
kind: group
name: ops
comment: on
---
- {kind: role, name: Looker, privileges: "VM.Audit, Sys.Audit"}
- {kind: acl, name: /vms/100, grants: {"@ops": Looker, alice@pve: [PVEVMUser, {role: Looker, propagate: no}]}}
- {kind: pool, name: web, guests: [100]}
- {kind: ha-resource, name: "vm:100", max_restart: 3}
- {kind: ha-rule, name: apart, rule: resource-affinity, affinity: negative, resources: [vm:100, vm:101], strict: true}
"""


def plan(text: str, present: dict[str, dict[str, Any]] | None = None) -> list[Step]:
    return planning.plan(planning.check(documents.parse(text, "a.yaml")), {**EMPTY, **(present or {})})


def names(steps: list[Step]) -> list[str]:
    return [str(change.WhichOneof("change")) for step in steps for change in step.changes]


def test_documents_become_requests_in_dependency_order() -> None:
    steps = plan(TEXT)
    assert names(steps) == [
        "create_role", "create_group", "create_user", "create_pool", "update_pool",
        "update_acl", "update_acl", "update_acl", "add_ha_resource", "add_ha_rule",
    ]  # fmt: skip
    user = steps[2].changes[0].create_user
    assert (list(user.groups), user.comment, user.HasField("enabled")) == (["night", "ops"], "yes", False)
    assert steps[1].changes[0].create_group.comment == "on"
    acls = [change.update_acl for change in steps[4].changes]
    assert [(one.subjects[0], one.roles[0], one.propagate) for one in acls] == [
        ("@ops", "Looker", True), ("alice@pve", "Looker", False), ("alice@pve", "PVEVMUser", True),
    ]  # fmt: skip


def test_matching_state_gives_empty_plan() -> None:
    checked = planning.check(documents.parse(TEXT))
    there = {kind: {} for kind in EMPTY}
    for document, fields in checked:
        there[document.kind][document.name] = fields
    assert planning.plan(checked, there) == []


def test_exported_state_applies_without_changes() -> None:
    present = {
        "user": {"a@pve": {"enabled": False, "expires": 1_800_000_000, "first_name": "", "last_name": "", "email": "",
                           "comment": "12:30", "groups": ["ops"]}},
        "acl": {"/": {"grants": ["@ops PVEAdmin", "a@pve Looker here"]}},
        "ha-resource": {"vm:100": {"state": "started", "comment": "", "max_restart": 0, "max_relocate": 1,
                                   "failback": False, "priority": 0}},
    }  # fmt: skip
    from kvorum.cli.output import as_yaml

    text = "---\n".join(
        as_yaml({"kind": kind, "name": name, **shown(kind, fields)})
        for kind, found in present.items()
        for name, fields in found.items()
    )
    assert plan(text, present) == []


def test_only_differences_are_sent_and_shown() -> None:
    before = {"enabled": True, "expires": 0, "first_name": "", "last_name": "", "email": "", "comment": "old",
              "groups": ["ops"]}  # fmt: skip
    (step,) = plan("{kind: user, name: a@pve, comment: new, groups: [ops, web]}", {"user": {"a@pve": before}})
    request = step.changes[0].update_user
    assert (request.comment, request.set_groups, list(request.groups)) == ("new", True, ["ops", "web"])
    assert not request.HasField("enabled")
    assert list(step.told()) == ["~ user a@pve", "-   comment: old", "+   comment: new", "+   groups: web"]


@pytest.mark.parametrize(
    ("text", "words", "line", "field"),
    [
        ("kind: user\nname: a@pve\ngrups: [ops]", "a.yaml:3: user a@pve: unknown user field 'grups'", 3, "grups"),
        ("kind: user\nname: a@pve\nenabled: perhaps", "enabled: invalid boolean 'perhaps'", 3, "enabled"),
        ("kind: usr\nname: a@pve", "unknown kind 'usr'", 1, "kind"),
        ("name: a@pve", "lacks 'kind'", 1, "kind"),
        ("kind: user\nname: a@pve\nname: b@pve", "duplicate or invalid key", 3, ""),
        ("kind: vm\nname: web", "the name of a guest must be its numeric ID", 2, "name"),
        ("kind: [", "invalid YAML", 1, ""),
        ("just words", "a document must be a mapping", 1, ""),
        ("kind: pool\nname: web\nguests: {100: 1}", "guests: expected a list", 3, "guests"),
        ("kind: acl\nname: /\ngrants: {a b: PVEAdmin}", "expected a role", 3, "grants"),
        ("kind: acl\nname: /\ngrants: {a@pve: null}", "expected a role", 3, "grants"),
        ("&a [*a]", "", 0, ""),
    ],
)
def test_an_error_names_file_line_and_field(text: str, words: str, line: int, field: str) -> None:
    with pytest.raises(ConfigError) as caught:
        plan(text)
    assert words in caught.value.message
    if words:
        assert (caught.value.details.get("line"), caught.value.field) == (str(line), field)


def test_misspelt_field_gets_suggestion() -> None:
    with pytest.raises(ConfigError) as caught:
        plan("{kind: user, name: a@pve, grups: [ops]}")
    assert caught.value.remedy == "did you mean groups?"


def test_null_grants_revokes_all_grants() -> None:
    there = {"acl": {"/": {"grants": ["@ops PVEAdmin", "a@pve Looker here"]}}}
    assert plan("{kind: acl, name: /}") == []
    assert plan("{kind: acl, name: /}", there) == []
    (step,) = plan("{kind: acl, name: /, grants: null}", there)
    assert [change.update_acl.delete for change in step.changes] == [True, True]


def test_a_storage_keeps_the_options_that_the_file_does_not_name() -> None:
    text = "{kind: storage, name: fast, type: dir, options: {path: /srv/fast, nodes: null}}"
    (new,) = plan(text)
    assert dict(new.changes[0].create_storage.options) == {"path": "/srv/fast"}
    there = {"type": "dir", "options": {"path": "/srv/fast", "content": "images"}}
    assert plan(text, {"storage": {"fast": there}}) == []
    (step,) = plan(text, {"storage": {"fast": {**there, "options": {"path": "/old", "nodes": "n1"}}}})
    request = step.changes[0].update_storage
    assert (dict(request.options), list(request.delete_keys)) == ({"path": "/srv/fast"}, ["nodes"])
    assert list(step.told()) == ["~ storage fast", "-   path: /old", "+   path: /srv/fast", "-   nodes: n1"]
    with pytest.raises(ConfigError, match="cannot change the storage type"):
        plan(text, {"storage": {"fast": {**there, "type": "nfs"}}})


def test_apply_cannot_create_tokens() -> None:
    with pytest.raises(ConfigError, match="secret is shown only once"):
        plan("{kind: token, name: a@pve!ci, comment: x}")


def test_cluster_error_names_its_document() -> None:
    steps = plan(TEXT)
    error = planning.blamed(Refused("no", details={"change": "4"}), steps)
    assert (type(error), error.message) == (Refused, "a.yaml:13: pool web: no")


def test_directories_are_read_and_duplicates_refused(tmp_path: Path) -> None:
    (tmp_path / "more").mkdir()
    (tmp_path / "a.yaml").write_text("{kind: group, name: ops}")
    (tmp_path / "more" / "b.yml").write_text("{kind: group, name: web}")
    (tmp_path / "notes.txt").write_text("no document")
    assert [one.name for one in documents.read((str(tmp_path),))] == ["ops", "web"]
    (tmp_path / "c.yaml").write_text("{kind: group, name: ops}")
    with pytest.raises(ConfigError, match=r"c.yaml:1: group ops: already defined in .*a.yaml"):
        documents.read((str(tmp_path),))
    with pytest.raises(NotFound):
        documents.read((str(tmp_path / "none.yaml"),))


@pytest.mark.parametrize(
    ("key", "wanted", "present", "expected"),
    [
        ("memory", "512", "512", True),
        ("memory", "512", "1024", False),
        ("memory", "512", None, False),
        ("scsi0", "local:4", "local:100/vm-100-disk-0.qcow2,size=4G", True),
        ("scsi0", "local:4", "local:100/vm-100-disk-0.qcow2,size=4096M", True),
        ("scsi0", "local:0.1", "local:100/vm-100-disk-0.qcow2,size=107374183", True),
        ("scsi0", "local:8", "local:100/vm-100-disk-0.qcow2,size=4G", False),
        ("scsi0", "other:4", "local:100/vm-100-disk-0.qcow2,size=4G", False),
        ("scsi0", "local:4,ssd=1", "local:100/vm-100-disk-0.qcow2,size=4G", False),
        ("scsi0", "local:4,ssd=1,format=qcow2", "local:100/vm-100-disk-0.qcow2,size=4G,ssd=1", True),
        ("rootfs", "local:0.5", "local:subvol-101-disk-0,size=512M", True),
        ("net0", "virtio,bridge=vmbr0", "virtio=BC:24:11:00:00:01,bridge=vmbr0", True),
        ("net0", "virtio=bc:24:11:00:00:01,bridge=vmbr0", "virtio=BC:24:11:00:00:01,bridge=vmbr0", True),
        ("net0", "virtio=BC:24:11:00:00:02,bridge=vmbr0", "virtio=BC:24:11:00:00:01,bridge=vmbr0", False),
        ("net0", "e1000,bridge=vmbr0", "virtio=BC:24:11:00:00:01,bridge=vmbr0", False),
        ("net0", "virtio,bridge=vmbr1", "virtio=BC:24:11:00:00:01,bridge=vmbr0", False),
        ("net0", "name=eth0,bridge=vmbr0", "name=eth0,bridge=vmbr0,hwaddr=BC:24:11:00:00:01,type=veth", True),
        ("net0", "model=virtio,macaddr=BC:24:11:00:00:01,firewall=on", "virtio=BC:24:11:00:00:01,firewall=1", True),
        ("ide2", "local:iso/a.iso,media=cdrom", "local:iso/a.iso,media=cdrom,size=4K", True),
        ("ide2", "local:iso/b.iso,media=cdrom", "local:iso/a.iso,media=cdrom,size=4K", False),
        ("scsi0", "file=local:100/vm-100-disk-0.raw,ssd=true", "local:100/vm-100-disk-0.raw,ssd=1,size=4G", True),
        ("scsi0", "local:4,ssd=yes", "local:100/vm-100-disk-0.raw,ssd=1,size=4G", True),
        ("tags", "a, b", "a;b", True),
        ("tags", "a", "a;b", False),
        ("onboot", "yes", "1", True),
        ("name", "yes", "1", False),
    ],
)
def test_setting_matches_its_generated_value(key: str, wanted: str, present: str | None, expected: bool) -> None:
    assert guests.is_met(key, wanted, present) is expected


def test_existing_disk_is_not_replaced_by_empty_one() -> None:
    disk = "local:100/vm-100-disk-0.qcow2,size=4G"
    present = {"vm": {"100": {"node": "n1", "config": {"scsi0": disk, "ide2": "none,media=cdrom"}}}}
    for wanted in ("local:8", "other:4", "local:4,ssd=1"):
        with pytest.raises(ConfigError, match="would be replaced by an empty disk"):
            plan(f"{{kind: vm, name: 100, config: {{scsi0: '{wanted}'}}}}", present)
    (step,) = plan(
        f"{{kind: vm, name: 100, config: {{scsi0: '{disk},ssd=1', ide2: 'local:1', scsi1: 'local:4'}}}}", present
    )
    assert step.after == {"config": {"scsi0": f"{disk},ssd=1", "ide2": "local:1", "scsi1": "local:4"}}


def test_new_cd_drive_does_not_extend_the_manifests_boot_order() -> None:
    present = {"vm": {"100": {"node": "n1", "config": {"boot": "order=scsi0"}}}}
    (step,) = plan("{kind: vm, name: 100, config: {boot: order=scsi0, ide2: 'none,media=cdrom'}}", present)
    assert step.after == {"config": {"boot": "order=scsi0", "ide2": "none,media=cdrom"}}
    assert list(step.told()) == ["~ vm 100", "+   ide2: none,media=cdrom"]


def test_guest_keeps_omitted_settings() -> None:
    present = {"vm": {"100": {"node": "n1", "config": {"memory": "512", "cores": "2", "description": "x"}}}}
    assert plan("{kind: vm, name: 100, node: n2, config: {memory: 512}}", present) == []
    (step,) = plan("{kind: vm, name: 100, config: {memory: 0512, description: null, bios: null}}", present)
    assert step.after == {"config": {"memory": "0512", "description": None}}
    assert list(step.told()) == ["~ vm 100", "-   memory: 512", "+   memory: 0512", "-   description: x"]


@pytest.mark.parametrize(
    ("wanted", "present", "made"),
    [
        ("virtio,bridge=vmbr1", "virtio=BC:24:11:00:00:01,bridge=vmbr0", "virtio=BC:24:11:00:00:01,bridge=vmbr1"),
        ("e1000,bridge=vmbr0", "virtio=BC:24:11:00:00:01,bridge=vmbr0", "e1000=BC:24:11:00:00:01,bridge=vmbr0"),
        ("model=virtio,bridge=vmbr1", "virtio=BC:24:11:00:00:01", "virtio=BC:24:11:00:00:01,bridge=vmbr1"),
        ("virtio=BC:24:11:00:00:02", "virtio=BC:24:11:00:00:01", "virtio=BC:24:11:00:00:02"),
        ("name=eth0,bridge=b1", "name=eth0,bridge=b0,hwaddr=BC:24:11:00:00:01", "name=eth0,bridge=b1,hwaddr=BC:24:11:00:00:01"),
        ("virtio,bridge=vmbr1", "virtio,bridge=vmbr0", "virtio,bridge=vmbr1"),
    ],
)  # fmt: skip
def test_changed_nic_keeps_mac_address(wanted: str, present: str, made: str) -> None:
    assert guests.changed({"net0": wanted}, {"net0": present}) == {"net0": made}


def test_password_is_hidden_and_set_once() -> None:
    text = "{kind: vm, name: 100, config: {name: web, cipassword: hunter2}}"
    (step,) = plan(text)
    assert step.after["config"] == {"name": "web", "cipassword": "hunter2"}
    assert "hunter2" not in "".join(step.told()) + str(as_rows([step]))
    assert plan(text, {"vm": {"100": {"node": "n1", "config": {"name": "web", "cipassword": "**********"}}}}) == []


def test_guest_update_uses_observed_version() -> None:
    present = {"vm": {"100": {"node": "n1", "config": {"memory": "512"}, "version": 7}}}
    assert plan("{kind: vm, name: 100, config: {memory: 1024}}", present)[0].version == 7


def test_guests_change_their_pools_in_any_order() -> None:
    pool = {"comment": "", "storages": []}
    pools = {"pool": {"a": {**pool, "guests": [101]}, "b": {**pool, "guests": [100]}}}
    steps = plan("[{kind: pool, name: a, guests: [100]}, {kind: pool, name: b, guests: [101]}]", pools)
    config = UserConfig.parse(b"pool:a::101::\npool:b::100::\n")
    for _, change in planning.requests(steps):
        config = edit_of(change.update_pool)(config)
    assert {name: pool.guests for name, pool in config.pools.items()} == {"a": {100}, "b": {101}}
    error = planning.blamed(Refused("no", details={"change": "1"}), steps)
    assert "pool b: no" in error.message


def test_a_pool_quota_lists_all_limits() -> None:
    pools = {"pool": {"a": {"comment": "", "storages": [], "guests": [], "quota": {"guests": "2", "memory": "1G"}}}}
    assert plan("{kind: pool, name: a, quota: {memory: 1024, guests: 2}}", pools) == []
    (step,) = plan("{kind: pool, name: a, quota: {memory: 1G, disk: 10}}", pools)
    assert list(step.told())[1:] == ["-   quota: guests=2", "+   quota: disk=10G"]
    request = step.changes[0].update_pool_quota
    assert (request.limits, request.delete_keys) == ({"memory": "1G", "disk": "10G"}, ["guests", "vcpus"])
    with pytest.raises(ConfigError, match="did you mean 'vcpus'"):
        plan("{kind: pool, name: a, quota: {vcpu: 1}}", pools)


def test_new_rule_defaults_match_ha_rule_add() -> None:
    apart, near = plan(
        "[{kind: ha-rule, name: a, rule: resource-affinity, affinity: negative, resources: [vm:100, vm:101]},"
        " {kind: ha-rule, name: b, rule: node-affinity, nodes: [n1], resources: [vm:100]}]"
    )
    assert (apart.changes[0].add_ha_rule.rule.strict, near.changes[0].add_ha_rule.rule.strict) == (True, False)


@pytest.mark.parametrize("name", ["²", "0100", "99"])
def test_guest_name_must_be_valid_vmid(name: str) -> None:
    with pytest.raises(ConfigError, match="the name of a guest must be its numeric ID"):
        plan(f"{{kind: vm, name: '{name}'}}")


def test_invalid_utf8_error_names_file(tmp_path: Path) -> None:
    (tmp_path / "a.yaml").write_bytes(b"kind: group\nname: \xff\n")
    with pytest.raises(ConfigError, match=r"a.yaml:2: invalid UTF-8"):
        documents.read((str(tmp_path / "a.yaml"),))


def test_acl_path_must_be_canonical() -> None:
    there = {"acl": {"/vms": {"grants": ["a@pve PVEAdmin"]}}}
    with pytest.raises(ConfigError) as caught:
        plan("{kind: acl, name: /vms/, grants: {b@pve: PVEAuditor}}", there)
    assert caught.value.remedy == "use name: /vms"


@pytest.mark.parametrize(
    ("rules", "present", "is_met"),
    [
        (TagRules(), "web;Db", True),
        (TagRules(), "db;web", False),
        (TagRules(is_sorted=True, is_lowered=True), "db;web", True),
        (TagRules(is_sorted=True, is_lowered=True), "web;Db", True),
        (TagRules(is_sorted=True, is_lowered=True), "db", False),
        (TagRules(is_lowered=True), "db;web", False),
        (TagRules(is_lowered=True), "web;db", True),
        (TagRules(is_sorted=True), "db;web", False),
    ],
)
def test_tags_are_compared_as_they_would_be_saved(rules, present, is_met):
    checked = planning.check(documents.parse("{kind: vm, name: 100, config: {tags: web Db}}", "a.yaml"))
    assert bool(planning.plan(checked, {"vm": {"100": {"config": {"tags": present}}}}, rules)) is not is_met
