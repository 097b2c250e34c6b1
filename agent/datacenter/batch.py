"""Pure application of a batch of cluster configuration changes to file contents.

A batch uses the same edits as the individual calls for users (`agent.access.user_edits`), HA resources and HA rules. Edits
are applied in order, so later ones can depend on earlier ones.
"""

from collections.abc import Callable, Collection, Mapping
from dataclasses import dataclass
from typing import Any

from agent.access import user_edits
from agent.access.authn import secret_files
from agent.access.authn.secret_files import SHADOW_CFG
from agent.ha import rules as ha_rules
from agent.storage.manager import PATH as STORAGE_CFG
from agent.storage.manager import Storages
from agent.store import ha_resources
from ha.config.resources import RESOURCES_CFG
from ha.rules import RULES_CFG, Rules, parse_rules
from kvorum.config import SectionConfig
from kvorum.config.lines import encode
from kvorum.config.quotas import QUOTAS_CFG, RESOURCES, QuotaConfig
from kvorum.config.user_cfg import USER_CFG, UserConfig, parse_user_id
from kvorum.errors import KvorumError
from kvorum.ids import NodeName

from . import storage_config

PATHS = (USER_CFG, SHADOW_CFG, STORAGE_CFG, RESOURCES_CFG, RULES_CFG, QUOTAS_CFG)
_OWN_REALM = "pve"


@dataclass(frozen=True, slots=True)
class BatchStep:
    """One edit to a configuration file.

    `new_user` names a newly created user whose leftover password hash must be removed. `pool` must exist.
    `rule_edit` changes the HA rules along with a resource.
    """

    path: str
    edit: Callable[[Any], Any]
    new_user: str = ""
    pool: str = ""
    rule_edit: ha_rules.Edit | None = None


def user_step(edit: user_edits.Edit, *, new_user: str = "") -> BatchStep:
    return BatchStep(USER_CFG, edit, new_user)


def quota_step(pool: str, limits: Mapping[str, int], removed: Collection[str]) -> BatchStep:
    return BatchStep(QUOTAS_CFG, lambda config: config.with_limits(pool, limits, removed), pool=pool)


def resource_step(edit: ha_resources.Edit, *, rule_edit: ha_rules.Edit | None = None) -> BatchStep:
    return BatchStep(RESOURCES_CFG, edit, rule_edit=rule_edit)


def storage_step(edit: storage_config.Edit) -> BatchStep:
    return BatchStep(STORAGE_CFG, lambda config: edit(config)[1])


def rule_step(edit: ha_rules.Edit) -> BatchStep:
    return BatchStep(RULES_CFG, edit)


def apply(steps: list[BatchStep], contents: Mapping[str, bytes], nodes: Collection[NodeName]) -> dict[str, bytes]:
    """Apply all steps and return every file's content. Unchanged files keep their exact bytes.

    Errors from an edit carry the step's index in `details["change"]`. Raises Refused for conflicting HA rules.
    """
    users = UserConfig.parse(contents[USER_CFG])
    hashes = secret_files.parse_shadow(contents[SHADOW_CFG])
    resources = SectionConfig.load(contents[RESOURCES_CFG], RESOURCES_CFG)
    rules = parse_rules(contents[RULES_CFG])
    disks = SectionConfig.load(contents[STORAGE_CFG], STORAGE_CFG)
    configs: dict[str, Any] = {USER_CFG: users, STORAGE_CFG: disks, RESOURCES_CFG: resources, RULES_CFG: rules}
    configs[QUOTAS_CFG] = quotas = QuotaConfig.load(contents[QUOTAS_CFG])
    for number, step in enumerate(steps):
        try:
            if step.pool:
                user_edits.require_pool(configs[USER_CFG], step.pool)
            configs[step.path] = step.edit(configs[step.path])
            if step.rule_edit:
                configs[RULES_CFG] = step.rule_edit(configs[RULES_CFG])
        except KvorumError as error:
            error.details["change"] = str(number)
            raise
    _require_no_conflicts(rules, configs[RULES_CFG], nodes)
    new = {parse_user_id(step.new_user)[0] for step in steps if step.new_user.endswith(f"@{_OWN_REALM}")}
    kept = {name: hashed for name, hashed in hashes.items() if name not in new}
    after = dict(contents)
    for deleted in users.pools.keys() - configs[USER_CFG].pools.keys():
        configs[QUOTAS_CFG] = configs[QUOTAS_CFG].with_limits(deleted, {}, RESOURCES)
    if configs[QUOTAS_CFG] != quotas:
        after[QUOTAS_CFG] = configs[QUOTAS_CFG].to_bytes()
    if configs[USER_CFG] != users:
        after[USER_CFG] = configs[USER_CFG].to_bytes()
    if kept != hashes:
        after[SHADOW_CFG] = secret_files.render_shadow(kept, contents[SHADOW_CFG])
    if configs[STORAGE_CFG] != disks:
        after[STORAGE_CFG] = configs[STORAGE_CFG].to_bytes()
        Storages.parse(after[STORAGE_CFG])  # every node must be able to parse the whole file
    if configs[RESOURCES_CFG] != resources:
        after[RESOURCES_CFG] = configs[RESOURCES_CFG].to_bytes()
    if configs[RULES_CFG].render() != rules.render():
        after[RULES_CFG] = encode(configs[RULES_CFG].render())
    return after


def _require_no_conflicts(before: Rules, after: Rules, nodes: Collection[NodeName]) -> None:
    if before.render() != after.render() and (new := ha_rules.new_conflicts(before, after, nodes)):
        raise ha_rules.conflict_error(after, new[0])
