"""The steps and output layouts of `pvenode`, `pvesr` and `pve-firewall`."""

import time
from typing import TYPE_CHECKING, Any

import rich_click as click

from gateway.shell.formats import format_result, is_text, pretty_json
from gateway.shell.inputs import file_text, is_utf8
from gateway.shell.layouts import Lines, Row, Rows
from gateway.shell.verb import Parameters, Verb
from kvorum.config.problems import Problem
from kvorum.errors import NoQuorum, NotFound, PermissionDenied
from kvorum.firewall.scope import CLUSTER, Scope

if TYPE_CHECKING:
    from gateway.shell.api import Api


def node_config(settings: Row) -> Lines:
    """List a node's settings in the format of its config file."""
    yield from (f"#{line}" for line in settings.get("description", "").splitlines())
    yield from (f"{key}: {settings[key]}" for key in sorted(settings.keys() - {"description", "digest", "warnings"}))


def task_log(api: "Api", verb: Verb, given: Parameters) -> list[str]:
    """Return the whole log, which the operation returns in pages."""
    return list(api.session.client.tasks.log(given["upid"]))


def names(rows: Rows) -> Lines:
    yield from (row["name"] for row in rows)


def as_json(result: Any) -> Lines:
    yield pretty_json(result)


def certificates(api: "Api", verb: Verb, given: Parameters) -> Any:
    """Return the certificates, or in text format print a table of each one's properties, which scripts search."""
    rows = api.call(verb.route, given)
    if not is_text(api.output):
        return rows
    for row in rows:
        for line in format_result(row | {"pem": None}, {**api.output, "noheader": True}, is_utf8=is_utf8()):
            click.echo(line)
    return None


def set_certificate(api: "Api", verb: Verb, given: Parameters) -> Any:
    return api.call(
        verb.route, given | {name: file_text(given[name]) for name in ("certificates", "key") if name in given}
    )


def _in_order(jobs: Rows) -> Rows:
    return sorted(jobs, key=lambda job: (job["guest"], job["jobnum"]))


def replication_jobs(jobs: Rows) -> Lines:
    layout = "{:<20} {:<20} {:>10} {:>5} {:>8}"
    yield layout.format("JobID", "Target", "Schedule", "Rate", "Enabled")
    for job in _in_order(jobs):
        enabled = "no" if job.get("disable") else "yes"
        target = f"local/{job['target']}"
        yield layout.format(job["id"], target, job.get("schedule", "*/15"), job.get("rate", "-"), enabled)


def replication_status(jobs: Rows) -> Lines:
    layout = "{:<10} {:<10} {:<20} {:>20} {:>20} {:>10} {:>10} {}"
    yield layout.format("JobID", "Enabled", "Target", "LastSync", "NextSync", "Duration", "FailCount", "State")
    for job in _in_order(jobs):
        is_due = 0 < job.get("next_sync", 0) <= time.time()
        # Monitors look for OK, so a job that cannot run must not show it.
        failure = job.get("error") or job.get("problem") or ("unknown" if job.get("state") == "unknown" else "")
        yield layout.format(
            job["id"],
            "No" if job.get("disable") else "Yes",
            f"local/{job['target']}",
            _date(job.get("last_sync")),
            "pending" if is_due else _date(job.get("next_sync")),
            job.get("duration") or "-",
            job.get("fail_count", 0),
            "SYNCING" if job.get("state") == "running" else " ".join(failure.split()) or "OK",
        )


def _date(time_s: int | None) -> str:
    return time.strftime("%Y-%m-%d_%H:%M:%S", time.localtime(time_s)) if time_s else "-"


def firewall_status(api: "Api", verb: Verb, given: Parameters) -> str:
    """Return the status line, and print the problems of an enabled firewall to standard error."""
    status = api.call(verb.route, given)
    own_files = (CLUSTER.path, Scope("node", api.node).path)
    invalid = [*_file_problems(api, "firewall"), *_file_problems(api, own_files[1])] if status["datacenter"] else []
    problems = status["problems"] if status["datacenter"] else status["problems"][:1] if status["failed"] else []
    for problem in dict.fromkeys([*problems, *map(str, invalid)]):
        click.echo(f"warning: {problem}", err=True)
    # Monitors look for "enabled/running", which must mean that this node filters as configured.
    if status["failed"] or (status["datacenter"] and not status["active"]):
        state = "stopped"
    elif any(one.path in own_files and not one.is_warning for one in invalid):
        state = "degraded"
    else:
        state = "running"
    pending = " (pending changes)" if status["unconfirmed"] else ""
    return f"Status: {'enabled' if status['datacenter'] else 'disabled'}/{state}{pending}"


def _file_problems(api: "Api", path: str) -> list[Problem]:
    try:
        found = api.session.client.config.check(path).problems
    except NotFound:
        return []
    except (NoQuorum, PermissionDenied) as error:
        return [Problem(path, 0, f"not checked: {error.message}", is_warning=True)]
    return [Problem(one.path, one.line, one.cause, is_warning=one.warning) for one in found]
