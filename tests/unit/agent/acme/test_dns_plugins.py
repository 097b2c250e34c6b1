"""The plugins' file, and their translation for the installed lego."""

import base64

import pytest
from hypothesis import given
from hypothesis import strategies as st

from agent.acme import dns_providers, lego
from kvorum.config import Section, SectionConfig, acme_plugins
from kvorum.config.acme_plugins import changed, check_file, decode_data, encode_data, parse_plugin, parse_variables
from kvorum.errors import InvalidInput


def plugin(api, data, **options):
    return parse_plugin(changed(Section.of("dns", "office", {}), {"api": api, "data": encode_data(data), **options}))


@given(st.text(max_size=200))
def test_data_is_read_in_every_form_of_base64(text):
    assert decode_data(encode_data(text)) == decode_data(base64.encodebytes(text.encode()).decode()) == text


@given(st.binary(max_size=80), st.sampled_from([b"", b"dns: office\n\tapi cf\n", b"dns: office\n\tapi cf\n\tdata "]))
def test_any_file_can_be_checked(tail, head):
    assert all(problem.path == acme_plugins.PATH for problem in check_file(head + tail))


def test_a_file_of_proxmox_ve_is_read():
    data = encode_data("CF_Account_ID=1\nCF_Token=abc\n")
    content = f"standalone: standalone\n\ndns: cloudflare\n\tapi cf\n\tdata {data}\n\tvalidation-delay 60\n".encode()
    assert not list(check_file(content))
    found = parse_plugin(SectionConfig.parse(content).find("cloudflare"))
    assert (found.variables["CF_Token"], found.delay_s) == ("abc", 60) and "abc" not in repr(found)


def test_variables_may_be_written_for_a_shell():
    assert parse_variables('# note\r\nexport A="b=c d"\r\n\r\nB = \'\'\nC=x"') == {"A": "b=c d", "B": "", "C": 'x"'}
    assert parse_variables('A="b" # note\\nB=c\\nd\\n') == {"A": "b", "B": "c\\nd"}
    assert parse_variables("A=b  # note\nB=c#d\nC= # none\nD=#e") == {"A": "b", "B": "c#d", "C": "", "D": "#e"}


def test_a_stray_secret_is_not_quoted_as_a_name():
    with pytest.raises(InvalidInput, match=r"^data has a line with an unknown name and no value$"):
        dns_providers.environment(plugin("rfc2136", "c2VjcmV0cw=="), ["RFC2136_TSIG_SECRET"])


@pytest.mark.parametrize("line", ["hunter2", "\tdata CF_Token=hunter2", f"\tdata {encode_data('hunter2')}"])
def test_a_problem_does_not_quote_a_secret(line):
    problems = list(check_file(f"dns: office\n\tapi cf\n{line}\n".encode()))
    assert [problem.line for problem in problems] == [3] and "hunter2" not in str(problems)


def test_too_much_data_is_refused():
    with pytest.raises(InvalidInput, match="longer than"):
        plugin("cf", "A=" + "x" * acme_plugins.DATA_MAX)


@pytest.mark.parametrize("api", dns_providers.TRANSLATIONS)
async def test_lego_knows_every_translated_variable(api):
    table = dns_providers.TRANSLATIONS[api]
    found = await lego.environment(plugin(api, "".join(f"{name}=of {name}\n" for name in table.variables)))
    assert all(found[new] == f"of {old}" for old, new in table.variables.items() if new)
    assert "30" in found.values(), "the validation delay is applied"


def test_secrets_are_removed_from_errors():
    error = "Get https://dns.example/update?domains=n1&token=a%2Fb+c: refused a/b c"
    assert dns_providers.redact(error, {"DUCKDNS_TOKEN": "a/b c", "DUCKDNS_TTL": "1"}) == (
        "Get https://dns.example/update?domains=n1&token=***: refused ***"
    )
