"""Guards that keep nodes on different releases compatible. See docs/upgrading/mixed-versions.md."""

import json
from pathlib import Path
from typing import get_args

import msgspec
import pytest

from agent.membership.admission import require_compatible
from agent.membership.view import MembershipView
from clusterfs.raft.messages import unknown_type
from clusterfs.state import commands
from ha import status
from kvorum.errors import ConfigError, Refused

# Each field of a log entry, with the lowest version in which it may be written. Only ever add rows.
LOG_FIELDS = json.loads((Path(__file__).with_name("data") / "log-fields.json").read_text())


def log_fields():
    """Map `command.field=default` to a command that sets the field."""
    found = {f"envelope.{name}": None for name in commands.Envelope.__struct_fields__}
    for kind in get_args(commands.Op):
        fields = msgspec.structs.fields(kind)
        required = {field.name: 3 for field in fields if field.required}
        for field in fields:
            default = "" if field.required else f"={field.default!r}"
            found[f"{kind.__struct_config__.tag}.{field.name}{default}"] = kind(**required | {field.name: 3})
    return found


def test_a_new_log_field_needs_a_new_format_version():
    """Older replicas skip an entry with an unknown field, so they would silently diverge."""
    fields = log_fields()
    assert fields.keys() == LOG_FIELDS.keys(), "raise VERSION, extend version_of and add the field to log-fields.json"
    assert sum(version <= 4 for version in LOG_FIELDS.values()) == 77, "versions up to 4 are released and frozen"
    for name, op in fields.items():
        assert LOG_FIELDS[name] <= commands.VERSION
        assert op is None or commands.version_of(op) == LOG_FIELDS[name], name


def test_a_node_that_cannot_read_the_log_is_not_admitted():
    require_compatible(MembershipView(log_format=4), "n2", 0)
    require_compatible(MembershipView(log_format=5), "n2", 5)
    for supported in (0, 4):
        with pytest.raises(Refused, match="n2 reads log format 4, but the cluster writes format 5"):
            require_compatible(MembershipView(log_format=5), "n2", supported)


def test_only_well_formed_messages_of_a_new_type_count_as_unknown():
    assert unknown_type(msgspec.msgpack.encode({"type": "future", "x": 1})) == "future"
    assert not unknown_type(msgspec.msgpack.encode({"type": "whisper", "payload": 1}))
    assert not unknown_type(b"\xc1")


def test_a_newer_ha_status_is_refused_instead_of_rewritten():
    assert status.parse_manager_status(b'{"format": 1, "master_node": "n1"}').master_node == "n1"
    with pytest.raises(ConfigError, match="format 2") as refused:
        status.parse_manager_status(b'{"format": 2, "master_node": "n1"}')
    assert refused.value.remedy == "upgrade this node"


def test_a_new_ha_state_needs_a_new_format_version():
    """Older nodes cannot read a status file with an unknown state."""
    kinds = (status.State, status.NodeState, status.Mode, status.AnswerState, status.DisarmState)
    assert status.FORMAT == 1
    assert [" ".join(kind) for kind in kinds] == [
        "request_start started request_stop stopped migrate relocate freeze fence recovery error",
        "online maintenance unknown fence gone",
        "active restart shutdown maintenance disarm",
        "accepted done failed refused",
        "disarming disarmed",
    ]
