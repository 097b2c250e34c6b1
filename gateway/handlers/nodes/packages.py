"""`/nodes/{node}/apt`: updates, changelogs, package versions and repositories, and the need for a reboot."""

from gateway.call import Call
from gateway.handlers.shared_parameters import NODE_PATH, TASK
from gateway.operation import HandlingNode, Operation
from gateway.rpc_operation import rpc_operation
from gateway.schema import Schema, Value, flag, integer, many, record, text
from kvorum.ids import node_resource
from kvorum.v1 import system_pb2 as pb

_APT = "/nodes/{node}/apt"
INDEX_KEYS = {_APT: "id"}


def _package(one: pb.SystemPackage) -> dict[str, Value]:
    return {
        "Package": one.name,
        "Version": one.version,
        **({"OldVersion": one.old_version} if one.old_version else {}),
        "Title": one.title,
        "Description": one.description,
        "Origin": one.origin,
        "Section": one.section,
        "Priority": one.priority,
        "Arch": one.arch,
    }


async def _updates(call: Call) -> Value:
    request = pb.ListPackageUpdatesRequest(node=node_resource(call.text("node")))
    response = await call.agent.ask(request)
    # Monitoring tools count the rows as pending updates.
    return [
        _package(one) | {"Action": one.action, "Security": int(one.security), "NeedsReboot": int(one.needs_reboot)}
        for one in response.packages
        if call.flag("all") or one.action not in ("keep", "remove")
    ]


def _versions(response: pb.ListPackageVersionsResponse) -> Value:
    running: dict[str, Value] = {"RunningKernel": response.running_kernel, "ManagerVersion": response.running_version}
    return [
        _package(one) | {"CurrentState": one.state} | (running if one.name == "kvorum" else {})
        for one in response.packages
    ]


def _repository(one: pb.AptRepository, form: str) -> Value:
    row: dict[str, Value] = {
        "Types": list(one.types),
        "URIs": list(one.uris),
        "Suites": list(one.suites),
        "FileType": form,
        "Enabled": int(one.enabled),
    }
    optional: dict[str, Value] = {
        "Components": list(one.components),
        "Options": [{"Key": option.key, "Values": list(option.values)} for option in one.options],
        "Comment": one.comment,
    }
    return row | {name: value for name, value in optional.items() if value}


def _repositories(response: pb.ListAptRepositoriesResponse) -> Value:
    return {
        "digest": response.digest,
        "files": [
            {
                "path": file.path,
                "file-type": file.format,
                "digest": list(file.digest),
                "repositories": [_repository(one, file.format) for one in file.repositories],
            }
            for file in response.files
            if not file.error
        ],
        "errors": [{"path": file.path, "error": file.error} for file in response.files if file.error],
        "infos": [
            {"path": file.path, "index": str(index), "property": "Suites", "kind": "warning", "message": one.warning}
            for file in response.files
            for index, one in enumerate(file.repositories)
            if one.warning
        ],
        "standard-repos": [
            {"handle": one.handle, "name": one.title, **({"status": 1} if one.enabled else {})}
            for one in response.standard
        ],
    }


_PACKAGE: dict[str, Schema] = {
    **dict.fromkeys(("Package", "Title", "Description", "Origin", "Section", "Priority", "Arch"), text()),
    "Version": text("The version that apt would install"),
    "OldVersion": text("The installed version", optional=True),
}
_UPDATE = _PACKAGE | {
    "Action": text("upgrade, install or downgrade; with `all`, also remove or keep (held back)"),
    "Security": flag("From Debian's security archive"),
    "NeedsReboot": flag("Takes effect only after a reboot"),
}
_VERSION = _PACKAGE | {
    "CurrentState": text("dpkg's state, such as Installed"),
    "RunningKernel": text("Only for the package kvorum", optional=True),
    "ManagerVersion": text("The running agent's version; only for the package kvorum", optional=True),
}
_REPOSITORY = {
    **dict.fromkeys(("Types", "URIs", "Suites"), many(text())),
    "Components": many(text(), optional=True),
    "Options": many(record({"Key": text(), "Values": many(text())}), optional=True),
    "Comment": text(optional=True),
    "FileType": text("list or sources"),
    "Enabled": flag(),
}
_FILE = {"path": text(), "file-type": text(), "digest": many(integer()), "repositories": many(record(_REPOSITORY))}
_REPOSITORIES = {
    "digest": text("Changes with any of the files"),
    "files": many(record(_FILE)),
    "errors": many(record({"path": text(), "error": text()})),
    "infos": many(record(dict.fromkeys(("path", "index", "property", "kind", "message"), text()))),
    "standard-repos": many(record({"handle": text(), "name": text(), "status": flag("Enabled", optional=True)})),
}
_DIGEST = text("Fail if the files have changed since this digest was read", optional=True, max_length=80)


OPERATIONS = (
    Operation(
        method="GET", path=f"{_APT}/update", summary="List available updates", handler=_updates,
        rpc="SystemService/ListPackageUpdates", place=HandlingNode.named, result=many(record(_UPDATE)),
        parameters={**NODE_PATH, "all": flag("Also list packages that would be removed or held back", optional=True)},
    ),
    rpc_operation(
        "POST", f"{_APT}/update", "SystemService/RefreshPackageLists", "Refresh the package lists",
        parameters={"quiet": flag("Leave apt's output out of the task log", optional=True),
                    "notify": flag("Send a notification if there are new updates", optional=True)},
        result=TASK,
    ),
    rpc_operation(
        "GET", f"{_APT}/changelog", "SystemService/GetPackageChangelog", "Read a package's changelog",
        parameters={"name": text(max_length=240),
                    "version": text("Default: the one that apt would install", optional=True, max_length=200)},
        fields={"name": "package"}, result=text().source("text"),
    ),
    rpc_operation(
        "GET", f"{_APT}/versions", "SystemService/ListPackageVersions", "List the versions of important packages",
        result=many(record(_VERSION)), respond=_versions,
    ),
    rpc_operation(
        "GET", f"{_APT}/repositories", "SystemService/ListAptRepositories", "List apt's repositories",
        result=record(_REPOSITORIES), respond=_repositories,
    ),
    rpc_operation(
        "POST", f"{_APT}/repositories", "SystemService/UpdateAptRepository", "Enable or disable a repository",
        parameters={"path": text("The repository's file", max_length=4096), "digest": _DIGEST,
                    "index": integer("Its position in the file, from 0", minimum=0, maximum=1 << 20),
                    "enabled": flag(optional=True)},
        fields={"digest": "digest"},
    ),
    rpc_operation(
        "PUT", f"{_APT}/repositories", "SystemService/CreateAptRepository", "Add a standard repository",
        parameters={"handle": text("contrib or non-free-firmware", max_length=80), "digest": _DIGEST},
        fields={"digest": "digest"},
    ),
    rpc_operation(
        "GET", "/nodes/{node}/reboot-required", "SystemService/GetRebootStatus", "Check whether a node needs a reboot",
        result=record({"required": flag(), "reasons": many(text())}),
        respond=lambda response: {"required": int(bool(response.reasons)), "reasons": list(response.reasons)},
    ),
)  # fmt: skip
