"""The fixed output layouts of verbs. Scripts parse these, so columns and wording follow Proxmox VE."""

import shlex
from collections.abc import Iterator, Mapping, Sequence
from datetime import datetime
from typing import Any

from gateway.shell.formats import pretty_json
from kvorum.cli.guests.snapshot_verbs import snapshot_tree
from kvorum.cli.output import config_line

Row = Mapping[str, Any]
Rows = Sequence[Row]
Lines = Iterator[str]


def plain(result: Any) -> Lines:
    yield str(result)


def lines(result: Sequence[str]) -> Lines:
    yield from result


def _setting(key: str, value: object) -> str:
    return config_line(key, "**********" if key == "cipassword" else str(value))


def config(settings: Row) -> Lines:
    """List a guest's settings by name, then a container's raw LXC settings in their order."""
    if "\0" in settings.get("env", ""):
        settings = {**settings, "env": shlex.join(filter(None, settings["env"].split("\0")))}
    for key in sorted(settings.keys() - {"digest", "lxc"}):
        if "lxc" not in settings or not key.startswith("lxc."):
            yield _setting(key, settings[key])
    for key, value in settings.get("lxc", ()):
        yield f"{key}: {value}"


def pending(rows: Rows) -> Lines:
    for row in sorted(rows, key=lambda row: row["key"]):
        if row["key"] == "digest":
            continue
        if "value" in row:
            yield f"{'del' if row.get('delete') else 'cur'} {_setting(row['key'], row['value'])}"
        if "pending" in row:
            yield f"new {_setting(row['key'], row['pending'])}"


def fields(values: Row, indent: str = "") -> Lines:
    for key, value in sorted(values.items()):
        if isinstance(value, dict):
            yield f"{indent}{key}:"
            yield from fields(value, f"{indent}\t")
        elif isinstance(value, list):
            yield f"{indent}{key}:"
            yield from (f"{indent}\t{item}" for item in value)
        else:
            yield f"{indent}{key}: {value}"


def snapshots(rows: Rows) -> Lines:
    return snapshot_tree(
        [
            {
                "name": row["name"],
                "parent": row.get("parent", ""),
                "time": str(datetime.fromtimestamp(row["snaptime"])) if "snaptime" in row else "",
                "description": row.get("description", "").partition("\n")[0],
            }
            for row in rows
        ]
    )


def agent_result(answer: Any) -> Lines:
    result = answer.get("result", answer) if isinstance(answer, dict) else answer
    if result not in (None, {}, ""):
        yield pretty_json(result) if isinstance(result, dict | list) else str(result)


def storage_status(rows: Rows) -> Lines:
    width = max((len(row["storage"]) for row in rows), default=0) + 1
    layout = f"{{:<{width}}} {{:>10}} {{:>10}} {{:>15}} {{:>15}} {{:>15}} {{:>8}}"
    yield layout.format("Name", "Type", "Status", "Total (KiB)", "Used (KiB)", "Available (KiB)", "%")
    for row in sorted(rows, key=lambda row: row["storage"]):
        total, used, free = (row.get(key, 0) for key in ("total", "used", "avail"))
        state = "disabled" if not row["enabled"] else "active" if row["active"] else "inactive"
        share = f"{used / total if total else 0:.2%}" if row["enabled"] else "N/A"
        yield layout.format(row["storage"], row["type"], state, total // 1024, used // 1024, free // 1024, share)


def volumes(rows: Rows) -> Lines:
    width = max((len(row["volid"]) for row in rows), default=0)
    digits = max((len(str(row["size"])) for row in rows), default=1)
    layout = f"{{:<{width}}} {{:<7}} {{:<9}} {{:>{digits}}} {{}}"
    yield layout.format("Volid", "Format", "Type", "Size", "VMID")
    for row in sorted(rows, key=lambda row: "" if row.get("vmid") else row["format"]):
        yield layout.format(row["volid"], row["format"], row["content"], row["size"], row.get("vmid", "")).rstrip()


def created_volume(volid: str) -> Lines:
    yield f"successfully created '{volid}'"


def scan(rows: Rows) -> Lines:
    """List each row's name, and its detail if it has one."""
    cells = [list(row.values()) for row in rows]
    width = max((len(row[0]) for row in cells), default=0)
    for name, *details in cells:
        yield " ".join([name.ljust(width), *details]).rstrip()


def prune_marks(rows: Rows | None) -> Lines:
    if rows is None:
        return
    if not rows:
        yield "No backups found"
        return
    layout = f"{{:<{max(len(row['volid']) for row in rows) + 1}}} {{:>15}} {{:>10}}"
    yield layout.format("Backup", "Backup-ID", "Prune-Mark")
    for row in sorted(rows, key=lambda row: (row["vmid"], row["ctime"])):
        yield layout.format(row["volid"], f"{row['type']}/{row['vmid']}", row["mark"])


def templates(rows: Rows) -> Lines:
    yield f"{'NAME':<60} {'SIZE':<6}"
    for row in rows:
        yield f"{row['volid']:<60} {row['size'] / 2**20:.2f}MB"


def available_templates(rows: Rows) -> Lines:
    for row in sorted(rows, key=lambda row: (row["section"], row["template"])):
        yield f"{row['section']:<15} {row['template']:<60} {row.get('architecture', 'amd64')}"


def second_factors(rows: Rows, indent: str = "") -> Lines:
    """List one user's factors, or those of each user."""
    for number, row in enumerate(rows):
        if number:
            yield ""
        if "entries" in row:
            yield f"{row['userid']}:"
            yield from second_factors(row["entries"], "    ")
        else:
            yield f"{indent}{row['type'] + ':':<9} {row['id']}"
            yield f"{indent}    {row.get('description', '')}"


def ticket(login: Row) -> Lines:
    yield login["ticket"]


def ha_sections(rows: Rows) -> Lines:
    """List HA resources or groups in the format of their config file."""
    for row in sorted(rows, key=lambda row: str(row.get("sid") or row["group"])):
        name = "sid" if "sid" in row else "group"
        yield row["sid"] if name == "sid" else f"group: {row['group']}"
        yield from (f"\t{key} {row[key]}" for key in sorted(row.keys() - {name, "type", "digest"}))
        yield ""


def cluster_status(members: tuple[Rows, Rows]) -> Lines:
    """Show the sections of `corosync-quorumtool -siH` that apply to Raft."""
    cluster, nodes, votes = _membership(*members)
    expected, local = sum(votes.values()), next(row for row in nodes if row["local"])
    sections = {
        "Cluster information": {"Name": cluster["name"], "Transport": "raft", "Secure auth": "on"},
        "Quorum information": {
            "Date": datetime.now().ctime(),
            "Quorum provider": "kvorum",
            "Nodes": len(nodes),
            "Node ID": f"{local['nodeid']:#010x}",
            "Quorate": "Yes" if cluster["quorate"] else "No",
        },
        "Votequorum information": {
            "Expected votes": expected,
            "Highest expected": expected,
            "Total votes": sum(votes[row["name"]] for row in nodes),
            "Quorum": expected // 2 + 1,
            "Flags": "Quorate" if cluster["quorate"] else "",
        },
    }
    for title, values in sections.items():
        yield from (title, "-" * len(title), *(f"{label + ':':<17} {value}" for label, value in values.items()), "")
    yield from _member_table(nodes, votes, "#010x", "ip")


def cluster_nodes(members: tuple[Rows, Rows]) -> Lines:
    _, nodes, votes = _membership(*members)
    yield ""
    yield from _member_table(nodes, votes, "10", "name")


def _membership(status: Rows, configured: Rows) -> tuple[Row, Rows, dict[str, int]]:
    """Return the cluster's row, the online nodes and the votes of all nodes."""
    cluster = next(row for row in status if row["type"] == "cluster")
    nodes = [row for row in status if row["type"] == "node" and (row["online"] or row["local"])]
    return cluster, nodes, {row["name"]: int(row["quorum_votes"]) for row in configured}


def _member_table(nodes: Rows, votes: Mapping[str, int], id_format: str, label: str) -> Lines:
    yield from ("Membership information", "-" * 22, "    Nodeid      Votes Name")
    for row in sorted(nodes, key=lambda row: row["nodeid"]):
        yield f"{row['nodeid']:{id_format}} {votes[row['name']]:>10} {row[label]}{' (local)' if row['local'] else ''}"
