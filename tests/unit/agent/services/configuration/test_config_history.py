"""What the config history shows to users."""

import pytest

from agent.services.configuration.config_history import file_versions, guest_versions, is_config_file
from kvorum.v1.history_pb2 import Change


def changes(*contents):
    """Return the changes for contents given oldest first. None is a deletion."""
    path = "nodes/n1/qemu-server/100.conf"
    return [Change(index=index, path=path, content=text, gone=text is None) for index, text in enumerate(contents, 1)][
        ::-1
    ]


def test_history_of_a_deleted_guest_is_hidden_from_its_successor():
    versions = guest_versions(changes(b"name: old\n", None, b"name: new\n"))
    assert [version.options["name"] for version in versions] == ["new"]


@pytest.mark.parametrize("encoding", ["utf-8", "utf-8-sig", "utf-16"])
def test_passwords_are_masked_in_every_section(encoding):
    text = "cipassword: secret1\r\n[PENDING]\r\ncipassword: secret2\r\n[snap]\r\n cipassword:secret3\r\n"
    (version,) = guest_versions(changes(text.encode(encoding)))
    assert version.content.count("cipassword") == 3
    assert "secret" not in str(version)


def test_lock_changes_are_not_versions():
    history = changes(b"lock: create\n", b"cores: 1\n", b"cores: 1\nlock: backup\n", b"cores: 1\n", b"cores: 2\n")
    assert [version.index for version in guest_versions(history)] == [5, 2]


def test_content_from_a_private_path_is_hidden():
    history = [Change(index=2, path="a.cfg", content=b"\tpublic\n"), Change(index=1, path="priv/a.cfg", content=b"key")]
    assert [version.content for version in file_versions(history)] == ["\tpublic\n"]


def test_only_public_configuration_files_are_offered():
    offered = ["storage.cfg", "ha/rules.cfg", "firewall/100.fw", "nodes/n1/config"]
    others = ["", "ha", "priv/shadow.cfg", "ha/../priv/tfa.cfg", "nodes/n1/priv/a.cfg", "nodes/n1/lxc/100.conf"]
    assert list(filter(is_config_file, offered + others)) == offered
