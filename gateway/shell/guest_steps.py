"""The verbs of `qm` and `pct` that take more than one call, or adjust their parameters."""

import os
import re
import shutil
import signal
import sys
import tempfile
import time
from collections.abc import Iterator, Mapping
from contextlib import ExitStack, contextmanager
from pathlib import Path
from threading import current_thread, main_thread
from typing import TYPE_CHECKING, Any

import rich_click as click

from gateway.errors import ApiError
from gateway.shell.inputs import with_unit
from gateway.shell.verb import Parameters, Verb
from kvorum.backup_names import parse_backup_name
from kvorum.cli.guests.common import print_notices
from kvorum.cli.guests.monitor import read_commands
from kvorum.config.backup import BACKUP_OPTIONS
from kvorum.config.guest import CONTAINER_VOLUME_KEY, UNUSED_KEY, VM_DISK_KEY
from kvorum.config.options.storage import DIRECTORIES, STORAGE_SCHEMAS, Content
from kvorum.config.properties import split_list
from kvorum.config.sizes import parse_size, render_size
from kvorum.errors import AlreadyExists, InvalidInput, NotFound, Refused, TaskFailed
from kvorum.node import AGENT_SOCKET

if TYPE_CHECKING:
    from gateway.shell.api import Api

VM, CT = "/nodes/{node}/qemu/{vmid}", "/nodes/{node}/lxc/{vmid}"
# The most that the guest agent operation accepts.
STDIN_MAX_BYTES = 64 * 1024
IMPORT_ATTEMPTS = 10
POLL_S = 0.25


def status(api: "Api", verb: Verb, given: Parameters) -> Any:
    is_verbose = given.pop("verbose", False)
    found = api.call(verb.route, given)
    return found if is_verbose else {"status": found.get("qmpstatus") or found["status"]}


def create_container(api: "Api", verb: Verb, given: Parameters) -> Any:
    if given.get("restore"):
        return api.call(verb.route, given)
    if given.get("ostemplate", "").startswith("/"):
        given["ostemplate"] = _template_id(api, Path(given["ostemplate"]))
    return api.call(verb.route, {"storage": "local", **given})


def _template_id(api: "Api", file: Path) -> str:
    for row in api.call("GET /storage"):
        if "path" in row and file.parent.resolve() == Path(row["path"], DIRECTORIES[Content.vztmpl]).resolve():
            return f"{row['storage']}:{Content.vztmpl}/{file.name}"
    remedy = "upload it with 'kvorum volume upload', or copy it to /var/lib/vz/template/cache"
    raise InvalidInput(f"{file} is not in the template directory of a storage", remedy=remedy)


def update(api: "Api", verb: Verb, given: Parameters) -> None:
    """Change a guest's settings, and report those that are pending or have a warning."""
    changes = {key: value for key, value in given.items() if key not in ("vmid", "digest", "skiplock")}
    if not changes:
        raise InvalidInput("no options specified")
    if verb.waits and verb.route.endswith(f"{VM}/config"):
        shown = {key: int(value) if isinstance(value, bool) else value for key, value in changes.items()}
        shown |= {"cipassword": "<hidden>"} if "cipassword" in shown else {}
        click.echo(f"update VM {given['vmid']}: {' '.join(f'-{key} {shown[key]}' for key in sorted(shown))}")
    api.call(verb.route, given)
    if not api.running_task:
        print_notices(api.session.client.guests.get(given["vmid"]))


def resize(api: "Api", verb: Verb, given: Parameters) -> Any:
    return api.call(verb.route, given | {"size": with_unit(given["size"])})


def import_disk(api: "Api", verb: Verb, given: Parameters) -> list[str]:
    """Copy an image to a new volume, and add that to the VM as an unused disk or as `target-disk`."""
    vmid, storage, source = given["vmid"], given["storage"], given["source"]
    if Path(source).exists():
        # The agent has another working directory.
        source = str(Path(source).absolute())
    elif ":" not in source.partition("/")[0]:
        raise NotFound(f"{source}: non-existent or non-regular file")
    if "," in source:
        raise InvalidInput(f"cannot import {source}: its path contains a comma", remedy="rename or move the file")
    target = "" if UNUSED_KEY.fullmatch(given.get("target-disk", "")) else given.get("target-disk", "")
    value = f"{storage}:0,import-from={source},format={_import_format(api, storage, given.get('format', ''))}"
    click.echo(f"importing disk '{given['source']}' to VM {vmid} ...")
    config = api.call(f"GET {VM}/config", {"vmid": vmid})
    for attempts_left in reversed(range(IMPORT_ATTEMPTS)):
        key, digest = target or next(_free_unused_keys(config)), config["digest"]
        if key in config:
            raise AlreadyExists(f"VM {vmid} already has {key}", remedy="choose another --target-disk")
        try:
            api.call(verb.route, {"vmid": vmid, key: value, "digest": digest})
            break
        except TaskFailed:
            # A concurrent import may have taken the key.
            config = api.call(f"GET {VM}/config", {"vmid": vmid})
            if config["digest"] == digest or not attempts_left:
                raise
    imported = api.call(f"GET {VM}/config", {"vmid": vmid})[key]
    return [f"{key}: successfully imported disk '{imported if target else imported.partition(',')[0]}'"]


def _import_format(api: "Api", storage: str, wanted: str) -> str:
    """Choose the format as Proxmox VE does, because scripts predict the volume's name from it."""
    found = api.call("GET /storage/{storage}", {"storage": storage})
    schema = STORAGE_SCHEMAS.get(found["type"])
    if schema and "format" in schema.options:
        return wanted or str(found.get("format", "raw")).replace("subvol", "raw")
    usable = "qcow2" if found.get("snapshot-as-volume-chain") and wanted != "raw" else "raw"
    if wanted not in ("", usable):
        click.echo(f"storage '{storage}' cannot hold the format {wanted}; using {usable}", err=True)
    return usable


def _free_unused_keys(config: Mapping[str, Any]) -> Iterator[str]:
    yield from (key for number in range(256) if (key := f"unused{number}") not in config)
    raise Refused("the guest has 256 unused volumes", remedy="delete some of them first")


def rescan(api: "Api", verb: Verb, given: Parameters) -> None:
    """Add each guest's unreferenced volumes as unused disks, and correct the disk sizes of stopped guests."""
    guest_path = verb.route.split()[1].removesuffix("/config")
    guests = (
        [given["vmid"]]
        if "vmid" in given
        else sorted(row["vmid"] for row in api.call(f"GET {guest_path.removesuffix('/{vmid}')}"))
    )
    # Read the configs first, so that their digests reveal a task that attaches one of the volumes meanwhile.
    configs = {vmid: api.call(f"GET {guest_path}/config", {"vmid": vmid}) for vmid in guests}
    content = "images" if guest_path == VM else "rootdir"
    sizes: dict[str, int] = {}
    orphans: list[Any] = []
    for row in api.call("GET /nodes/{node}/storage", {"content": content, "enabled": True}):
        where = {"storage": row["storage"]}
        sizes |= {one["volid"]: one["size"] for one in api.call("GET /nodes/{node}/storage/{storage}/content", where)}
        orphans += api.call("GET /nodes/{node}/storage/{storage}/orphans", where)
    # Volumes in the trash are not listed as content.
    orphans = [one for one in orphans if one["volid"] in sizes and not re.search("-state-|cloudinit", one["volid"])]
    for vmid, config in configs.items():
        own = [one["volid"] for one in orphans if one["vmid"] == vmid]
        changes = {key: volid for volid, key in zip(sorted(own), _free_unused_keys(config), strict=False)}
        resized = dict(_with_true_sizes(config, sizes))
        if resized and api.call(f"GET {guest_path}/status/current", {"vmid": vmid})["status"] != "stopped":
            click.echo(f"guest {vmid} is not stopped: keeping the recorded size of {', '.join(resized)}", err=True)
            resized = {}
        changes |= resized
        for key, value in changes.items():
            click.echo(f"guest {vmid}: {'would set' if given.get('dryrun') else 'set'} {key} to {value}")
        if changes and not given.get("dryrun"):
            api.call(verb.route, {"vmid": vmid, "digest": config["digest"], **changes})


def _with_true_sizes(config: Mapping[str, Any], sizes: Mapping[str, int]) -> Iterator[tuple[str, str]]:
    for key, value in config.items():
        if (VM_DISK_KEY.fullmatch(key) or CONTAINER_VOLUME_KEY.fullmatch(key)) and "media=cdrom" not in value:
            volid, *options = value.split(",")
            recorded = [parse_size(one.removeprefix("size=")) for one in options if one.startswith("size=")]
            if sizes.get(volid) and recorded != [sizes[volid]]:
                others = (one for one in options if not one.startswith("size="))
                yield key, ",".join([volid, *others, f"size={render_size(sizes[volid])}"])


def agent_exec(api: "Api", verb: Verb, given: Parameters) -> Any:
    """Start a program through the guest agent. Return its status, or its PID if it does not exit in time."""
    guest, request = {"vmid": given["vmid"]}, {"command": given["command"]}
    if given.get("pass-stdin"):
        data = sys.stdin.buffer.read(STDIN_MAX_BYTES + 1)
        if len(data) > STDIN_MAX_BYTES:
            raise InvalidInput(f"standard input is larger than {STDIN_MAX_BYTES // 1024} KiB")
        request["input-data"] = data.decode()
    started = api.call(verb.route, guest | request)
    if not given["synchronous"]:
        return started
    deadline = time.monotonic() + given["timeout"]
    while not given["timeout"] or time.monotonic() < deadline:
        if (found := api.call(f"GET {VM}/agent/exec-status", guest | started))["exited"]:
            return found
        time.sleep(POLL_S)
    click.echo("timeout reached, returning pid", err=True)
    return started


def monitor(api: "Api", verb: Verb, given: Parameters) -> None:
    """Run monitor commands until the input ends. As in Proxmox VE, a failed one does not change the exit code."""
    api.call(f"GET {VM}/config", given)
    # Scripts and `expect` match Proxmox VE's greeting and prompt.
    click.echo(f"Entering QEMU Monitor for VM {given['vmid']} - type 'help' for help")
    for command in read_commands("qm> "):
        # The VM may have migrated since the last command.
        api.forget_owners()
        try:
            click.echo(api.call(verb.route, {**given, "command": command}), nl=False)
        except ApiError as error:
            reason = error.errors.get("command") or "; ".join(error.text.strip().splitlines())
            click.echo(f"ERROR: {reason}")


def serial_port(given: Parameters) -> Parameters:
    return {"vmid": given["vmid"], "port": given.get("iface", "serial0").removeprefix("serial")}


def without_environment(given: Parameters) -> Parameters:
    if given.pop("keep-env", False):
        remedy = "set the variables in the command: env NAME=VALUE PROGRAM"
        raise InvalidInput("the environment is passed only by root on the container's node", remedy=remedy)
    return given


def with_umask(given: Parameters) -> Parameters:
    os.umask(umask := os.umask(0))
    return given | {"umask": f"{umask:03o}"}


def back_up(api: "Api", verb: Verb, given: Parameters) -> None:
    if given.get("quiet"):
        api.log_to = ""
    if given.pop("stdout", False):
        _back_up_to_stdout(api, verb, given)
    else:
        api.call(verb.route, given)


def _back_up_to_stdout(api: "Api", verb: Verb, given: Parameters) -> None:
    """Back up one guest to a scratch directory, and copy the archive to standard output if that has succeeded."""
    if len(split_list(given.get("vmid", ""))) != 1 or given.get("cluster-config"):
        raise InvalidInput("--stdout takes exactly one guest, and nothing else")
    if given.get("storage") or given.get("dumpdir") or not verb.waits:
        raise InvalidInput("--stdout excludes --storage, --dumpdir and --no-wait")
    if api.session.endpoint().target != f"unix:{AGENT_SOCKET}" or given.get("node", api.node) != api.node:
        raise Refused("--stdout works only on the guest's node", remedy="run vzdump there")
    api.log_to = api.log_to and "stderr"
    parent = given.get("tmpdir") or BACKUP_OPTIONS["tmpdir"].default
    # Backup programs such as Bareos wait for this line before they read the archive.
    api.replaced_lines["INFO: creating vzdump archive "] = "INFO: sending archive to stdout"
    with _interrupt_on_termination(), tempfile.TemporaryDirectory(prefix="vzdump-stdout-", dir=parent) as directory:
        api.call(verb.route, given | {"dumpdir": directory})
        archives = [path for path in Path(directory).iterdir() if parse_backup_name(str(path))]
        if not archives:
            raise NotFound(f"guest {given['vmid']} is not on this node", remedy="run vzdump on its node")
        with archives[0].open("rb") as archive:
            shutil.copyfileobj(archive, sys.stdout.buffer)


@contextmanager
def _interrupt_on_termination() -> Iterator[None]:
    """Treat SIGTERM and SIGHUP like Ctrl-C, which cancels the task and runs the cleanup. An ignored one stays so."""
    with ExitStack() as restore:
        for number in (signal.SIGTERM, signal.SIGHUP):
            if current_thread() is main_thread() and signal.getsignal(number) is signal.SIG_DFL:
                restore.callback(signal.signal, number, signal.signal(number, signal.default_int_handler))
        yield


# The steps that need no task's result, and so accept `--no-wait`.
ENDING_WITH_TASK = (create_container, update, resize, back_up)
