"""Pure planning of the import of a copy of Proxmox VE's /etc/pve. Existing entries are never replaced, but pools
gain members.
"""

import contextlib
import re
from collections.abc import Collection, Iterable, Mapping
from dataclasses import dataclass, replace

from agent.access.authn import secret_files
from agent.cloudinit import documents
from agent.firewall.files import check_import
from agent.guests.disk_config import is_disk_key, parse_disk
from agent.guests.inventory import GuestKind, guest_path, parse_guest_path
from agent.hypervisors.kvm.domain_firmware import old_firmware_problem
from agent.network.sdn import addresses
from agent.notifications import config as notifications
from agent.storage import Content, ImageFormat, Storages
from agent.storage.config import PATH as STORAGE_CFG
from agent.storage.naming import DIRECTORIES
from ha.config.resources import RESOURCES_CFG
from kvorum._internal import fabrics, hardware_version
from kvorum.config import GuestConfig, Section, SectionConfig, metric_servers, sdn
from kvorum.config.backup import JOBS_CFG, VZDUMP_CRON
from kvorum.config.lines import encode, read_lines
from kvorum.config.options import config_problems, is_enabled
from kvorum.config.options.storage import STORAGE_SCHEMAS
from kvorum.config.replication import REPLICATION_CFG
from kvorum.config.user_cfg import USER_CFG, UserConfig
from kvorum.errors import KvorumError
from kvorum.ids import NodeName, Volid
from kvorum.preflight import NodeFacts, StorageFacts, preflight, requirements
from kvorum.privileges import BUILT_IN_ROLES, ROOT_USER
from kvorum.pve_import import is_importable

from . import pve_firewall, pve_jobs, pve_sdn
from .pve_report import Item, Report

_SECTION_FILES = (
    *(STORAGE_CFG, RESOURCES_CFG, "ha/groups.cfg", "ha/rules.cfg", "domains.cfg", JOBS_CFG, REPLICATION_CFG),
    *(notifications.PATH, notifications.SECRET_PATH, metric_servers.PATH, *sdn.FILES.values()),
)
_CLUSTER_FW = "firewall/cluster.fw"
_NOT_IMPORTED = {
    secret_files.SHADOW_CFG: "users of the pve realm need new passwords ('kvorum user password')",
    **pve_sdn.UNSUPPORTED_FILES,
}
# Proxmox VE assumes this version for a VM without a `meta` line.
_META = "creation-qemu=5.1.0,ctime=0"
# The part of a line that identifies its entry.
_LINE_FILES = {
    USER_CFG: r"acl:.*|[^:]*:[^:]*|.*",
    "datacenter.cfg": r"[^:]*",
    secret_files.TOKEN_CFG: r"\S*",
}


@dataclass(frozen=True, slots=True)
class Cluster:
    # All guest configs, and the other files that the import could change.
    files: Mapping[str, bytes]
    nodes: Collection[str]
    # New node names by old name.
    renamed: Mapping[str, str]


def paths_to_read(sources: Iterable[str], renamed: Mapping[str, str]) -> set[str]:
    """Return the files of this cluster, besides guest configs, that `plan_import` needs."""
    paths = {_target(path, renamed) for path in sources if is_importable(path) and not parse_guest_path(path)}
    return paths | {STORAGE_CFG, _CLUSTER_FW, notifications.PATH, notifications.SECRET_PATH, *sdn.FILES.values()}


def _target(path: str, renamed: Mapping[str, str]) -> str:
    """Return where the content of a file other than a guest config goes."""
    if path.endswith("/host.fw"):
        return f"nodes/{renamed.get(node := path.split('/')[1], node)}/host.fw"
    return JOBS_CFG if path == VZDUMP_CRON else addresses.PATH if path in pve_sdn.IPAM_FILES else path


def plan_import(files: Mapping[str, bytes], cluster: Cluster) -> tuple[dict[str, bytes], list[Item]]:
    """Return the files to write and the report."""
    report = Report()
    sources = _selected(files, cluster, report)
    converted, missing_vnets = pve_sdn.convert(sources, report)
    writes = _cluster_files(sources | converted, cluster, report)
    for problem in pve_firewall.newly_effective(files, writes):
        report.add(problem)
    items = [item for _, item in sorted(report.items())]
    storages = Storages.parse(writes.get(STORAGE_CFG, cluster.files.get(STORAGE_CFG, b"")))
    taken = {place[2]: (path, content) for path, content in cluster.files.items() if (place := parse_guest_path(path))}
    for (old_node, kind, vmid), path in sorted((place, path) for path in files if (place := parse_guest_path(path))):
        node = NodeName(cluster.renamed.get(old_node, old_node))
        items.append(item := Item(guest_path(node, kind, vmid)))
        config = GuestConfig.load(files[path])
        _check_guest(item, kind, config, node, storages)
        item.errors += [
            f"{need.key}: vnet {need.subject} is not imported: {missing_vnets[need.subject]}"
            for need in requirements(kind, config)
            if need.kind == "bridge" and need.subject in missing_vnets
        ]
        writes[item.path] = converted_guest(kind, vmid, files[path])
        if node not in cluster.nodes:
            item.conflicts.append(f"this cluster has no node '{node}'; use --node {old_node}=NAME")
        if taken.setdefault(vmid, (item.path, writes[item.path])) != (item.path, writes[item.path]):
            item.conflicts.append(f"guest {vmid} already exists")
    _check_uuids(items, dict(taken.values()))
    return {path: content for path, content in writes.items() if content != cluster.files.get(path, b"")}, items


def _selected(files: Mapping[str, bytes], cluster: Cluster, report: Report) -> dict[str, bytes]:
    """Return the importable files other than guest configs, with host rules under their new node's name."""
    found: dict[str, bytes] = {}
    for path in sorted(path for path in files if not parse_guest_path(path)):
        target = _target(path, cluster.renamed)
        # An older client sends the files that it does not know as empty ones.
        if not is_importable(path) or not files[path]:
            report[path].warnings.append("; ".join(filter(None, ("not imported", _NOT_IMPORTED.get(path)))))
        elif not path.endswith("/host.fw"):
            found[path] = files[path]
        elif (node := target.split("/")[1]) not in cluster.nodes:
            report[path].warnings.append(f"not imported; this cluster has no node '{node}' (use --node)")
        elif found.setdefault(target, files[path]) != files[path]:
            report[target].conflicts.append("several nodes become this one; merge their rules in the copy")
    return found


def _cluster_files(sources: dict[str, bytes], cluster: Cluster, report: Report) -> dict[str, bytes]:
    """Convert the selected files and merge them with this cluster's."""
    ipam = [sources.pop(path) for path in pve_sdn.IPAM_FILES if path in sources]
    cron = sources.pop(VZDUMP_CRON, b"")
    writes: dict[str, bytes] = {}

    def merged(path: str) -> bytes:
        return writes.get(path, cluster.files.get(path, b""))

    if content := sources.pop(fabrics.PATH, b""):
        item = report[fabrics.PATH]
        writes[item.path] = pve_sdn.merged_fabrics(content, merged(item.path), cluster.renamed, cluster.nodes, item)
    # Notification targets sort before their secrets.
    for path in sorted({*sources, *[JOBS_CFG] * bool(cron)}):
        item, content = report[path], sources.get(path, b"")
        if path == metric_servers.PATH:
            content = metric_servers.load(content).to_bytes()
            item.warnings += map(str, metric_servers.check_file(content))
        # A file with syntax errors stays as it is, so that they are reported with their line numbers.
        if path in _SECTION_FILES and not (config := SectionConfig.load(content, path)).errors:
            if path == JOBS_CFG:
                config = pve_jobs.with_cron_jobs(config, cron, item)
                config = pve_jobs.backup_jobs(config, cluster.renamed, cluster.nodes, item)
                config = pve_jobs.realm_sync_jobs(config, sources.get("domains.cfg", b""), merged("domains.cfg"), item)
            elif path == REPLICATION_CFG:
                config = pve_jobs.replication_jobs(config, cluster.renamed, cluster.nodes, item)
            elif path == notifications.PATH:
                config = pve_jobs.notification_entries(config, cluster.renamed)
            elif path == notifications.SECRET_PATH:
                targets = sources.get(notifications.PATH, b"")
                config = pve_jobs.notification_secrets(config, targets, merged(notifications.PATH))
            sources[path] = content = config.to_bytes()
        writes[path] = _merged(item, content, cluster)
    if targets := sources.get(notifications.PATH, b""):
        both = merged(notifications.PATH), merged(notifications.SECRET_PATH)
        pve_jobs.check_notifications(targets, *both, report[notifications.PATH])
    objects = pve_sdn.objects_of({**cluster.files, **writes})
    if writes.keys() & sdn.FILES.values():
        for _, message in sdn.conflicts(objects):
            report[sdn.FILES["zone"]].errors.append(message)
    if ipam:
        item = report[addresses.PATH]
        writes[addresses.PATH] = pve_sdn.merged_addresses(ipam[0], merged(addresses.PATH), objects, item)
    for problem in check_import({_CLUSTER_FW: merged(_CLUSTER_FW), **writes}, objects):
        if problem.path in writes:
            report.add(problem)
    return writes


def converted_guest(kind: GuestKind, vmid: int, content: bytes) -> bytes:
    """Return a guest's config file as the import stores it."""
    if kind is not GuestKind.vm:
        return content
    # These lines select Proxmox VE's hardware layout and devices.
    content = _with_line(_with_defaults(vmid, GuestConfig.load(content)), "meta", _META)
    return _with_line(GuestConfig.load(content), hardware_version.KEY, hardware_version.CURRENT)


def _with_defaults(vmid: int, config: GuestConfig) -> GuestConfig:
    """Add Proxmox VE's default boot order, and the mark with which the first start keeps the cloud-init identity."""
    if "boot" not in config and config.numbered("net"):
        config = config.set("boot", "cdn")
    if any(f"vm-{vmid}-cloudinit" in value for key, value in config.items() if is_disk_key(key, GuestKind.vm)):
        # Invalid settings are reported with the rest of the config.
        with contextlib.suppress(KvorumError):
            config = config.set(documents.INSTANCE_KEY, f"data={documents.data_digest(vmid, config, {})}")
    return config


def _check_uuids(items: Iterable[Item], guests: Mapping[str, bytes]) -> None:
    """Warn about VMs with the same SMBIOS UUID, which libvirt does not run on one node."""
    users: dict[bytes, list[str]] = {}
    for path, content in guests.items():
        if match := re.search(rb"(?m)^smbios1:.*\buuid=([0-9a-f-]{36})", content.lower().partition(b"\n[")[0]):
            users.setdefault(match[1], []).append(path)
    groups = {path: paths for paths in users.values() if len(paths) > 1 for path in paths}
    for item in items:
        if others := [path for path in groups.get(item.path, ()) if path != item.path]:
            item.warnings.append(f"smbios1: {others[0]} has the same UUID, so they cannot run on one node; change one")


def _with_line(config: GuestConfig, key: str, value: str) -> bytes:
    """Add a setting to the current settings and each snapshot, where they lack it."""
    lacking = {f"[{block.name}]" for block in config.sections if "snaptime" in block and key not in block}
    content = (config if key in config else config.set(key, value)).to_bytes()
    return encode(
        "".join(line.raw + f"{key}: {value}\n" * (line.text.strip() in lacking) for line in read_lines(content))
    )


def _check_guest(item: Item, kind: GuestKind, config: GuestConfig, node: NodeName, storages: Storages) -> None:
    facts = {}
    for id_ in storages.entries:
        try:
            storages.require_usable(id_, node)
            facts[id_] = StorageFacts()
        except KvorumError as error:
            facts[id_] = StorageFacts(problem=error.message)
    item.errors += [str(one) for one in preflight(kind, config, NodeFacts(node, facts)) if one.kind != "template"]
    item.warnings += [one.cause for one in config_problems(kind, config, item.path) if one.is_warning]
    needs = [
        f"{one.kind} {one.subject}" for one in requirements(kind, config) if one.kind not in ("storage", "feature")
    ]
    item.needs += dict.fromkeys(needs)
    _check_volumes(item, kind, config, storages, {id_ for id_, one in facts.items() if not one.problem})
    if problem := old_firmware_problem(config):
        item.warnings.append(problem)
    if (
        kind is GuestKind.vm
        and "nameserver" not in config
        and any("gw" in v for v in config.numbered("ipconfig").values())
    ):
        item.warnings.append("nameserver: not set; the first start takes it from the cloud-init drive, if that is here")
    if "lock" in config:
        item.errors.append(f"the guest is locked ({config['lock']}); unlock it after the import")
    if any("vmstate" in block for block in (config, *config.sections)):
        item.warnings.append("memory state saved by Proxmox VE cannot be restored")
    if is_enabled(config, "onboot"):
        item.warnings.append(f"starts when {node} boots; it must be stopped in Proxmox VE by then")


def _check_volumes(item: Item, kind: GuestKind, config: GuestConfig, storages: Storages, usable: set[str]) -> None:
    """Report the volumes, also of snapshots, whose layout is not supported or has limits."""
    volids: dict[Volid, None] = {}
    for block in (config, *config.sections):
        for key, value in block.items():
            # A malformed entry is reported with the rest of the config.
            with contextlib.suppress(KvorumError):
                if is_disk_key(key, kind) and (volid := parse_disk(key, value).volid):
                    volids[volid] = None
    for volid in (volid for volid in volids if volid.partition(":")[0] in usable):
        section = storages.entries[volid.partition(":")[0]].section
        try:
            image_format, content = storages.format(volid), storages.content(volid)
        except KvorumError as error:
            item.errors.append(f"{volid}: {error.message}")
            continue
        moved = dict(one.partition("=")[::2] for one in section.get_list("content-dirs"))
        content = Content.images if content is Content.rootdir else content
        if moved.get(content, DIRECTORIES[content]).strip("/") != DIRECTORIES[content]:
            item.errors.append(
                f"{volid}: content-dirs is not supported; rename {moved[content]} to {DIRECTORIES[content]}"
            )
        if kind is GuestKind.container and image_format not in (ImageFormat.raw, ImageFormat.subvol):
            item.errors.append(f"{volid}: a container cannot use a {image_format} volume")
        elif storages.snapshot_method(volid) == "chain":
            item.warnings.append(f"{volid} is qcow2 on LVM: it works in place, but cannot have new snapshots")
        if (
            image_format == ImageFormat.qcow2
            and section.get("snapshot-as-volume-chain", "0") != "0"
            and config.snapshots
        ):
            item.warnings.append(f"{volid}: its snapshots can be deleted only while the VM is stopped")


def _merged(item: Item, content: bytes, cluster: Cluster) -> bytes:
    before = cluster.files.get(item.path, b"")
    if item.path in sdn.FILES.values() and content:
        item.warnings.append("pending: check the nodes, bridges and peers, then run 'kvorum sdn apply'")
    if item.path in _SECTION_FILES:
        return _merged_sections(item, SectionConfig.load(content, item.path), cluster)
    if item.path == secret_files.TOKEN_CFG:
        # Proxmox VE stores token secrets in clear text.
        secrets = re.findall(r"(?m)^(\S+![^\s]+) (\S+)", content.decode("utf-8-sig", errors="replace"))
        content = secret_files.render_tokens({token: secret_files.hash_token(secret) for token, secret in secrets})
    if item.path.startswith("mapping/"):
        text = content.decode(errors="surrogateescape")
        content = encode(re.sub(r"(?<=\bnode=)[\w-]+", lambda name: cluster.renamed.get(name[0], name[0]), text))
    if item.path == _CLUSTER_FW:
        item.warnings.append("takes effect immediately on all nodes; check that it allows your access")
    if item.path == USER_CFG:
        item.warnings += _gaining_roles(UserConfig.parse(content))
        before = _with_pool_members(item, before, UserConfig.parse(content))
    if item.path in _LINE_FILES:
        return _merged_lines(item, before, content)
    if before and before != content:
        # Skipping it could leave a user without a second factor, or a guest without its firewall rules.
        item.conflicts.append("exists with other content; merge it by hand and remove it from the copy")
    return content


def _gaining_roles(config: UserConfig) -> list[str]:
    """Warn about the roles that can reach the host here, which in Proxmox VE only root@pam can."""
    granted = {grant.role for grant in config.grants if grant.path == "/" and grant.subject != ROOT_USER}
    roles = {name: BUILT_IN_ROLES[name] for name in granted & BUILT_IN_ROLES.keys()}
    roles |= {role.id: role.privileges for role in config.roles.values()}
    return [
        f"role {name} has Sys.Modify: on /, together with a guest's VM.Config privileges, it allows args, hook scripts "
        "and host paths, which give root access to the node"
        for name, privileges in sorted(roles.items())
        if "Sys.Modify" in privileges
    ]


def _with_pool_members(item: Item, before: bytes, imported: UserConfig) -> bytes:
    """Add the imported members to the pools that this cluster already has, so that their ACLs and quotas cover them."""
    config = UserConfig.parse(before)
    assigned = {vmid for pool in config.pools.values() for vmid in pool.guests}
    grown = []
    for name in sorted(config.pools.keys() & imported.pools.keys()):
        pool = config.pools[name]
        guests, storages = imported.pools[name].guests - assigned, imported.pools[name].storages - pool.storages
        if added := [*map(str, sorted(guests)), *sorted(storages)]:
            item.warnings.append(f"adding {', '.join(added)} to this cluster's pool {name}")
            grown.append(replace(pool, guests=pool.guests | guests, storages=pool.storages | storages))
    return config.with_items(grown).to_bytes() if grown else before


def _merged_lines(item: Item, before: bytes, content: bytes) -> bytes:
    def entries(text: bytes) -> dict[str, str]:
        lines = (line.text.strip() for line in read_lines(text))
        return {
            re.findall(_LINE_FILES[item.path], line)[0]: line for line in lines if line and not line.startswith("#")
        }

    old, new = entries(before), entries(content)
    item.warnings += [f"keeping this cluster's {key}" for key in new if old.get(key, new[key]) != new[key]]
    added = "".join(f"{line}\n" for key, line in new.items() if key not in old).encode()
    return before + (b"\n" if added and before and not before.endswith(b"\n") else b"") + added


def _merged_sections(item: Item, imported: SectionConfig, cluster: Cluster) -> bytes:
    config = SectionConfig.load(cluster.files.get(item.path, b""), item.path)
    is_secret = item.path.startswith("priv/")
    item.conflicts += (f"{item.path}:{one.line}: invalid line" if is_secret else str(one) for one in imported.errors)
    for original in imported:
        section = original
        if nodes := [entry.partition(":") for entry in section.get_list("nodes")]:
            section = section.set(
                "nodes", ",".join(cluster.renamed.get(name, name) + colon + rank for name, colon, rank in nodes)
            )
        if item.path == RESOURCES_CFG:
            # HA would otherwise start guests that may still be running in Proxmox VE.
            section = section.set("state", "ignored")
            item.warnings.append(
                f"{section.type}:{section.id} is imported in state 'ignored'; set it to 'started' later"
            )
        if item.path == STORAGE_CFG and (schema := STORAGE_SCHEMAS.get(section.type)) and (caution := schema.caution):
            item.warnings.append(f"{section.id}: {caution}")
        existing = config.find(section.id)
        if existing is None:
            config = config.with_section(section)
        elif item.path == STORAGE_CFG and _location(existing) != _location(section):
            item.conflicts.append(f"storage '{section.id}' already exists at another location")
        elif item.path in sdn.FILES.values() and _attachment(existing) != _attachment(section):
            item.conflicts.append(f"'{section.id}' already exists and connects its guests to another network")
        elif dict(existing) != dict(section):
            item.warnings.append(f"keeping this cluster's settings of '{section.id}'")
    return config.to_bytes()


def _attachment(section: Section) -> list[str | None]:
    return [section.type, *map(section.get, ("bridge", "zone", "tag", "vnet"))]


def _location(section: Section) -> list[str | None]:
    known = STORAGE_SCHEMAS[section.type].options if section.type in STORAGE_SCHEMAS else {}
    return [
        section.type,
        section.get("monhost"),
        *(section.get(key) for key, option in known.items() if option.fixed),
    ]
