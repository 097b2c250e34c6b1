"""The `cifs` storage driver for SMB shares."""

from dataclasses import replace
from pathlib import Path

from agent.host import qemu_user
from agent.host.commands import run_long
from agent.storage.mounts import Mount
from agent.storage.naming import ImageFormat
from agent.storage.options import Option, absolute_path, host_name, location_option, matching, one_of
from kvorum.errors import InvalidInput

from . import directory
from .mounted import MOUNT_OPTIONS, MountedStorage

PASSWORD_FILE = "priv/storage/{id}.pw"  # noqa: S105 - a path
account_name = matching(r"[^,/%\x00-\x1f]+", "backup")


def password_line(text: str, field: str) -> str:
    """Format a password for a credentials file, which is also how Proxmox VE stores it."""
    if not text.isprintable() or len(text) > 256:
        raise InvalidInput("the password must be one line of at most 256 characters", field=field)
    return f"password={text}\n"


class CifsStorage(MountedStorage):
    @property
    def _source(self) -> str:
        return f"//{self.section['server']}/{self.section['share']}{self.section.get('subdir', '')}".rstrip("/")

    def _is_ours(self, mount: Mount) -> bool:
        return mount.source.rstrip("/") == self._source

    async def disconnect(self) -> None:
        self.environment.remove_private_files(f"{self.options.id}.cifs")
        await super().disconnect()

    async def _copy(self, source: Path, target: Path) -> None:
        # Seeking to the next data of a sparse file can fail over SMB, which is fatal for cp but not for qemu-img.
        await run_long(["qemu-img", "convert", "--force-share", "-f", "raw", "-O", "raw", source, target])

    async def _mount(self) -> None:
        uid, gid = qemu_user.ids()
        # nobrl keeps QEMU's locks on this node, so that they do not outlive it.
        options = ["nobrl", "hard", f"uid={uid}", f"gid={gid}", "file_mode=0640", "dir_mode=0755"]
        options += [f"vers={self.section.get('smbversion', 'default')}"]
        if "username" in self.section:
            lines = "".join(f"{key}={self.section[key]}\n" for key in ("username", "domain") if key in self.section)
            password = await self.environment.read_secret(PASSWORD_FILE.format(id=self.options.id)) or b"password=\n"
            options.append(
                f"credentials={self.environment.private_file(f'{self.options.id}.cifs', lines.encode() + password)}"
            )
        else:
            options.append("guest")
        await self._run_mount("cifs", self._source, options)


TYPE = replace(
    directory.TYPE,
    name="cifs",
    factory=CifsStorage,
    options={
        "server": location_option(host_name),
        "share": location_option(matching(r"[^,\\\x00-\x1f]+", "backups")),
        "subdir": Option(absolute_path, is_fixed=True),
        "username": Option(account_name),
        "domain": Option(account_name),
        "password": Option(password_line, secret_file=PASSWORD_FILE),
        "smbversion": Option(one_of("default", "2.0", "2.1", "3", "3.0", "3.11")),
        **MOUNT_OPTIONS,
    },
    # SMB does not keep Unix owners and modes.
    container_formats=(ImageFormat.raw,),
    is_always_shared=True,
)
