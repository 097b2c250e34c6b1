"""Prints what apt knows about packages, as JSON.

Debian's Python runs this file, because python3-apt is not in Kvorum's environment. It cannot import Kvorum's modules.

    apt_query.py updates
    apt_query.py installed PATTERN...
"""

import json
import sys
from fnmatch import fnmatchcase
from typing import Any

import apt_pkg

_STATES = {
    apt_pkg.CURSTATE_INSTALLED: "Installed",
    apt_pkg.CURSTATE_NOT_INSTALLED: "NotInstalled",
    apt_pkg.CURSTATE_UNPACKED: "UnPacked",
    apt_pkg.CURSTATE_HALF_CONFIGURED: "HalfConfigured",
    apt_pkg.CURSTATE_HALF_INSTALLED: "HalfInstalled",
    apt_pkg.CURSTATE_CONFIG_FILES: "ConfigFiles",
}


def action(plan: Any, package: Any) -> str:
    if plan.marked_delete(package):
        return "remove"
    if plan.marked_keep(package):
        return "keep" if package.current_ver and plan.is_upgradable(package) else ""
    if not package.current_ver:
        return "install"
    return "downgrade" if plan.marked_downgrade(package) else "upgrade"


def describe(plan: Any, records: Any, package: Any, change: str) -> dict[str, Any]:
    version = plan.get_candidate_ver(package) or package.current_ver
    sources = [source for source, _ in version.file_list if source.origin]
    records.lookup(version.file_list[0])
    # Only a checksum ties a translation to this version. Without one, apt 3 returns another version's description.
    if "Description-md5" in records and (description := version.translated_description):
        records.lookup(description.file_list[0])
    title, _, text = records.long_desc.partition("\n")
    return {
        "name": package.get_fullname(True),
        "version": version.ver_str,
        "old_version": package.current_ver.ver_str if package.current_ver else "",
        "action": change,
        "arch": version.arch,
        "origin": sources[0].origin if sources else "unknown",
        "section": version.section or "",
        "priority": version.priority_str or "",
        "title": title,
        "description": " ".join("\n" if line.strip() == "." else line.strip() for line in text.splitlines()),
        "is_security": any(source.label == "Debian-Security" for source in sources),
        "is_offered": any(one.downloadable for one in package.version_list),
        # The two other states only wait for triggers.
        "state": _STATES.get(package.current_state, "Installed"),
    }


def inputs() -> list[str]:
    """Return the files and directories that the answer depends on."""
    state = ("status", "extended_states", "lists")
    etc = ("main", "parts", "sourcelist", "sourceparts", "preferences", "preferencesparts")
    keys = [f"Dir::State::{name}" for name in state] + [f"Dir::Etc::{name}" for name in etc]
    return [apt_pkg.config.find_file(key) for key in keys]


def main(verb: str, *patterns: str) -> None:
    apt_pkg.init()
    cache = apt_pkg.Cache(None)
    plan, records = apt_pkg.DepCache(cache), apt_pkg.PackageRecords(cache)
    if verb == "updates":
        candidates = [(one, plan.get_candidate_ver(one)) for one in cache.packages if one.current_ver]
        plan.upgrade(True)
        # apt drops a candidate whose dependencies are missing, which would hide that the package is held back.
        for package, candidate in candidates:
            if candidate and plan.marked_keep(package):
                plan.set_candidate_ver(package, candidate)
        found = [(package, change) for package in cache.packages if (change := action(plan, package))]
    else:
        installed = (package for package in cache.packages if package.current_ver)
        found = [(package, "") for package in installed if any(fnmatchcase(package.name, one) for one in patterns)]
    json.dump({"packages": [describe(plan, records, *one) for one in found], "inputs": inputs()}, sys.stdout)


if __name__ == "__main__":
    try:
        main(*sys.argv[1:])
    except apt_pkg.Error as error:
        sys.exit(" ".join(str(error).split()))
