"""Every declared storage and backup option, set through REST and the CLI. Collected by `test_client_scenarios`.

The storages and jobs are disabled, so nothing is mounted, contacted or run.
"""

import pytest
from click.testing import CliRunner
from proxmoxer import ResourceException

from kvorum.cli.main import root
from kvorum.config.backup import BACKUP_JOB_OPTIONS
from kvorum.config.options import APPLIED, REFUSED
from kvorum.config.options.storage import STORAGE_SCHEMAS, secret_path
from kvorum.config.sections import Section
from kvorum.node import AGENT_SOCKET

from cluster.guest_lab import client_of

# Values that the declaration does not determine. A new option needs one only if it has a pattern or a check.
STORAGE_VALUES = {
    **dict.fromkeys(("path", "export", "subdir", "mountpoint", "is_mountpoint", "repository"), "/srv/shared/every"),
    **dict.fromkeys(("server", "portal", "monhost"), "127.0.0.1"),
    "nodes": "n2,n1",
    "bwlimit": "default=1024,move=512",
    "prune-backups": "keep-last=2",
    "blocksize": "16k",
    "fingerprint": ":".join(["ab"] * 32),
    "repository-id": "ab" * 32,
    "keyring": f"[client.admin]\n\tkey = {'A' * 38}==",
    "master-pubkey": "-----BEGIN PUBLIC KEY-----\nAAAA\n-----END PUBLIC KEY-----",
    "encryption-key": '{"kdf": null, "data": "AAAA"}',
    "pbs username": "backup@pbs",
}
JOB_VALUES = {
    **dict.fromkeys(("script", "tmpdir", "exclude-path"), "/srv/shared/every"),
    **dict.fromkeys(("vmid", "exclude"), "100,101"),
    **dict.fromkeys(("storage", "restore-test-storage"), "local"),
    "schedule": "yearly",
    "enabled": "0",
    "node": "n1",
    "fleecing": "enabled=1",
    "performance": "max-workers=4",
    "prune-backups": "keep-last=2",
}


def example(option, values, prefix=""):
    if value := values.get(f"{prefix} {option.name}") or values.get(option.name):
        return value
    if option.type == "boolean":
        return "0" if option.default == "1" else "1"
    if option.type == "integer":
        return str(option.maximum or 5)
    return next((choice for choice in option.choices if choice != option.default), "sample")


def kvorum(lab, *words):
    result = CliRunner().invoke(root, ["--connect", f"unix:{lab.node('n1').path(AGENT_SOCKET)}", *words])
    assert result.exit_code == 0, result.output


@pytest.mark.parametrize("way", ["rest", "cli"])
def test_every_storage_type_takes_every_option(lab, rest, way):
    api = rest.by_token()
    assert [row["type"] for row in api.cluster("storage-types").get()] == list(STORAGE_SCHEMAS)
    with client_of(lab.node("n1")) as client:
        for type_, schema in STORAGE_SCHEMAS.items():
            name = f"{way}-{type_}"
            values = {
                key: example(one, STORAGE_VALUES, type_)
                for key, one in schema.options.items()
                if one.support == APPLIED
            }
            first = {key: values.pop(key) for key, one in schema.options.items() if one.required or one.fixed}
            first["disable"] = values.pop("disable")
            # A changed restic password must open the repository, also on a disabled storage.
            if type_ == "restic":
                first["password"] = values.pop("password")
            if way == "rest":
                api.storage.post(storage=name, type=type_, **first)
                api.storage(name).put(**values)
            else:
                kvorum(lab, "storage", "add", name, "--type", type_, *map("=".join, first.items()))
                kvorum(lab, "storage", "set", name, *map("=".join, values.items()))
            for key in schema.secrets:
                secret = (first if key in first else values).pop(key)
                assert secret.encode() in client.store.get(secret_path(Section.of(type_, name, {}), key)).content
            row = {key: str(value) for key, value in api.storage(name).get().items() if key != "digest"}
            assert row == {**first, **values, "storage": name, "type": type_}
            api.storage(name).delete()


@pytest.mark.parametrize("way", ["rest", "cli"])
@pytest.mark.parametrize("selection", [("vmid",), ("pool",), ("all", "exclude")])
def test_a_backup_job_takes_every_option(lab, rest, way, selection):
    jobs, others = rest.by_token().cluster.backup, {"vmid", "pool", "all", "exclude"} - {*selection}
    values = {
        key: example(one, JOB_VALUES)
        for key, one in BACKUP_JOB_OPTIONS.items()
        if one.support != REFUSED and key not in others
    }
    pools = rest.by_token().pools
    pools.post(poolid="sample")
    if way == "rest":
        jobs.post(id="every", **values)
    else:
        kvorum(lab, "backup", "job", "create", "every", *(f"--{key}={value}" for key, value in values.items()))
    row = jobs("every").get()
    jobs("every").delete()
    pools.delete(poolid="sample")
    assert (row["prune-backups"], row["exclude-path"]) == ({"keep-last": "2"}, [values["exclude-path"]])
    del values["prune-backups"], values["exclude-path"], values["fleecing"], values["performance"]
    assert {key: str(row[key]) for key in values} == values
    assert row["lockwait"] == 2**31 - 1 and row["enabled"] == 0 and "problem" not in row


def test_empty_fields_of_proxmox_forms_are_unset_but_never_erase_a_secret(rest):
    storages = rest.by_token().storage
    storages.post(storage="form", type="restic", repository="/srv/form", disable=1, password="x", nodes="", bwlimit="5")
    storages("form").put(nodes="", bwlimit="")
    assert not storages("form").get().keys() & {"nodes", "bwlimit"}
    for key in ("repository", "password"):
        with pytest.raises(ResourceException, match=key):
            storages("form").put(**{key: ""})
    storages("form").delete()


def test_a_proxmox_8_job_is_valid_and_has_the_objects_that_clients_decode(lab, rest):
    lines = "vzdump: 6e3db65d:2", "schedule yearly", "all 1", "fleecing 1,storage=fast", "performance max-workers=4"
    with client_of(lab.node("n2")) as client:
        client.store.write("jobs.cfg", "\n\t".join([*lines, "notification-policy always\n"]).encode())
    job = rest.by_token().cluster.backup("6e3db65d:2")
    row = job.get()
    job.delete()
    assert (row["fleecing"], row["performance"]) == ({"enabled": 1, "storage": "fast"}, {"max-workers": 4})
    assert "problem" not in row


def test_firewall_errors_have_the_phrases_that_clients_match(rest):
    phrases = {
        "rules/99": "no rule at position 99",
        "aliases/gone": "no such alias",
        "ipset/gone": "no such IPSet",
        "groups/gone": "no such security group",
    }
    for path, phrase in phrases.items():
        for request in (rest.by_token().cluster.firewall(path).get, rest.by_token().cluster.firewall(path).delete):
            with pytest.raises(ResourceException, match=f"{phrase}.*does not exist"):
                request()
