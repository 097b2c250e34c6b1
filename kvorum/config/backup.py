"""The options of vzdump and of backup jobs, and their form in jobs.cfg. REST parameters and CLI flags derive from them."""

import re
from collections.abc import Callable, Collection, Iterable, Iterator, Mapping
from dataclasses import dataclass, replace
from urllib.parse import quote, unquote

from kvorum.config.calendar import parse_schedule
from kvorum.config.problems import Problem, did_you_mean
from kvorum.config.properties import parse_bool, parse_int, split_list
from kvorum.config.retention import parse_retention
from kvorum.config.sections import Section, SectionConfig
from kvorum.errors import InvalidInput
from kvorum.ids import parse_node_name, parse_storage_id, parse_vmid

JOBS_CFG = "jobs.cfg"
VZDUMP_CRON = "vzdump.cron"
JOB_TYPE = "vzdump"
VALUE_MAX = 32768
SELECTORS = ("vmid", "pool", "all")


@dataclass(frozen=True, slots=True)
class Setting:
    description: str
    type: type = str
    default: str = ""
    choices: tuple[str, ...] = ()
    check: Callable[[str], object] = str
    maximum: int = 2**31 - 1
    # Requires Sys.Modify on `/`.
    is_restricted: bool = False


def _guests(text: str) -> list[int]:
    return [parse_vmid(word) for word in split_list(text)]


def _absolute(text: str) -> None:
    if not text.startswith("/"):
        raise InvalidInput("the path must be absolute")


def render_notes(template: str, values: Mapping[str, str] | None = None) -> str:
    def expand(match: re.Match[str]) -> str:
        if match[1] is None:
            return "\n" if match[0] == r"\n" else "\\"
        if match[1] not in ("cluster", "guestname", "node", "vmid"):
            raise InvalidInput(f"unknown variable {match[0][:40]}", remedy="use cluster, guestname, node or vmid")
        return (values or {}).get(match[1], "")

    return re.sub(r"\{\{([^{}]*)\}\}|\\[n\\]", expand, template)


# Accepted from Proxmox VE's clients and files. A backup that has one of these warns with the reason.
NOT_APPLIED = {
    "mailto": "add a notification target instead",
    "fleecing": "overwritten blocks always go to 'tmpdir'",
    "performance": "disks are read sequentially",
    "pbs-change-detection-mode": "all files are read",
}
OPTIONS: Mapping[str, Setting] = {
    "vmid": Setting("Guests to back up.", check=_guests),
    "pool": Setting("Back up the guests in this pool."),
    "all": Setting("Back up all guests.", bool),
    "exclude": Setting("Back up all guests except these.", check=_guests),
    "cluster-config": Setting("Back up the cluster configuration.", bool, is_restricted=True),
    "storage": Setting("Storage that receives the backups.", default="local", check=parse_storage_id),
    "mode": Setting("How running guests are captured.", default="snapshot", choices=("snapshot", "suspend", "stop")),
    "compress": Setting("Compression; 0 is none and 1 is lzo.", default="0", choices=("0", "1", "gzip", "lzo", "zstd")),
    "zstd": Setting("zstd threads; 0 uses half of the cores.", int, maximum=256),
    "pigz": Setting("gzip threads; 0 and 1 use half of the cores.", int, maximum=256),
    "bwlimit": Setting("Limit in KiB/s, before compression.", int),
    "ionice": Setting("I/O priority of the reading process; 8 is idle.", int, "7", maximum=8, is_restricted=True),
    "exclude-path": Setting("Container files to skip, as shell patterns."),
    "stdexcludes": Setting("Skip a container's temporary and PID files.", bool, "1"),
    "notes-template": Setting("Notes; may use {{guestname}}, {{vmid}}, {{node}} and {{cluster}}.", check=render_notes),
    "protected": Setting("Protect the backups from pruning and deletion.", bool),
    "prune-backups": Setting(
        "Retention, such as keep-daily=7. Default: the storage's, then vzdump.conf's.", check=parse_retention
    ),
    "remove": Setting("Prune a guest's backups after a successful one.", bool, "1"),
    "script": Setting("Hook script.", check=_absolute, is_restricted=True),
    "tmpdir": Setting("Local directory for scratch files.", default="/var/tmp", check=_absolute, is_restricted=True),  # noqa: S108
    "lockwait": Setting("Minutes to wait for another backup on the node.", int, "180"),
    "stopwait": Setting("Minutes to wait for a guest to shut down.", int, "10"),
    "quiet": Setting("Do not print the log in the CLI.", bool),
    "mailnotification": Setting("When to notify.", default="always", choices=("always", "failure")),
    "notification-mode": Setting(
        "legacy-sendmail is not applied.", choices=("auto", "legacy-sendmail", "notification-system")
    ),
    "restore-test": Setting("Restore and boot a copy of each new backup.", bool, is_restricted=True),
    "restore-test-command": Setting("Shell command that must succeed in the copy."),
    "restore-test-storage": Setting("Storage for the copy. Default: the guest's.", check=parse_storage_id),
    "restore-test-timeout": Setting("Seconds to wait for the copy.", int, "300"),
    **{name: Setting(f"Not applied: {reason}.") for name, reason in NOT_APPLIED.items()},
}
JOB_OPTIONS: Mapping[str, Setting] = {
    "schedule": Setting("When to run, such as 21:00 or 'sat 2:30'.", check=parse_schedule),
    "enabled": Setting("Run on schedule.", bool, "1"),
    "repeat-missed": Setting("Catch up on a run that a node missed.", bool),
    "node": Setting("Run only on this node.", check=parse_node_name),
    "comment": Setting("Description."),
    **OPTIONS,
}


class BackupOptions(dict[str, str]):
    """Validated options. Indexing returns the default of an unset one. `exclude-path` has one pattern per line."""

    def __missing__(self, key: str) -> str:
        return JOB_OPTIONS[key].default

    def flag(self, key: str) -> bool:
        return self[key] == "1"

    def number(self, key: str) -> int:
        return int(self[key] or 0)

    def guests(self, key: str = "vmid") -> list[int]:
        return _guests(self[key])

    def select(self, vmids: Iterable[int], pool_members: Iterable[int]) -> list[int]:
        if self.flag("all") or self["exclude"]:
            return sorted(set(vmids) - set(self.guests("exclude")))
        return sorted(set(vmids) & {*self.guests(), *pool_members})

    def warnings(self) -> dict[str, str]:
        reasons = {key: reason for key, reason in NOT_APPLIED.items() if self[key] not in ("", "0", "enabled=0")}
        if self["notification-mode"] == "legacy-sendmail":
            reasons["notification-mode"] = NOT_APPLIED["mailto"]
        return {key: f"'{key}' is not applied: {reason}" for key, reason in reasons.items()}


def parse_options(values: Mapping[str, str], *, is_job: bool = False) -> BackupOptions:
    """Validate and normalise options. Raises InvalidInput."""
    known, options = JOB_OPTIONS if is_job else OPTIONS, BackupOptions()
    for key, value in sorted(values.items()):
        if key not in known:
            raise InvalidInput(f"unknown backup option {key[:40]!r}{did_you_mean(key, known)}", field=key[:40])
        try:
            if value.strip() or known[key].type is bool:
                options[key] = normalised(known[key], value.strip() or "1")
        except InvalidInput as error:
            raise InvalidInput(f"{key}: {error.message}", field=key, remedy=error.remedy) from None
    selections = sum(map(bool, (options.guests(), options["pool"], options.flag("all") or options["exclude"])))
    if selections > 1 or not (selections or options.flag("cluster-config")):
        raise InvalidInput("select guests with exactly one of vmid, pool and all", field="vmid")
    if is_job and not options["schedule"]:
        raise InvalidInput("a job needs a schedule", field="schedule", remedy="use one such as 21:00")
    return options


def normalised(setting: Setting, value: str) -> str:
    """Return a value in its stored form. Raises InvalidInput."""
    if len(value) > VALUE_MAX or "\0" in value:
        raise InvalidInput(f"the value is longer than {VALUE_MAX} characters or contains NUL")
    if setting.type is bool:
        return str(int(parse_bool(value)))
    if setting.type is int:
        return str(parse_int(value, minimum=0, maximum=setting.maximum))
    if setting.choices and value not in setting.choices:
        raise InvalidInput(f"invalid value {value[:40]!r}", remedy=f"use {', '.join(setting.choices)}")
    setting.check(value)
    return value


def job_values(section: Section) -> dict[str, str]:
    values = dict(section)
    if "exclude-path" in values:
        values["exclude-path"] = "\n".join(line.value for line in section.lines if line.key == "exclude-path")
    if "comment" in values:
        values["comment"] = unquote(values["comment"])
    return values


def parse_job(section: Section) -> BackupOptions | Problem:
    """Return a job's options, or the reason why it cannot run."""
    try:
        return section.errors[0] if section.errors else parse_options(job_values(section), is_job=True)
    except InvalidInput as error:
        return section.problem(error)


def with_options(section: Section, options: BackupOptions) -> Section:
    """Return the section with exactly these options, keeping its comments."""
    section = section.without("exclude-path", *(key for key in section if key not in options))
    for key, value in options.items():
        if key == "exclude-path":
            lines = (Section.of(JOB_TYPE, section.id, {key: one.strip()}).lines[-1] for one in value.splitlines())
            section = replace(section, lines=(*section.lines, *lines))
        else:
            section = section.set(key, quote(value, safe=" /,()'") if key == "comment" else value.replace("\n", r"\n"))
    return section


def check_cron(content: bytes, path: str) -> Iterator[Problem]:
    """Report the jobs in Proxmox VE's former job file. Comments and variables are no jobs."""
    for number, line in enumerate(content.splitlines(), 1):
        if not re.match(rb"\s*(#|\Z|\w+\s*=)", line):
            yield Problem(path, number, "jobs in this file are not run; move it with 'kvorum backup job create'")


def check_job_nodes(content: bytes, path: str, nodes: Collection[str]) -> Iterator[Problem]:
    for section in SectionConfig.load(content, path).of_type(JOB_TYPE):
        if (node := section.get("node")) and node not in nodes:
            yield section.problem(f"node '{node}' does not exist, so the job cannot run", "node")


def check_jobs(content: bytes, path: str) -> Iterator[Problem]:
    config = SectionConfig.load(content, path)
    yield from config.errors
    for section in config.sections:
        if section.type != JOB_TYPE:
            yield section.problem(f"jobs of type '{section.type}' are not run", is_warning=True)
        elif not isinstance(job := parse_job(section), Problem):
            yield from (section.problem(text, key, is_warning=True) for key, text in job.warnings().items())
        elif not section.errors:
            yield job
