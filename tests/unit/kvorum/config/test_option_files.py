"""datacenter.cfg and the node config: one table for reading, checking and editing."""

import pytest
from hypothesis import example, given
from hypothesis import strategies as st

from agent.access.authn.webauthn import RelyingParty
from agent.doctor.config_files import check_file
from agent.guests.datacenter import parse_defaults
from agent.migration.settings import MigrationSettings, parse_settings
from ha.config.options import ShutdownPolicy, parse_options
from ha.placement.scoring import Mode
from kvorum.config.options.datacenter import DATACENTER
from kvorum.config.options.node import NODE
from kvorum.config.options.values import check_value
from kvorum.errors import InvalidInput

VALUES = st.sampled_from(
    ["", "0", "1", "16", "-1", "2.5", "99999999999", "x", "zstd", "yes", '"', "a;b", "10.0.0.0/8", "²"]
)


@st.composite
def lines(draw):
    option = draw(st.sampled_from(DATACENTER.table))
    names = draw(st.lists(st.sampled_from([*option.sub_options, "other"]), max_size=3))
    return f"{option.name}: " + (",".join(f"{name}={draw(VALUES)}" for name in names) or draw(VALUES))


def causes(content, path="datacenter.cfg"):
    return [(problem.line, problem.is_warning, problem.cause) for problem in check_file(content, path)]


def test_every_operation_in_bwlimit_is_checked():
    [(line, is_warning, cause)] = causes(b"bwlimit: move=abc\n")
    assert (line, is_warning) == (1, False) and "invalid bwlimit move 'abc'" in cause


def test_a_bare_bwlimit_also_limits_migrations():
    assert parse_settings(b"bwlimit: 51200\n").bandwidth_limit == 51200 << 10
    assert parse_settings(b"bwlimit: 51200,migration=0\n").bandwidth_limit == 0


def test_the_tables_agree_with_the_code_that_applies_them():
    assert parse_settings(b"") == MigrationSettings()
    assert set(DATACENTER.options["ha"].sub_options["shutdown_policy"].choices) == set(ShutdownPolicy)
    assert set(DATACENTER.options["crs"].sub_options["ha"].choices) == set(Mode)
    for option in (*DATACENTER.table, *NODE.table):
        for one in (option, *option.properties):
            assert not one.default or check_value(one, one.name, one.default) == []


@given(st.lists(lines(), max_size=4))
def test_no_content_breaks_a_reader(content):
    content = "\n".join(content).encode()
    parse_options(content)
    assert parse_defaults(content).ids
    migration = parse_settings(content)
    assert migration.compression in ("", "zstd" if migration.channels > 1 else "xbzrle")


@given(lines())
@example("notify: replication=0,fencing=0")
def test_the_api_refuses_what_the_check_calls_an_error(line):
    key, _, value = line.partition(": ")
    try:
        warnings, content = DATACENTER.edit(b"", {key: value})
    except InvalidInput:
        assert causes(line.encode())
    else:
        assert causes(content) == [(1, True, warning) for warning in sorted(warnings)]


def test_a_mistake_affects_only_its_sub_option():
    settings = DATACENTER.parse("crs: ha=psychic,reserve-nodes=1\nmax_workers: 3\nmax_workers: 0\n")
    assert (settings.text("crs.ha"), settings.integer("crs.reserve-nodes"), settings.integer("max_workers")) == (
        "basic",
        1,
        2,
    )
    assert [(problem.line, problem.is_warning) for problem in settings.problems] == [(1, False), (2, True), (3, False)]


def test_a_mistake_in_webauthn_disables_security_keys():
    with pytest.raises(InvalidInput, match="did you mean 'allow-subdomains'"):
        RelyingParty.parse(b"webauthn: id=example.org,allow-subdomain=0\n")
    with pytest.raises(InvalidInput, match="invalid webauthn id"):
        RelyingParty.parse(b"webauthn: id=example.org # the portal\n")


def test_node_mistakes_are_reported_and_the_default_applies():
    content = b"acme: domains=a.example.org\nballooning-target: 101\nballoning-target: 5\n"
    assert NODE.parse(content).integer("ballooning-target") == 80
    invalid, misspelt = check_file(content, "nodes/n1/config")
    assert "nodes/n1/config:2: invalid ballooning-target" in str(invalid)
    assert misspelt.is_warning and "did you mean 'ballooning-target'" in str(misspelt)


def test_an_edit_keeps_other_lines_and_can_delete_a_misspelt_key():
    before = b"# caf\xe9\r\nnonsense\r\nmax_workers : 3\r\nmac_prefx: 02\r\nkeyboard: de"
    _, after = DATACENTER.edit(before, {"mac_prefx": "", "console": "", "registered-tags": "a, b"})
    assert after == b"# caf\xe9\r\nnonsense\r\nmax_workers : 3\r\nkeyboard: de\nregistered-tags: a;b\n"
    for changes in (
        {"mac_prefx": "02"},
        {"max_wrkers": ""},
        {"keyboard": "de\nmax_workers: 9"},
        {"next-id": "upper=100"},
    ):
        with pytest.raises(InvalidInput) as caught:
            DATACENTER.edit(before, changes)
        assert caught.value.field in changes


@given(st.text(max_size=20))
def test_notes_are_read_back_exactly(text):
    settings = NODE.parse(NODE.edit(b"#old\nballooning-target: 5\n", {"description": text})[1])
    assert (settings.stored.get("description", ""), settings.integer("ballooning-target")) == (text, 5)


def test_the_warning_about_insecure_migration_does_not_cover_the_network():
    [problem] = DATACENTER.check(b"migration: insecure,network=10.1.0.0/24\n", "datacenter.cfg")
    assert problem.cause.startswith("migration type is not supported")
