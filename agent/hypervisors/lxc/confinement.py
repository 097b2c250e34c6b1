"""Pure generation of the liblxc settings that isolate a container: ID mapping, features, AppArmor and devices."""

import re
from collections.abc import Mapping
from dataclasses import dataclass
from pathlib import Path

from kvorum.config.guest import GuestConfig
from kvorum.config.properties import parse_bool, parse_int, parse_properties, split_list
from kvorum.errors import ConfigError

from .identity import IdMap, host_ids, is_unprivileged


@dataclass(frozen=True, slots=True)
class DeviceNumber:
    """A device node of the host. `kind` is `c` (character) or `b` (block)."""

    kind: str
    major: int
    minor: int


def has_apparmor() -> bool:
    enabled = Path("/sys/module/apparmor/parameters/enabled")
    return enabled.exists() and enabled.read_text().startswith("Y")


def confinement_lines(config: GuestConfig, id_map: IdMap, includes: Path, *, has_apparmor: bool) -> list[str]:
    """Return the settings for `unprivileged` and `features`. LXC's common.conf provides the seccomp filter."""
    features = parse_properties(config.get("features", ""), field="features")
    nesting, fuse, writable_sys = (
        parse_bool(features.get(name, "0"), field="features") for name in ("nesting", "fuse", "force_rw_sys")
    )
    lines, rules = [], []
    if is_unprivileged(config):
        lines.append(f"lxc.include = {includes}/userns.conf")
        # userns.conf empties the device rules, so a raw rule would otherwise become the whole allow list.
        lines.append("lxc.cgroup2.devices.allow = a")
        if "lxc.idmap" not in config:
            lines += [f"lxc.idmap = {kind} 0 {id_map.first} {id_map.count}" for kind in "ug"]
        if not writable_sys:
            # With a writable /sys, systemd-networkd waits for udev events that never arrive.
            lines.append("lxc.mount.auto = sys:mixed")
        if nesting:
            # This adds unmasked /proc and /sys mounts, which would give a privileged container control of the host.
            lines.append(f"lxc.include = {includes}/nesting.conf")
        # systemd mounts file systems to sandbox its services. The user namespace limits what can be mounted.
        rules.append("mount,")
    if fuse:
        lines.append("lxc.mount.entry = /dev/fuse dev/fuse none bind,create=file 0 0")
        rules.append("mount fstype=fuse,")
    for name in split_list(features.get("mount", "")):
        if not re.fullmatch(r"[A-Za-z0-9_.]+", name):
            raise ConfigError(f"invalid file system type {name!r}", field="features", remedy="use mount=nfs;cifs")
        rules.append(f"mount fstype={name},")
    if not has_apparmor:
        return [*lines, "lxc.apparmor.profile = unconfined"]
    lines += ["lxc.apparmor.profile = generated", f"lxc.apparmor.allow_nesting = {int(nesting)}"]
    return [*lines, *(f"lxc.apparmor.raw = {rule}" for rule in rules)]


def device_path(key: str, value: str) -> str:
    """Return the host path of a `devN` setting. Raises ConfigError."""
    path = parse_properties(value, default_key="path", field=key).get("path", "")
    if not re.fullmatch(r"/dev(/[\w:+@=-][\w.:+@=-]*)+", path):
        raise ConfigError(f"{key}: invalid device path {path!r}", field=key, remedy="use a path such as /dev/net/tun")
    return path


def device_lines(config: GuestConfig, numbers: Mapping[str, DeviceNumber], id_map: IdMap, directory: Path) -> list[str]:
    """Return the settings for all `devN` keys.

    The nodes are created on a tmpfs in the monitor's mount namespace, so their owner and mode do not affect the host.
    """
    if not numbers:
        return []
    lines = [f"lxc.hook.pre-start = mount -t tmpfs -o size=64k,mode=755 devices {directory}"]
    rules = []
    for key, number in numbers.items():
        options = parse_properties(config[key], default_key="path", field=key)
        mode = options.get("mode", "0660")
        if not re.fullmatch(r"0?[0-7]{3}", mode):
            raise ConfigError(f"{key}: invalid mode {mode!r}", field=key, remedy="use an octal mode such as 0660")
        owner = (parse_int(options.get(name, "0"), field=key, minimum=0) for name in ("uid", "gid"))
        uid, gid = host_ids(config, id_map, *owner)
        lines += [
            f"lxc.hook.pre-start = mknod -m {mode} {directory}/{key} {number.kind} {number.major} {number.minor}",
            f"lxc.hook.pre-start = chown {uid}:{gid} {directory}/{key}",
            f"lxc.mount.entry = {directory}/{key} {device_path(key, config[key])[1:]} none bind,create=file 0 0",
        ]
        device = f"{number.kind} {number.major}:{number.minor}"
        is_read_only = parse_bool(options.get("deny-write", "0"), field=key)
        if not is_unprivileged(config):
            rules.append(f"allow = {device} {'r' if is_read_only else 'rw'}")
        elif is_read_only:
            raise ConfigError(
                f"{key}: deny-write needs a privileged container",
                field=key,
                remedy="remove deny-write",
            )
    return [*lines, *(f"lxc.{version}.devices.{rule}" for version in ("cgroup", "cgroup2") for rule in rules)]
