"""The page that lets the owner of a restic repository get data back without the cluster."""

import shlex
from collections.abc import Mapping

from kvorum.errors import InvalidInput


def recovery_sheet(storage: str, storage_type: str, options: Mapping[str, str]) -> str:
    """Return the text for a storage. It has blanks for the secrets, which the API never returns."""
    if storage_type != "restic":
        raise InvalidInput(f"{storage} is not a restic storage", field="storage", remedy="only those have a sheet")
    repository = options["repository"]
    settings = [f"{key}={options[key]}" for key in ("repository", "access-key", "shared") if key in options]
    add = shlex.join(["kvorum", "storage", "add", storage, "--type", "restic", *settings])
    blanks = "Password:       ______________________________"
    exports = f"export RESTIC_REPOSITORY={shlex.quote(repository)}"
    if repository.startswith("s3:"):
        blanks += "\nS3 secret key:  ______________________________"
        exports += f" AWS_ACCESS_KEY_ID={shlex.quote(options.get('access-key', ''))} AWS_SECRET_ACCESS_KEY=..."
        add += " --secret secret-key KEY_FILE"
    return f"""Recovery sheet for the backups on {storage}

Fill it in and keep it outside the cluster. The backups cannot be read without the password.

Repository:     {repository}
{blanks}

To rebuild the cluster, on a new node:

    kvorum cluster init NAME
    {add} --secret password FILE
    kvorum cluster rebuild {storage}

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
