"""Pure formatting of API results as Proxmox VE's `--output-format` does: text tables, JSON and YAML."""

import json
from collections.abc import Iterator, Mapping, Sequence
from typing import Any

from gateway.schema import Schema, flag, text

OPTIONS: dict[str, Schema] = {
    "output-format": text("Output format", optional=True, choices=("text", "json", "json-pretty", "yaml")),
    "noborder": flag("Leave out the table's borders", optional=True),
    "noheader": flag("Leave out the table's header", optional=True),
    "human-readable": flag("Show sizes, times and percentages with units. Default: 1", optional=True),
    "quiet": flag("Do not print the result", optional=True),
}

# The leading columns of lists, in Proxmox VE's order, since scripts select them by position. Others follow by name.
_COLUMNS = {
    "/access/acl": "path roleid type ugid propagate",
    "/access/domains": "realm type comment tfa",
    "/access/groups": "groupid comment users",
    "/access/roles": "roleid privs special",
    "/access/users": "userid comment email enable expire firstname groups keys lastname realm-type",
    "/access/users/{userid}/token": "tokenid comment expire privsep",
    "/cluster/ha/rules": "rule",
    "/cluster/resources": "id type",
    "/nodes": "node status",
    "/nodes/{node}/ceph/pool": "pool_name size min_size pg_num pg_num_min pg_num_final pg_autoscale_mode target_size "
    "target_size_ratio crush_rule_name percent_used bytes_used",
    "/nodes/{node}/lxc": "status vmid",
    "/nodes/{node}/qemu": "status vmid",
    "/nodes/{node}/storage": "content storage type",
    "/nodes/{node}/storage/{storage}/content": "format size volid",
    "/pools": "poolid comment",
    "/storage": "storage",
}
_SIZES = frozenset(
    ("avail", "disk", "diskread", "diskwrite", "maxdisk", "maxmem", "maxswap", "mem", "memhost", "netin", "netout",
     "size", "total", "used")
)  # fmt: skip
# For the top, the line below the header, the lines between rows and the bottom: left end, fill, junction, right end.
_RULES = {True: ("┌─┬┐", "╞═╪╡", "├─┼┤", "└─┴┘"), False: ("+-++", "+=++", "+-++", "+-++")}


def pretty_json(data: Any) -> str:
    return json.dumps(data, sort_keys=True, ensure_ascii=False, indent=3, separators=(",", " : "))


def _compact_json(data: Any) -> str:
    return json.dumps(data, sort_keys=True, ensure_ascii=False, separators=(",", ":"))


def format_for_pipe(data: Any) -> list[str]:
    """Return a list or an object as JSON, and a scalar as it is."""
    if isinstance(data, dict | list):
        return [json.dumps(data, indent=2, ensure_ascii=False)]
    return format_result(data, {})


def is_text(options: Mapping[str, Any]) -> bool:
    return bool(options.get("output-format", "text") == "text")


def format_result(data: Any, options: Mapping[str, Any], *, path: str = "", is_utf8: bool = True) -> list[str]:
    """Return the lines that show the result of the operation at `path`."""
    if data is None or options.get("quiet"):
        return []
    match options.get("output-format"):
        case "json":
            return [_compact_json(data)]
        case "json-pretty":
            return [pretty_json(data)]
        case "yaml":
            import yaml

            return [yaml.safe_dump(data, explicit_start=True, allow_unicode=True).removesuffix("...\n").rstrip("\n")]
    if "/ceph/pool" in path:
        # A pool's size is its number of copies.
        options = {**options, "human-readable": False}
    has_units = options.get("human-readable", True)
    if isinstance(data, dict):
        rows = [{"key": key, "value": _cell(key, value, has_units)} for key, value in data.items() if value is not None]
        return list(table(rows, ("key", "value"), options, is_utf8=is_utf8))
    if not isinstance(data, list):
        return [str(data)]
    if not all(isinstance(row, dict) for row in data):
        return list(table([{"value": one} for one in data], ("value",), {**options, "noheader": True}, is_utf8=is_utf8))
    keys, leading = {key for row in data for key in row}, _COLUMNS.get(path, "").split()
    # `pvesh ls` has other rows for the same path.
    leading = leading if keys.intersection(leading) else []
    columns = [*leading, *sorted(keys - set(leading))]
    return list(table(data, columns, options, is_utf8=is_utf8)) if data and columns else []


def table(
    rows: Sequence[Mapping[str, Any]], columns: Sequence[str], options: Mapping[str, Any], *, is_utf8: bool
) -> Iterator[str]:
    """Draw rows sorted by `sort-key` or their first column. Columns of numbers are aligned to the right."""
    has_units, has_border = options.get("human-readable", True), not options.get("noborder")
    numeric = [{_is_number(row[key]) for row in rows if row.get(key) is not None} == {True} for key in columns]
    by = options.get("sort-key", columns[0])
    is_numeric = numeric[columns.index(by)]
    ordered = sorted(rows, key=lambda row: (row.get(by) or 0) if is_numeric else str(row.get(by, "")))
    header = [[key] for key in columns]
    body = [[_cell(key, row.get(key), has_units).rstrip("\n").split("\n") for key in columns] for row in ordered]
    widths = [max(len(line) for row in (header, *body) for line in row[at]) for at in range(len(columns))]
    top, below_header, between, bottom = (
        left + junction.join(fill * (width + 2) for width in widths) + right
        for left, fill, junction, right in map(list, _RULES[is_utf8])
    )
    bar, rule = "│" if is_utf8 else "|", top
    for row in body if options.get("noheader") else (header, *body):
        if has_border:
            yield rule
        rule = below_header if row is header else between
        for number in range(max(map(len, row))):
            texts = [cell[number] if number < len(cell) else "" for cell in row]
            padded = [(str.rjust if numeric[at] else str.ljust)(one, widths[at]) for at, one in enumerate(texts)]
            yield f"{bar} {f' {bar} '.join(padded)} {bar}" if has_border else " ".join([*padded[:-1], texts[-1]])
    if has_border:
        yield bottom


def _is_number(value: Any) -> bool:
    return isinstance(value, int | float)


def _cell(key: str, value: Any, has_units: bool) -> str:
    if isinstance(value, dict | list):
        return _compact_json(value)
    if has_units and _is_number(value):
        if key in _SIZES:
            power = min(max(int(value).bit_length() - 1, 0) // 10, 5)
            return f"{value / 1024**power:.2f} {('B', 'KiB', 'MiB', 'GiB', 'TiB', 'PiB')[power]}"
        if key in ("cpu", "used_fraction"):
            return f"{value * 100:.2f}%"
        if key == "uptime":
            return _duration(int(value))
    return "" if value is None else str(value)


def _duration(seconds: int) -> str:
    parts = []
    for unit, length in (("w", 604800), ("d", 86400), ("h", 3600), ("m", 60), ("s", 1)):
        count, seconds = divmod(seconds, length)
        parts += [f"{count}{unit}"] if count else []
    return " ".join(parts) or "0s"
