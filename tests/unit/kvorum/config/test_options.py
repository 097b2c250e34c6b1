import json
import runpy
from pathlib import Path

import pytest

from kvorum.config import options
from kvorum.config.guest import DRIVE_BUSES
from kvorum.config.options.values import check_value, normalise
from kvorum.errors import InvalidInput

ROOT = Path(__file__).parents[4]


def test_the_reference_pages_are_current():
    pages = runpy.run_path(str(ROOT / "tools/option-reference"))["PAGES"]
    stale = [
        name for name, page in pages.items() if (ROOT / "docs/reference" / name).read_text() != "\n".join(page()) + "\n"
    ]
    assert not stale, "run 'make reference'"


def test_a_list_is_checked_by_item_and_stored_with_its_separator():
    option = options.Option("content", "string", "", choices=("iso", "backup"), separator=";")
    assert check_value(option, "content", "iso, backup") == []
    assert normalise(option, "iso,backup iso") == "iso;backup"
    with pytest.raises(InvalidInput, match="invalid content 'isos': use one of iso, backup"):
        check_value(option, "content", "backup,isos")


def test_errors_do_not_quote_a_secret():
    with pytest.raises(InvalidInput) as caught:
        check_value(options.Option("key", "string", "", pattern="[0-9]+", secret=True), "key", "hunter2")
    assert "hunter2" not in str(caught.value)


def test_a_file_is_redacted_in_every_section():
    content = b"cipassword: a1\rname: x\n#cipassword=a2\n[PENDING]\n cipassword : a3\n[old]\ncipassword: a4"
    redacted = options.redact_file(content)
    assert "name: x" in redacted and not any(f"a{number}" in redacted for number in range(1, 5))


@pytest.mark.parametrize("kind", ["vm", "ct"])
def test_keys_are_declared_once_and_defaults_are_valid(kind):
    keys = [key for option in options.OPTIONS[kind] for key in option.keys]
    assert len(keys) == len(set(keys))
    for option in options.OPTIONS[kind]:
        if option.default:
            assert options.check_setting(kind, option.keys[0], option.default) == []


def test_the_web_ui_knows_the_same_drive_buses():
    assert f'DRIVE_BUSES = "{"|".join(DRIVE_BUSES)}";' in (ROOT / "web/src/pages/guest/config.ts").read_text()


@pytest.mark.parametrize(
    ("value", "warning"),
    [
        ("name=eth0,ip6=2001:db8::5", "2001:db8::5 has no prefix length"),
        ("name=eth0,ip=192.0.2.5/24,gw=192.0.2.5", "192.0.2.5 is the guest's own address"),
        ("name=eth0,ip6=2001:db8::5/64,gw6=2001:DB8:0::5", "is the guest's own address"),
        ("name=eth0,ip=192.0.2.5/32,gw=192.0.2.1,ip6=auto", ""),
    ],
)
def test_a_doubtful_address_is_accepted_with_a_warning(value, warning):
    found = check_value(options.find("ct", "net0"), "net0", value)
    assert len(found) == bool(warning) and warning in "".join(found)


def test_every_declaration_can_be_listed_as_json():
    listed = json.loads(json.dumps([option.as_dict() for table in options.OPTIONS.values() for option in table]))
    assert {"net", "ipconfig"} <= {option["name"] for option in listed}
