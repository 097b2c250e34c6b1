"""The page that lets the owner of a backup storage get data back without the cluster."""

import shlex
from collections.abc import Mapping

from kvorum.config.options.storage import STORAGE_SCHEMAS


def recovery_sheet(storage: str, storage_type: str, options: Mapping[str, str]) -> str:
    """Return the text for a storage. It has blanks for the secrets, which the API never returns."""
    settings = [f"{key}={value}" for key, value in sorted(options.items()) if key not in ("nodes", "disable")]
    add = shlex.join(["kvorum", "storage", "add", storage, "--type", storage_type, *settings])
    known = STORAGE_SCHEMAS[storage_type].secrets if storage_type in STORAGE_SCHEMAS else {}
    used = {"password": True, "secret-key": "access-key" in options, "encryption-key": True, "keyring": True}
    secrets = [name for name in known if used.get(name)]
    blanks = "".join(f"{name}: {'_' * 40}\n\n" for name in secrets)
    text = f"""Recovery sheet for the backups on {storage}

Keep it outside the cluster{", with the secrets that the storage uses. Without them, the backups are lost" if secrets else ""}.

{blanks}To rebuild the cluster, on a new node:

    kvorum cluster init NAME
    {add}{"".join(f" --secret {name} FILE" for name in secrets)}
    kvorum cluster rebuild {storage}
"""
    return text + _without_kvorum(options) if storage_type == "restic" else text


def _without_kvorum(options: Mapping[str, str]) -> str:
    exports = f"export RESTIC_REPOSITORY={shlex.quote(options.get('repository', ''))}"
    if "access-key" in options:
        exports += f" AWS_ACCESS_KEY_ID={shlex.quote(options['access-key'])} AWS_SECRET_ACCESS_KEY=..."
    return f"""
To get data with restic alone, which asks for the password:

    {exports}
    restic snapshots
    restic restore SNAPSHOT --target out
    cd out

Each snapshot's path ends in the backup's name. config/ has the guest's config, and volumes/ a container's files.
For a VM, config/backup.json gives each disk's SIZE, and this builds a raw image:

    truncate -s SIZE disk.raw
    for file in disks/drive-scsi0/*/*; do dd if="$file" of=disk.raw bs=4M seek="${{file##*/}}" conv=notrunc status=none; done

Other backups, such as those of the cluster's configuration, are restored as one .tar or .vma file.
"""
