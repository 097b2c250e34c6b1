"""Request parameters: the conventions that existing clients rely on, and limits."""

import pytest

from gateway.errors import ApiError
from gateway.handlers.shared_parameters import NODE, SID, STORAGE
from gateway.parameters import NAMES_MAX, check, decode_body, decode_pairs, merge
from gateway.schema import Schema, flag, integer, many, number, text, words
from kvorum.acme import ACCOUNT_NAME

SCHEMAS: dict[str, Schema] = {
    "vmid": integer(minimum=100, maximum=999_999_999),
    "start": flag(optional=True),
    "full": flag(default=False),
    "limit": integer(optional=True, minimum=0),
    "ratio": number(optional=True),
    "type": text(optional=True, choices=("vm", "ct")),
    "name": text(optional=True, pattern="[a-z]+", max_length=5),
    "delete": words(optional=True),
    "command": many(text(), optional=True),
    "net[n]": text(optional=True),
}


def checked(query: str, path: dict[str, str] | None = None) -> dict[str, object]:
    return check(merge({"vmid": "100"} if path is None else path, decode_pairs(query)), SCHEMAS)


def errors(query: str, path: dict[str, str] | None = None) -> dict[str, str]:
    with pytest.raises(ApiError) as caught:
        checked(query, path)
    assert (caught.value.status, caught.value.reason) == (400, "Parameter verification failed.")
    return caught.value.errors


@pytest.mark.parametrize("word", ["1", "yes", "on", "true", "TRUE", "On"])
def test_flag_accepts_all_true_spellings(word: str) -> None:
    assert checked(f"start={word}")["start"] is True


@pytest.mark.parametrize("word", ["0", "no", "off", "false", "False"])
def test_flag_accepts_all_false_spellings(word: str) -> None:
    assert checked(f"start={word}")["start"] is False


def test_values_are_typed_and_defaults_applied() -> None:
    assert checked("limit=5&ratio=1.5&type=vm&net0=virtio&net12=e1000") == {
        "vmid": 100,
        "limit": 5,
        "ratio": 1.5,
        "type": "vm",
        "net0": "virtio",
        "net12": "e1000",
        "full": False,
    }


def test_each_invalid_parameter_has_own_error() -> None:
    found = errors("start=maybe&limit=abc&type=disk&name=toolong&nonsense=1&net=1&net01=1&ratio=nan", {})
    assert found["start"] == "type check ('boolean') failed - got 'maybe'"
    assert found["limit"] == "type check ('integer') failed - got 'abc'"
    assert found["ratio"] == "type check ('number') failed - got 'nan'"
    assert "enumeration 'vm, ct'" in found["type"]
    assert "5 characters" in found["name"]
    assert found["vmid"] == "property is missing and it is not optional"
    for unknown in ("nonsense", "net", "net01"):
        assert "not defined in schema" in found[unknown]


@pytest.mark.parametrize(("value", "said"), [("99", "minimum"), ("1000000000", "maximum"), ("9" * 25, "type check")])
def test_out_of_range_numbers_are_rejected(value: str, said: str) -> None:
    assert said in errors("", {"vmid": value})["vmid"]


def test_only_list_parameters_may_be_repeated() -> None:
    assert checked("command=ls&command=-l")["command"] == ["ls", "-l"]
    assert checked("command=ls")["command"] == ["ls"]
    assert checked("delete=net0&delete=scsi1")["delete"] == "net0,scsi1"
    assert "type check" in errors("limit=1&limit=2")["limit"]


def test_path_parameter_may_be_repeated_with_same_value() -> None:
    assert checked("vmid=100")["vmid"] == 100
    assert "vmid" in errors("vmid=101")


def test_cache_busting_parameter_is_dropped() -> None:
    assert "_dc" not in checked("_dc=1234567")


def test_json_and_form_bodies_are_equivalent() -> None:
    form = decode_body(
        "application/x-www-form-urlencoded; charset=UTF-8", b"limit=3&start=1&command=a&command=b&name=x%20y"
    )
    body = b'{"limit": 3, "start": true, "command": ["a", "b"], "name": "x y", "type": null}'
    assert merge({}, decode_body("application/json", body)) == {
        "limit": 3,
        "start": True,
        "command": ["a", "b"],
        "name": "x y",
    }
    assert check(merge({"vmid": "100"}, form[:4]), SCHEMAS) == check(
        merge({"vmid": "100"}, decode_body("application/json", body)[:4]), SCHEMAS
    )


@pytest.mark.parametrize(
    ("content_type", "body", "status"),
    [
        ("application/json", b"[1]", 400),
        ("application/json", b"{", 400),
        ("application/json", b"[" * 100_000, 400),
        ("application/json", b'{"a": {"b": 1}}', 400),
        ("application/json", b'{"a": [[1]]}', 400),
        ("application/json", b'{"a": "\xff"}', 400),
        ("application/x-www-form-urlencoded", b"a=%ff", 400),
        ("application/x-www-form-urlencoded", b"a=\xff", 400),
        ("application/x-www-form-urlencoded", b"&".join([b"a=1"] * (NAMES_MAX + 1)), 400),
        ("text/xml", b"<a/>", 501),
    ],
)
def test_malformed_body_is_rejected(content_type: str, body: bytes, status: int) -> None:
    with pytest.raises(ApiError) as caught:
        decode_body(content_type, body)
    assert caught.value.status == status


def test_empty_body_has_no_parameters_for_any_content_type() -> None:
    assert decode_body("", b"") == decode_body("text/xml", b"") == []


@pytest.mark.parametrize(
    ("schema", "rule"),
    [
        (
            STORAGE,
            "use only letters, digits and '-_.', starting with a letter, ending with a letter or digit "
            "(at least 2 characters)",
        ),
        (NODE, "use only letters, digits and '-', ending with a letter or digit"),
        (text(pattern=ACCOUNT_NAME), "use only letters, digits and '-_', starting with a letter (2 to 64 characters)"),
        (SID, f"the expected format is: {SID.description}"),
    ],
)
def test_a_pattern_mismatch_states_the_rule(schema: Schema, rule: str) -> None:
    with pytest.raises(ApiError) as caught:
        check(merge({}, decode_pairs("name=Data+Disk")), {"name": schema})
    assert caught.value.errors == {"name": f"value does not match the regex pattern: {rule}"}
