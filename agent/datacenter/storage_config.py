"""Adding, updating and removing storages in storage.cfg.

Edits preserve the rest of the file, and are rejected if they would make it invalid or leave a guest without its
volumes. `agent.storage.schema` validates the options.
"""

import contextlib
from collections.abc import Callable, Mapping, Sequence
from pathlib import Path

from agent.access.user_edits import forget_storage
from agent.guests.context import OperationContext
from agent.guests.volume_cleanup import disconnect
from agent.guests.volume_references import format_uses, uses_of_storage
from agent.storage import mounts
from agent.storage.config import LOCAL, implies_local, read_config
from agent.storage.manager import PATH, Storages
from agent.storage.schema import change_section, make_section, secret_changes, secret_options
from agent.store import edit as store_edit
from kvorum.config import Section, SectionConfig
from kvorum.config.user_cfg import USER_CFG, UserConfig
from kvorum.errors import AlreadyExists, ConfigError, InvalidInput, NotFound, Refused

from .storage_probe import Secrets, try_change, try_new

Edit = Callable[[SectionConfig], tuple[Section, SectionConfig]]


async def load(context: OperationContext) -> tuple[SectionConfig, int]:
    """Return the parsed storage.cfg, including the implicit `local` storage, and its version."""
    content, version = await store_edit.load(context.store, PATH)
    return read_config(content), version


async def add_storage(context: OperationContext, id_: str, type_: str, options: Mapping[str, str]) -> Section:
    """Add a storage. Raises AlreadyExists, or Refused if it is enabled on this node but unusable."""
    edit, secrets = await _prepare_add(context, id_, type_, options)
    section = await _change(context, edit, reason=f"storage: add {id_}")
    await _store_secrets(context, secrets)
    return section


async def prepare_add(context: OperationContext, id_: str, type_: str, options: Mapping[str, str]) -> Edit:
    """Check that a new storage without secrets is usable and return the edit that adds it.

    Raises as `add_storage` does; the edit itself can also raise AlreadyExists.
    """
    if secret_changes(make_section(id_, type_, options), options):
        raise _secrets_in_batch()
    return (await _prepare_add(context, id_, type_, options))[0]


async def _prepare_add(
    context: OperationContext, id_: str, type_: str, options: Mapping[str, str]
) -> tuple[Edit, Secrets]:
    section = _with_mount_point(make_section(id_, type_, options))

    def edit(config: SectionConfig) -> tuple[Section, SectionConfig]:
        if config.find(id_) is not None:
            raise AlreadyExists(f"storage '{id_}' already exists", remedy=f"change it: kvorum storage set {id_}")
        return section, config.with_section(section)

    # Check for a duplicate first, because probing the storage creates its directory.
    _, drafted = edit(SectionConfig.load((await store_edit.load(context.store, PATH))[0], PATH))
    await _require_nodes(context, section)
    return edit, await try_new(context, drafted, section, options)


async def update_storage(
    context: OperationContext,
    id_: str,
    options: Mapping[str, str],
    delete_keys: Sequence[str] = (),
    *,
    expected_version: int = 0,
) -> Section:
    """Update a storage's options. Raises Refused if guests would lose access to volumes, or StaleVersion."""
    edit, secrets = await _prepare_update(context, id_, options, delete_keys)
    section = await _change(context, edit, reason=f"storage: change {id_}", expected_version=expected_version)
    await _store_secrets(context, secrets)
    return section


async def prepare_update(
    context: OperationContext, id_: str, options: Mapping[str, str], delete_keys: Sequence[str] = ()
) -> Edit:
    """Return the edit that updates a storage, apart from its secrets. Raises as `update_storage` does."""
    if secret_changes(find((await load(context))[0], id_), options, delete_keys):
        raise _secrets_in_batch()
    return (await _prepare_update(context, id_, options, delete_keys))[0]


async def _prepare_update(
    context: OperationContext, id_: str, options: Mapping[str, str], delete_keys: Sequence[str]
) -> tuple[Edit, Secrets]:
    guests = await context.inventory.all(linearizable=True)

    def edit(config: SectionConfig) -> tuple[Section, SectionConfig]:
        before = find(config, id_)
        section = change_section(before, options, tuple(delete_keys))
        nodes = section.get_list("nodes")
        if nodes and nodes != before.get_list("nodes"):
            left = [guest for guest in guests if guest.node not in nodes]
            if uses := uses_of_storage(left, id_):
                raise Refused(
                    f"guests on other nodes have volumes on storage '{id_}': {format_uses(uses)}",
                    remedy="move those guests first, or include their nodes",
                    details={"field": "nodes"},
                )
        return section, config.with_section(section)

    stored = find((await load(context))[0], id_)
    changed = change_section(stored, options, tuple(delete_keys))
    await _require_nodes(context, changed)
    return edit, await try_change(context, stored, changed, options, delete_keys)


async def remove_storage(context: OperationContext, id_: str, *, is_forced: bool = False) -> Section:
    """Remove and return a storage definition, keeping its data. Raises Refused if guests use it, unless `is_forced`."""

    def edit(config: SectionConfig) -> tuple[Section, SectionConfig]:
        if find(config, id_) is LOCAL:
            raise Refused("storage 'local' always exists", remedy="disable it: kvorum storage set local disable=1")
        return find(config, id_), config.without(id_)

    content, _ = await store_edit.load(context.store, PATH)
    section, _ = edit(SectionConfig.load(content, PATH))
    uses = uses_of_storage(await context.inventory.all(linearizable=True), id_)
    if uses and not is_forced:
        raise Refused(
            f"guests have volumes on storage '{id_}': {format_uses(uses)}",
            remedy="move or delete these volumes first, or disable the storage with 'kvorum storage set NAME "
            "disable=1'",
        )
    # Remove permissions first, or those of a new storage with the same name could be deleted.
    await _remove_permissions(context, id_)
    await _change(context, edit, reason=f"storage: remove {id_}")
    unneeded = [key for key, option in secret_options(section.type).items() if not option.is_kept]
    await _store_secrets(context, secret_changes(section, {}, unneeded))
    before = Storages.parse(content, context.node())
    if id_ in before.ids():
        await disconnect(before.driver(id_))
    return section


def find(config: SectionConfig, id_: str) -> Section:
    """Return a storage's config section. Raises NotFound."""
    section = config.find(id_)
    if id_ == LOCAL.id and implies_local(config):
        return LOCAL
    if section is None:
        have = ", ".join(one.id for one in config) or "none"
        raise NotFound(f"storage '{id_}' does not exist", remedy=f"available storages: {have}")
    return section


async def _change(context: OperationContext, edit: Edit, *, reason: str, expected_version: int = 0) -> Section:
    def apply(content: bytes) -> tuple[Section, bytes]:
        before = SectionConfig.load(content, PATH)
        section, after = edit(before)
        if after == before:
            return section, content
        return section, after.to_bytes()

    section, _ = await store_edit.change(context.store, PATH, apply, reason=reason, expected_version=expected_version)
    return section


async def _require_nodes(context: OperationContext, section: Section) -> None:
    wanted = set(section.get_list("nodes"))
    if not wanted:
        return
    known = {entry.path.rpartition("/")[2] for entry in await context.store.list("nodes")}
    if unknown := sorted(wanted - known):
        raise InvalidInput(
            f"there is no node {unknown[0]}", field="nodes", remedy=f"available nodes: {', '.join(sorted(known))}"
        )


def _with_mount_point(section: Section) -> Section:
    """Record the network mount that a new shared directory is on, so that nothing is written while it is absent."""
    if section.type == "dir" and section.get_bool("shared") and "is_mountpoint" not in section:
        mount = mounts.containing(Path(section["path"]))
        if mount.type in mounts.NETWORK_TYPES:
            return section.set("is_mountpoint", str(mount.target))
    return section


def _secrets_in_batch() -> InvalidInput:
    return InvalidInput("storage secrets cannot be set in a batch", field="options", remedy="use 'kvorum storage'")


async def _store_secrets(context: OperationContext, secrets: Mapping[str, bytes | None]) -> None:
    for path, content in secrets.items():
        if content is None:
            with contextlib.suppress(NotFound):
                await context.store.delete(path, reason="storage: remove a secret")
        else:
            await context.store.write(path, content, parents=True, reason="storage: set a secret")


async def _remove_permissions(context: OperationContext, id_: str) -> None:
    """Remove the storage's permissions. A corrupt user config does not block the removal."""

    def edit(content: bytes) -> tuple[None, bytes]:
        before = UserConfig.parse(content)
        after = forget_storage(id_)(before)
        return None, content if after == before else after.to_bytes()

    try:
        await store_edit.change(context.store, USER_CFG, edit, reason=f"rights: remove storage {id_}")
    except ConfigError:
        return
