"""The storage types of storage.cfg and their options."""

import base64
import re
from collections.abc import Callable, Mapping
from contextlib import suppress
from dataclasses import dataclass, replace
from enum import StrEnum
from functools import cached_property
from typing import Any

from kvorum.config.properties import split_list
from kvorum.config.retention import parse_retention
from kvorum.config.sections import Section
from kvorum.errors import InvalidInput
from kvorum.ids import parse_node_name

from .common import BWLIMIT
from .model import IGNORED, REFUSED, Option

CEPH_KEY = re.compile(r"^\s*(?:key\s*=\s*)?([A-Za-z0-9+/]{38,}={0,2})\s*$", re.MULTILINE)
# Proxmox VE's other types, which clients may ask for.
UNSUPPORTED_TYPES = ("esxi", "iscsidirect", "zfs")


class Content(StrEnum):
    """A content type, as listed in the `content` option."""

    images = "images"
    rootdir = "rootdir"
    vztmpl = "vztmpl"
    iso = "iso"
    # Source images for `import-from`.
    imported = "import"
    backup = "backup"
    snippets = "snippets"


# Relative to the storage's path.
DIRECTORIES = {
    Content.images: "images",
    Content.rootdir: "images",
    Content.vztmpl: "template/cache",
    Content.iso: "template/iso",
    Content.imported: "import",
    Content.backup: "dump",
    Content.snippets: "snippets",
}


@dataclass(frozen=True, kw_only=True)
class Secret(Option):
    """An option that is stored in its own file under `priv/` and never returned."""

    # The path below `priv/`, with `{id}` for the storage.
    file: str
    secret: bool = True
    # The file outlives the storage's removal, because the data is unreadable without it.
    is_kept: bool = False
    # Converts the value to the file's content. Raises InvalidInput.
    encode: Callable[[str], str] = str
    # Matches what Proxmox VE writes to storage.cfg to say that the file exists.
    marker: str = "(?!)"


@dataclass(frozen=True)
class StorageSchema:
    label: str
    content: tuple[Content, ...]
    own_options: tuple[Option, ...]
    is_always_shared: bool = False
    # Shown when a storage of this type is added.
    caution: str = ""

    @cached_property
    def options(self) -> dict[str, Option]:
        """Return the type's own options and those that follow from its content types, by name."""
        default = ",".join(one for one in self.content if one in _DISKS) or ",".join(self.content)
        found = [*self.own_options, replace(_CONTENT, default=default, choices=(*map(str, self.content), "none"))]
        found += [_TRASH] if Content.rootdir in self.content else []
        found += _RETENTION if Content.backup in self.content else []
        # Clients send back the `shared` that they have read.
        found += [replace(_SHARED, internal=True)] if self.is_always_shared else []
        return {option.name: option for option in (*found, *_COMMON)}

    @cached_property
    def secrets(self) -> dict[str, Secret]:
        return {name: option for name, option in self.options.items() if isinstance(option, Secret)}


def setting(section: Section, key: str) -> str:
    """Return a storage's value of an option, or else the declared default."""
    return section.get(key) or STORAGE_SCHEMAS[section.type].options[key].default


def secret_path(section: Section, key: str) -> str:
    return "priv/" + STORAGE_SCHEMAS[section.type].secrets[key].file.format(id=section.id)


def _keyring(text: str) -> str:
    if not CEPH_KEY.search(text):
        raise InvalidInput("the keyring contains no key", field="keyring", remedy="use 'ceph auth get-key'")
    return text


def _public_key(text: str) -> str:
    """Return a key in PEM format. Proxmox VE's clients send it encoded as base64."""
    with suppress(ValueError):
        pem = text if "-----" in text else base64.b64decode(text).decode()
        if re.match("-----BEGIN (RSA )?PUBLIC KEY", pem):
            return pem
    raise InvalidInput("master-pubkey is not a public key in PEM format", field="master-pubkey")


def _text(name: str, label: str, description: str, form: tuple[str, str], **more: Any) -> Option:
    return Option(name, "string", description, label=label, pattern=form[0], hint=form[1], **more)


def _location(name: str, label: str, description: str, form: tuple[str, str]) -> Option:
    """Declare an option that says where the data is. Changing it would point existing volume IDs at other data."""
    return _text(name, label, description, form, required=True, fixed=True)


def _flag(name: str, label: str, description: str, default: str = "0", *, advanced: bool = True) -> Option:
    return Option(name, "boolean", description, label=label, default=default, advanced=advanced)


# fmt: off
# Each is a pattern and its description.
_PATH = r"(?!.*/\.\.(/|$))/.*", "an absolute path without '..', such as /srv"
_HOST = r"[A-Za-z0-9:][A-Za-z0-9_.:-]*|\[[0-9A-Fa-f:.]+\](:[0-9]+)?", "an address such as nas.example.org or 192.0.2.10"
_NAME = r"[A-Za-z0-9_][A-Za-z0-9_.+-]*", "a name such as data"
_ACCOUNT = r"[^,/%\x00-\x1f]+", "a name without commas, slashes or percent signs"

_DISKS = (Content.images, Content.rootdir)
_CONTENT = Option("content", "string", "What the storage may hold.", label="Content", separator=",", tolerant=True)
_COMMON = (
    Option("nodes", "string", "Nodes that can use the storage. Default: all.", label="Nodes", separator=",",
           check=lambda text: [parse_node_name(name) for name in split_list(text)], tolerant=True, refers_to="node"),
    _flag("disable", "Disabled", "Keep the definition, but do not use the storage.", advanced=False),
    replace(BWLIMIT, description="Limits for copying volumes in KiB/s, such as default=102400,move=51200.", advanced=True),
)
_TRASH = Option("trash-days", "integer", "Days to keep deleted guests and disks, unless the space is needed; 0 is off.",
                label="Trash (days)", default="0", minimum=0, maximum=3650)
_RETENTION = (
    Option("prune-backups", "string", "Backups to keep, such as keep-last=3,keep-daily=7.", label="Retention",
           check=parse_retention),
    Option("max-protected-backups", "integer", "Limit for each guest; -1 is unlimited.", label="Protected backups",
           default="-1", minimum=-1, maximum=10**10 - 1, advanced=True),
    Option("maxfiles", "string", "Backups to keep.", support=IGNORED, reason="use 'prune-backups'"),
)
_SHARED = _flag("shared", "Shared", "Set this only if all nodes already see the same data.", advanced=False)
_MMP = _flag("mmp", "Multi-mount protection", "Protect new container volumes against being mounted twice.")
_CHAINS = _flag("snapshot-as-volume-chain", "Volume chains",
                "Marks snapshot chains from Proxmox VE. They work with or without it, and no new ones are made.")
# Proxmox VE also allows `subvol`, which would make new containers unlimited here.
_FORMAT = Option("format", "string", "Format of new disks.", label="Format", default="qcow2",
                 choices=("qcow2", "raw", "vmdk"), tolerant=True, advanced=True)
_PREALLOCATION = Option("preallocation", "string", "How much of a new image is allocated.", label="Preallocation",
                        default="metadata", choices=("off", "metadata", "falloc", "full"), advanced=True)
_FILES = (
    _FORMAT, _PREALLOCATION, _MMP, _CHAINS,
    _flag("create-base-path", "Create the path", "Create the directory if it is missing.", "1"),
    _flag("mkdir", "mkdir", "Older option that create-base-path and create-subdirs override.", "1"),
    Option("create-subdirs", "boolean", "Create the directories of ISO images, templates, imports and snippets in "
           "advance. With 0, each is created when it is first needed.", default="1", advanced=True),
    Option("content-dirs", "string", "Other names for the content directories.", support=IGNORED,
           reason="rename the directories"),
)
_DIRECTORY = (
    _location("path", "Path", "Directory, the same on every node.", _PATH), _SHARED, *_FILES,
    _text("is_mountpoint", "Mount point", "Require a mounted file system: 1 for the path itself, or its mount point.",
          (rf"(?i:|1|0|yes|no|on|off|true|false)|{_PATH[0]}", "1, 0 or an absolute path"), default="0", advanced=True),
)
_MOUNTED = (
    _text("path", "Path", "Mount point. Default: /mnt/pve/STORAGE.", _PATH, fixed=True, advanced=True),
    _text("options", "Mount options", "Additional options for mount.",
          (r"(?!.*\b(?:pass|password2?|secret)=)[\w=,.:/@+-]+", "options such as noatime, without secrets"), advanced=True),
    *_FILES,
)
_SERVER = _location("server", "Server", "Name or address of the server.", _HOST)
_SUBDIR = _text("subdir", "Subdirectory", "Mount only this directory.", _PATH, fixed=True, advanced=True)
_PASSWORD = Secret("password", "string", "The user's password.", label="Password", file="storage/{id}.pw")
_GROUP = _location("vgname", "Volume group", "An existing volume group.", _NAME)
_CEPH = (
    _text("monhost", "Monitors", "Addresses of the Ceph monitors.", _HOST, required=True, separator=" "),
    _text("username", "User name", "Ceph user, without 'client.'.", _NAME, default="admin"),
)
_KEYRING = Secret("keyring", "string", "The user's keyring or key.", label="Keyring or secret", multiline=True,
                  file="ceph/{id}.keyring", encode=_keyring)

STORAGE_SCHEMAS: Mapping[str, StorageSchema] = {
    "dir": StorageSchema("Directory", tuple(Content), _DIRECTORY),
    "nfs": StorageSchema("NFS", tuple(Content), (
        _SERVER, _location("export", "Export", "Exported path.", _PATH), *_MOUNTED,
    ), is_always_shared=True),
    "cifs": StorageSchema("SMB/CIFS", tuple(Content), (
        _SERVER,
        _location("share", "Share", "Name of the share.", (r"[^,\\\x00-\x1f]+", "a name such as backups")),
        _text("username", "User name", "Default: log in as a guest.", _ACCOUNT),
        _text("domain", "Domain", "The user's domain.", _ACCOUNT),
        replace(_PASSWORD, pattern=r"[^\x00-\x1f\x7f]{0,256}", hint="at most 256 characters", encode="password={}\n".format),
        Option("smbversion", "string", "Protocol version.", label="SMB version", default="default",
               choices=("default", "2.0", "2.1", "3", "3.0", "3.11"), advanced=True),
        _SUBDIR, *_MOUNTED,
    ), is_always_shared=True),
    "cephfs": StorageSchema("CephFS", tuple(Content), (
        *_CEPH, replace(_KEYRING, file="ceph/{id}.secret"),
        _text("fs-name", "File system", "Default: the cluster's default file system.", _NAME, fixed=True),
        _flag("fuse", "Use FUSE", "Mount with ceph-fuse instead of the kernel client."),
        replace(_SUBDIR, default="/"), *_MOUNTED,
    ), is_always_shared=True),
    # A later entry replaces one of the same name.
    "btrfs": StorageSchema("BTRFS", tuple(Content), (
        *_DIRECTORY, replace(_FORMAT, default="raw", choices=("raw", "subvol")), replace(_PREALLOCATION, default="off"),
        _flag("nocow", "No copy-on-write", "Create raw images without checksums, which allows direct I/O."),
    )),
    "lvm": StorageSchema("LVM", _DISKS, (
        _GROUP, _SHARED, _MMP, _CHAINS,
        Option("base", "string", "iSCSI volume that holds the group.", label="Base volume", fixed=True, advanced=True,
               refers_to="volume"),
        _flag("saferemove", "Wipe removed volumes", "Overwrite a volume with zeros when it is deleted."),
        _flag("tagged_only", "Tagged volumes only", "List only volumes that have a pve-vm-ID tag."),
        *(Option(name, "string", "Pace of wiping.", support=IGNORED, reason="wiping is not throttled")
          for name in ("saferemove_throughput", "saferemove-stepsize")),
    )),
    "lvmthin": StorageSchema("LVM-thin", _DISKS, (
        _GROUP, _location("thinpool", "Thin pool", "An existing thin pool in the group.", _NAME),
    )),
    "zfspool": StorageSchema("ZFS", _DISKS, (
        _location("pool", "Pool or dataset", "Parent of the volumes.",
                  (r"[A-Za-z][\w.:-]*(?:/[\w.:-]+)*", "a dataset such as rpool/data")),
        _flag("sparse", "Thin provisioning", "Reserve no space for new VM disks.", advanced=False),
        _text("blocksize", "Block size", "Block size of new VM disks.", (r"[1-9][0-9]*[kKmM]?", "a size such as 16k"),
              advanced=True),
        _text("mountpoint", "Mount point", "Where the dataset is mounted. Default: /POOL.", _PATH, advanced=True),
    )),
    "rbd": StorageSchema("Ceph RBD", _DISKS, (
        *_CEPH, _KEYRING, _MMP,
        _text("pool", "Pool", "Pool of the images.", _NAME, default="rbd", fixed=True),
        _text("data-pool", "Data pool", "Separate pool for the data, such as an erasure-coded one.", _NAME, advanced=True),
        _flag("krbd", "Kernel client", "Use the kernel client for VMs too."),
        # Ignoring it would address other images with the same names.
        Option("namespace", "string", "RBD namespace.", support=REFUSED, reason="use a separate pool"),
    ), is_always_shared=True),
    "iscsi": StorageSchema("iSCSI", (Content.images,), (
        _location("portal", "Portal", "Address of the server, with an optional port.", _HOST),
        _location("target", "Target", "Target name.", (r"[A-Za-z0-9][\w.:-]*", "a name such as iqn.2003-01.org.example:disks")),
    ), is_always_shared=True),
    "restic": StorageSchema("restic", (Content.backup,), (
        _location("repository", "Repository", "/path, sftp:user@host:/path or s3:host/bucket.",
                  (r"/.+|sftp:(//)?(\w[\w.-]*@)?[\w\[][^@\s]*|s3:\w[^@\s]*", "/path, sftp:user@host:/path or s3:host/bucket")),
        replace(_PASSWORD, description="Encrypts the repository. Keep a copy outside the cluster.", is_kept=True),
        Option("access-key", "string", "For an S3 repository.", label="S3 access key"),
        Secret("secret-key", "string", "For an S3 repository.", label="S3 secret key", file="storage/{id}.s3"),
        Secret("repository-id", "string", "Recorded at the first backup. A different repository is refused.",
               label="Repository ID", pattern="[0-9a-f]{64}", hint="the ID that 'restic cat config' shows", advanced=True,
               file="storage/{id}.repository"),
        _SHARED,
    ), caution="keep a copy of the password outside the cluster: the backups cannot be read without it"),
    "pbs": StorageSchema("Proxmox Backup Server", (Content.backup,), (
        _SERVER, _location("datastore", "Datastore", "Datastore on the server.", _NAME),
        _text("username", "User name", "User or API token.", (r"[^\s:]+@[^\s:@]+", "a name such as backup@pbs"),
              default="root@pam"),
        _PASSWORD,
        _text("fingerprint", "Fingerprint", "Identifies a server whose certificate no trusted CA has signed.",
              ("[0-9A-Fa-f]{2}(:[0-9A-Fa-f]{2}){31}", "the server's SHA-256 fingerprint")),
        _text("namespace", "Namespace", "Namespace in the datastore.", (r"\w[\w./-]*", "a name such as site1"), fixed=True),
        Option("port", "integer", "TCP port.", label="Port", default="8007", minimum=1, maximum=65535, advanced=True),
        Secret("encryption-key", "string", "Content of a key file without a passphrase.", label="Encryption key",
               multiline=True, advanced=True, file="storage/{id}.enc", is_kept=True, marker="1|[0-9a-f:]+",
               pattern=r"(?s)\s*\{.*\}\s*", hint="the JSON that 'proxmox-backup-client key create --kdf none' writes"),
        Secret("master-pubkey", "string", "RSA key that encrypts a copy of the encryption key.", label="Master public key",
               multiline=True, advanced=True, file="storage/{id}.master.pem", encode=_public_key, marker="1"),
    ), is_always_shared=True),
}
# fmt: on
STORAGE_SECRETS = frozenset(name for schema in STORAGE_SCHEMAS.values() for name in schema.secrets)
