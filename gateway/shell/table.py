"""The verbs of each shell command."""

from gateway.schema import Schema, flag, integer, many, text
from gateway.shell import guest_steps, layouts, node_steps, steps
from gateway.shell.ceph import PVECEPH
from gateway.shell.guest_steps import CT, VM
from gateway.shell.verb import Missing, Native, Program, Verb, missing
from kvorum.ids import VMID_MAX, VMID_MIN

_NODE = "/nodes/{node}"
_CONTENT = f"{_NODE}/storage/{{storage}}/content"
_VOLUME = f"{_CONTENT}/{{volume...}}"
_TOKEN = "/access/users/{userid}/token/{tokenid}"  # noqa: S105 - a path
_HA = "/cluster/ha"

_ID = integer("Guest ID", minimum=VMID_MIN, maximum=VMID_MAX)
_VMID = {"vmid": _ID}
_VOLID = {"volume": text("Volume ID")}
_VERBOSE = {"verbose": flag("Show details", optional=True)}
_COMMAND = {"command": many(text(), "Program and arguments")}
_KEEP_ENV = {"keep-env": flag("Pass on the environment. Default: 1 for root on the container's node", optional=True)}
_ATTRIBUTES = dict.fromkeys(("perms", "user", "group"), text(optional=True))
_TIMEOUT = {"timeout": integer("Seconds to wait", optional=True, minimum=0)}
_LINKS = {f"link{number}": text("This node's address on the cluster link", optional=True) for number in range(8)}
_MOVE = {"sid": text("HA resource ID"), "node": text("Target node")}
_INTERNAL = "Proxmox VE uses it internally"

Verbs = dict[str, Verb | Native | Missing]

# fmt: off


def _guest_verbs(path: str, noun: str) -> Verbs:
    """Return the verbs that `qm` and `pct` share."""
    snapshot = f"{path}/snapshot/{{snapname}}"
    return {
        **{name: Verb(f"POST {path}/status/{name}", "vmid")
           for name in ("start", "stop", "shutdown", "reboot", "suspend", "resume")},
        # The REST list has each node's last report, but a script needs to see the effect of its previous command.
        "list": Native(f"{noun} pve-list", "", "List this node's guests",
                       {"full": flag("Show paused VMs as such", optional=True)}),
        "status": Verb(f"GET {path}/status/current", "vmid", layouts.fields, run=guest_steps.status, options=_VERBOSE),
        "config": Verb(f"GET {path}/config", "vmid", layouts.config),
        "pending": Verb(f"GET {path}/pending", "vmid", layouts.pending),
        "destroy": Verb(f"DELETE {path}", "vmid"),
        "clone": Verb(f"POST {path}/clone", "vmid newid"),
        "migrate": Verb(f"POST {path}/migrate", "vmid target"),
        "snapshot": Verb(f"POST {path}/snapshot", "vmid snapname"),
        "listsnapshot": Verb(f"GET {path}/snapshot", "vmid", layouts.snapshots),
        "delsnapshot": Verb(f"DELETE {snapshot}", "vmid snapname"),
        "rollback": Verb(f"POST {snapshot}/rollback", "vmid snapname"),
        "unlock": Native(f"{noun} unlock", "vmid", "Remove a guest's lock", _VMID),
        "remote-migrate": Missing("guests cannot migrate between clusters; use a backup"),
    }


def _rescan(path: str) -> Verb:
    options = {"vmid": _ID.as_optional(), "dryrun": flag("Only show the changes", optional=True)}
    return Verb(f"PUT {path}/config", run=guest_steps.rescan, options=options, inherits=False,
                summary="Add unreferenced volumes as unused disks, and correct disk sizes")


def _collection(noun: str, path: str, key: str) -> Verbs:
    """Return the verbs for a collection under `/access`."""
    return {
        f"{noun} list": Verb(f"GET {path}", is_formatted=True),
        f"{noun} add": Verb(f"POST {path}", key),
        f"{noun} modify": Verb(f"PUT {path}/{{{key}}}", key),
        f"{noun} delete": Verb(f"DELETE {path}/{{{key}}}", key),
    }


_QM: Verbs = {
    **_guest_verbs(VM, "vm"),
    "create": Verb(f"POST {_NODE}/qemu", "vmid"),
    # POST runs as a task, so that an import can take any time.
    "set": Verb(f"POST {VM}/config", "vmid", run=guest_steps.update, summary="Update a virtual machine's config"),
    "template": Verb(f"POST {VM}/template", "vmid"),
    "reset": Verb(f"POST {VM}/status/reset", "vmid"),
    "sendkey": Verb(f"PUT {VM}/sendkey", "vmid key"),
    "monitor": Verb(f"POST {VM}/monitor", "vmid", run=guest_steps.monitor, options=_VMID, inherits=False,
                    summary="Run QEMU monitor commands from standard input"),
    "wait": Native("vm pve-wait", "vmid", "Wait until a virtual machine has stopped", _VMID | _TIMEOUT),
    "terminal": Native("vm console", "vmid", "Open a serial console",
                       {**_VMID, "iface": text("Serial port", optional=True, pattern="serial[0-3]")}, guest_steps.serial_port),
    "disk import": Verb(
        f"POST {VM}/config", "vmid source storage", layouts.lines, run=guest_steps.import_disk, inherits=False,
        summary="Import a disk image as an unused disk",
        options={**_VMID, "source": text("Path of the image"), "storage": text("Target storage"),
                 "format": text("Target format", optional=True, choices=("raw", "qcow2", "vmdk")),
                 "target-disk": text("Attach the disk under this key", optional=True,
                                     pattern="(ide|sata|scsi|virtio|efidisk|tpmstate|unused)[0-9]+")},
    ),
    "disk move": Verb(f"POST {VM}/move_disk", "vmid disk storage"),
    "disk rescan": _rescan(VM),
    "disk resize": Verb(f"PUT {VM}/resize", "vmid disk size", run=guest_steps.resize),
    "disk unlink": Verb(f"PUT {VM}/unlink", "vmid"),
    "cloudinit dump": Verb(f"GET {VM}/cloudinit/dump", "vmid type", layouts.plain),
    "cloudinit pending": Verb(f"GET {VM}/cloudinit", "vmid", layouts.pending),
    "cloudinit update": Verb(f"PUT {VM}/cloudinit", "vmid"),
    "guest cmd": Verb(f"POST {VM}/agent", "vmid command", layouts.agent_result),
    "guest passwd": Verb(f"POST {VM}/agent/set-user-password", "vmid username"),
    "guest exec": Verb(
        f"POST {VM}/agent/exec", "vmid command...", layouts.agent_result, run=guest_steps.agent_exec, inherits=False,
        options={**_VMID, **_COMMAND, "synchronous": flag("Wait for the program to exit", default=True),
                 "timeout": integer("Seconds to wait; 0 is unlimited", default=30, minimum=0),
                 "pass-stdin": flag("Send standard input to the program", optional=True)},
    ),
    "guest exec-status": Verb(f"GET {VM}/agent/exec-status", "vmid pid", layouts.agent_result),
    **missing("use 'kvorum import ova'", "import", "importovf"),
    **missing("libvirt runs QEMU; use 'virsh' on the domain kvorum-VMID", "showcmd"),
    **missing("EFI disks get the keys of the installed OVMF package", "enroll-efi-keys"),
    **missing(_INTERNAL, "cleanup", "mtunnel", "nbdstop", "vncproxy"),
}
_QM_ALIASES = {
    "importdisk": "disk import", "move-disk": "disk move", "move_disk": "disk move", "rescan": "disk rescan",
    "resize": "disk resize", "unlink": "disk unlink", "agent": "guest cmd",
}

_PCT: Verbs = {
    **_guest_verbs(CT, "ct"),
    "create": Verb(f"POST {_NODE}/lxc", "vmid ostemplate", run=guest_steps.create_container),
    "restore": Verb(f"POST {_NODE}/lxc", "vmid ostemplate", fixed={"restore": "1"}, summary="Restore a container"),
    "set": Verb(f"PUT {CT}/config", "vmid", run=guest_steps.update),
    "resize": Verb(f"PUT {CT}/resize", "vmid disk size", run=guest_steps.resize),
    "move-volume": Verb(f"POST {CT}/move_volume", "vmid volume storage target-vmid target-volume"),
    "rescan": _rescan(CT),
    # The operation returns no task, and gives up waiting for a large container.
    "template": Native("ct template", "vmid", "Convert a container to a template", _VMID, lambda given: given | {"yes": True}),
    "console": Native("ct console", "vmid", "Open a container's console", _VMID),
    "enter": Native("ct enter", "vmid", "Open a shell in a container", _VMID | _KEEP_ENV, guest_steps.without_environment),
    "exec": Native("ct exec", "vmid command...", "Run a command in a container", _VMID | _COMMAND | _KEEP_ENV,
                   guest_steps.without_environment),
    "push": Native("ct push", "vmid file destination", "Copy a file into a container",
                   {**_VMID, "file": text(), "destination": text(), **_ATTRIBUTES}, guest_steps.with_umask),
    "pull": Native("ct pull", "vmid path destination", "Copy a file out of a container",
                   {**_VMID, "path": text(), "destination": text(), **_ATTRIBUTES}),
    "mount": Native("ct mount", "vmid", "Lock a stopped container, and mount its volumes", _VMID),
    "unmount": Native("ct unmount", "vmid", "Unmount a container's volumes, and unlock it", _VMID),
    "fstrim": Native("ct trim", "vmid", "Discard the unused blocks of a container's volumes",
                     {**_VMID, "ignore-mountpoints": flag("Trim only the root file system", optional=True)}),
    "df": Missing("run it in the container with 'pct exec'"),
    **missing("stop the container, and run e2fsck on the path from 'pvesm path VOLUME'", "fsck"),
    **missing("use 'pct exec VMID -- grep Cpus_allowed_list /proc/1/status'", "cpusets"),
}

_KEEP: dict[str, Schema] = {
    "keep-all": flag("Keep all backups", optional=True),
    **{f"keep-{period}": integer(f"Number of {period} backups to keep", optional=True, minimum=0)
       for period in ("last", "hourly", "daily", "weekly", "monthly", "yearly")},
}
_SCANS = {"nfs": "server", "cifs": "server", "iscsi": "portal", "lvm": "", "lvmthin": "vg", "zfs": ""}
_PVESM: Verbs = {
    "add": Verb("POST /storage", "type storage", run=steps.add_storage),
    "set": Verb("PUT /storage/{storage}", "storage"),
    "remove": Verb("DELETE /storage/{storage}", "storage"),
    "status": Verb(f"GET {_NODE}/storage", "", layouts.storage_status, run=steps.storage_status),
    "list": Verb(f"GET {_CONTENT}", "storage", layouts.volumes),
    "alloc": Verb(f"POST {_CONTENT}", "storage vmid filename size", layouts.created_volume),
    "free": Verb(f"DELETE {_VOLUME}", "volume", run=steps.free_volume, options={"storage": text(optional=True)}),
    "path": Verb(f"GET {_VOLUME}", "volume", layouts.plain, run=steps.volume_path, options=_VOLID, inherits=False,
                 summary="Print a volume's path"),
    "extractconfig": Verb(f"GET {_NODE}/vzdump/extractconfig", "volume", layouts.plain),
    "prune-backups": Verb(f"DELETE {_NODE}/storage/{{storage}}/prunebackups", "storage", layouts.prune_marks,
                          run=steps.prune_backups, options={**_KEEP, "dry-run": flag("Only show the marks", optional=True)}),
    **{f"scan {kind}": Verb(f"GET {_NODE}/scan/{kind}", argument, layouts.scan) for kind, argument in _SCANS.items()},
    **missing("use 'proxmox-backup-client'", "scan pbs"),
    **missing("use 'kvorum volume download' and 'upload'", "export", "import"),
    **missing("Kvorum has no Perl storage plugins", "apiinfo"),
}

_PVEAM: Verbs = {
    "update": Verb(f"PUT {_NODE}/aplinfo", "", layouts.plain, run=steps.update_templates),
    "available": Verb(f"GET {_NODE}/aplinfo", "", layouts.available_templates, run=steps.available_templates, inherits=False,
                      options={"section": text("Only this section", optional=True)}, summary="List downloadable templates"),
    "download": Verb(f"POST {_NODE}/aplinfo", "storage template"),
    "list": Verb(f"GET {_CONTENT}", "storage", layouts.templates, fixed={"content": "vztmpl"},
                 summary="List the templates on a storage"),
    "remove": Verb(f"DELETE {_VOLUME}", "template_path", run=steps.remove_template, inherits=False,
                   options={"template_path": text("Volume ID")}, summary="Remove a template"),
}

_PVEUM: Verbs = {
    **_collection("user", "/access/users", "userid"),
    **_collection("group", "/access/groups", "groupid"),
    **_collection("role", "/access/roles", "roleid"),
    **_collection("realm", "/access/domains", "realm"),
    **_collection("pool", "/pools", "poolid"),
    "realm sync": Verb("POST /access/domains/{realm}/sync", "realm"),
    "user permissions": Verb("GET /access/permissions", "userid", is_formatted=True, run=steps.permissions),
    "user token list": Verb("GET /access/users/{userid}/token", "userid", is_formatted=True),
    "user token add": Verb(f"POST {_TOKEN}", "userid tokenid", is_formatted=True),
    "user token modify": Verb(f"PUT {_TOKEN}", "userid tokenid", is_formatted=True),
    "user token delete": Verb(f"DELETE {_TOKEN}", "userid tokenid", is_formatted=True),
    "user token permissions": Verb("GET /access/permissions", "userid tokenid", is_formatted=True, run=steps.permissions,
                                   options={"userid": text(), "tokenid": text()}),
    "user tfa list": Verb("GET /access/tfa/{userid}", "userid", layouts.second_factors, run=steps.list_second_factors,
                          options={"userid": text(optional=True)}),
    "user tfa delete": Verb("DELETE /access/tfa/{userid}/{id}", "userid", run=steps.delete_second_factors, inherits=False,
                            options={"userid": text(), "id": text("Default: all of them", optional=True)}),
    "user tfa unlock": Missing("second factors are never locked"),
    "acl list": Verb("GET /access/acl", is_formatted=True),
    "acl modify": Verb("PUT /access/acl", "path", fixed={"delete": "0"}, summary="Grant roles on a path"),
    "acl delete": Verb("PUT /access/acl", "path", fixed={"delete": "1"}, summary="Revoke roles on a path"),
    "passwd": Verb("PUT /access/password", "userid"),
    "ticket": Verb("POST /access/ticket", "username", layouts.ticket),
}
_PVEUM_ALIASES = {
    **{f"{noun}{short}": f"{noun} {verb}" for noun in ("user", "group", "role")
       for short, verb in (("add", "add"), ("mod", "modify"), ("del", "delete"))},
    "aclmod": "acl modify", "acldel": "acl delete", "user token remove": "user token delete",
}

_PVECM: Verbs = {
    "status": Verb("GET /cluster/status", "", layouts.cluster_status, run=steps.members),
    "nodes": Verb("GET /cluster/status", "", layouts.cluster_nodes, run=steps.members, summary="List the online nodes"),
    "create": Native("cluster init", "clustername", "Create a cluster", {"clustername": text(), **_LINKS}, steps.links),
    "add": Native("cluster join", "hostname token", "Join a cluster, with a token from 'kvorum cluster token'",
                  {"hostname": text(), "token": text(), **_LINKS}, steps.links),
    "delnode": Native("cluster remove", "node", "Remove a node from the cluster", {"node": text()}),
    **missing("Raft always needs a majority; if that is lost permanently, use 'kvorum cluster recover'", "expected"),
    **missing("join a third host with 'kvorum cluster join --witness'", "qdevice"),
    **missing("nodes renew their certificates themselves", "updatecerts"),
    **missing(_INTERNAL, "addnode", "apiver", "keygen", "mtunnel"),
}

_HA_MANAGER: Verbs = {
    "status": Verb(f"GET {_HA}/status/current", "", layouts.lines, run=steps.ha_status, options=_VERBOSE),
    "config": Verb(f"GET {_HA}/resources", "", layouts.ha_sections),
    "add": Verb(f"POST {_HA}/resources", "sid"),
    "set": Verb(f"PUT {_HA}/resources/{{sid}}", "sid"),
    "remove": Verb(f"DELETE {_HA}/resources/{{sid}}", "sid"),
    "groupconfig": Verb(f"GET {_HA}/groups", "", layouts.ha_sections),
    "groupadd": Verb(f"POST {_HA}/groups", "group"),
    "groupset": Verb(f"PUT {_HA}/groups/{{group}}", "group"),
    "groupremove": Verb(f"DELETE {_HA}/groups/{{group}}", "group"),
    **{f"rules {name}": Verb(f"GET {_HA}/rules", is_formatted=True) for name in ("list", "config")},
    "rules add": Verb(f"POST {_HA}/rules", "type rule"),
    "rules set": Verb(f"PUT {_HA}/rules/{{rule}}", "type rule"),
    "rules remove": Verb(f"DELETE {_HA}/rules/{{rule}}", "rule"),
    # Unlike the operations, these commands wait for the result.
    "crm-command migrate": Native("ha migrate", "sid node", "Migrate an HA resource", _MOVE),
    "crm-command relocate": Native("ha relocate", "sid node", "Restart an HA resource on another node", _MOVE),
    "crm-command stop": Native("ha stop", "sid timeout", "Stop an HA resource", {"sid": _MOVE["sid"], **_TIMEOUT}),
    "crm-command arm-ha": Verb(f"POST {_HA}/status/arm-ha"),
    "crm-command disarm-ha": Verb(f"POST {_HA}/status/disarm-ha", "resource-mode"),
    **{f"crm-command node-maintenance {name}": Verb(f"PUT {_NODE}/maintenance", "node", fixed={"enabled": value})
       for name, value in (("enable", "1"), ("disable", "0"))},
}

_ACME = "/cluster/acme"
_TASK = f"{_NODE}/tasks/{{upid}}"
_PVENODE: Verbs = {
    "config get": Verb(f"GET {_NODE}/config", "", node_steps.node_config),
    "config set": Verb(f"PUT {_NODE}/config"),
    "startall": Verb(f"POST {_NODE}/startall"),
    "stopall": Verb(f"POST {_NODE}/stopall"),
    "migrateall": Verb(f"POST {_NODE}/migrateall", "target"),
    "task list": Verb(f"GET {_NODE}/tasks", is_formatted=True),
    "task status": Verb(f"GET {_TASK}/status", "upid", is_formatted=True),
    "task log": Verb(f"GET {_TASK}/log", "upid", layouts.lines, run=node_steps.task_log, inherits=False,
                     options={"upid": text("Task ID")}),
    "cert info": Verb(f"GET {_NODE}/certificates/info", is_formatted=True, run=node_steps.certificates),
    "cert set": Verb(f"POST {_NODE}/certificates/custom", "certificates key", is_formatted=True,
                     run=node_steps.set_certificate, summary="Install a certificate chain and its key from PEM files"),
    "cert delete": Verb(f"DELETE {_NODE}/certificates/custom", "restart"),
    "acme account list": Verb(f"GET {_ACME}/account", "", node_steps.names),
    "acme account info": Verb(f"GET {_ACME}/account/{{name}}", "name", is_formatted=True),
    "acme account update": Verb(f"PUT {_ACME}/account/{{name}}", "name"),
    "acme account deactivate": Verb(f"DELETE {_ACME}/account/{{name}}", "name"),
    **{f"acme cert {name}": Verb(f"{method} {_NODE}/certificates/acme/certificate")
       for name, method in (("order", "POST"), ("renew", "PUT"), ("revoke", "DELETE"))},
    **missing("use 'kvorum certificate'", "acme account register", "acme plugin"),
    "wakeonlan": Missing("use the 'wakeonlan' program"),
}

_JOB = "/cluster/replication/{id}"
_PVESR: Verbs = {
    "list": Verb("GET /cluster/replication", "", node_steps.replication_jobs),
    "status": Verb(f"GET {_NODE}/replication", "", node_steps.replication_status),
    "read": Verb(f"GET {_JOB}", "id", node_steps.as_json),
    "create-local-job": Verb("POST /cluster/replication", "id target", fixed={"type": "local"}),
    "update": Verb(f"PUT {_JOB}", "id"),
    "enable": Verb(f"PUT {_JOB}", "id", fixed={"disable": "0"}, summary="Enable a replication job"),
    "disable": Verb(f"PUT {_JOB}", "id", fixed={"disable": "1"}, summary="Disable a replication job"),
    "delete": Verb(f"DELETE {_JOB}", "id"),
    "schedule-now": Verb(f"POST {_NODE}/replication/{{id}}/schedule_now", "id"),
    "run": Missing("the agent runs the jobs; use 'pvesr schedule-now ID'"),
    **missing(_INTERNAL, "finalize-local-job", "prepare-local-job", "set-state"),
}

_PVE_FIREWALL: Verbs = {
    # The agent loads every change by itself.
    **dict.fromkeys(("status", "start", "restart"),
                    Verb(f"GET {_NODE}/firewall/status", "", layouts.plain, run=node_steps.firewall_status)),
    "stop": Missing("use 'kvorum firewall set NODE enable=0'"),
    "compile": Missing("use 'kvorum config check'"),
    **missing("use 'kvorum firewall explain'", "simulate", "localnet"),
}

PROGRAMS = {
    "qm": Program(_QM, _QM_ALIASES),
    "qmrestore": Program({"": Verb(f"POST {_NODE}/qemu", "archive vmid", summary="Restore a virtual machine")}),
    "pct": Program(_PCT, {"move_volume": "move-volume"}),
    "pvesm": Program(_PVESM, {f"{kind}scan": f"scan {kind}" for kind in _SCANS}),
    "pveam": Program(_PVEAM),
    "pveum": Program(_PVEUM, _PVEUM_ALIASES),
    "pvecm": Program(_PVECM),
    "ha-manager": Program(_HA_MANAGER, {name: f"crm-command {name}" for name in ("migrate", "relocate")}),
    "pveceph": PVECEPH,
    "pvenode": Program(_PVENODE),
    "pvesr": Program(_PVESR),
    "pve-firewall": Program(_PVE_FIREWALL),
    "vzdump": Program({"": Verb(f"POST {_NODE}/vzdump", "vmid...", run=guest_steps.back_up,
                                options={"node": text("Node whose guests to back up", optional=True),
                                         "stdout": flag("Write the archive to standard output", optional=True)})}),
    "pveversion": Program({"": Verb("GET /version", "", layouts.lines, run=steps.versions, options=_VERBOSE)}),
}
# fmt: on
