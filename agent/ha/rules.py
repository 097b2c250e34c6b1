"""Reading and editing of the HA rules in `ha/rules.cfg`.

Each edit changes one rule, preserves the rest of the file and is rejected if it introduces a conflict. The `ha` package
interprets the rules.
"""

from collections.abc import Callable, Collection
from dataclasses import dataclass, replace

from agent.store import edit as store_edit
from agent.store.edit import FileStore
from agent.store.reader import GuestStore
from ha.rules import (
    RULES_CFG,
    CompiledRules,
    Conflict,
    NodeAffinity,
    Rule,
    Rules,
    StartOrder,
    compile_rules,
    parse_rules,
    referenced_resources,
)
from kvorum.config.limits import check_comment
from kvorum.errors import AlreadyExists, InvalidInput, NotFound, Refused
from kvorum.ids import NodeName, Sid

Edit = Callable[[Rules], Rules]


@dataclass(frozen=True, slots=True)
class RulesFile:
    """The parsed HA rules file. `version` is 0 if the file does not exist."""

    rules: Rules
    version: int

    @classmethod
    async def load(cls, store: GuestStore, *, linearizable: bool = False) -> "RulesFile":
        """Read the rules file. Raises ConfigError if its section syntax is invalid."""
        content, version = await store_edit.load(store, RULES_CFG, linearizable=linearizable)
        return cls(parse_rules(content), version)


async def change(
    store: FileStore, edit: Edit, nodes: Collection[NodeName], *, reason: str, is_dry_run: bool = False
) -> Rules:
    """Apply `edit` to the rules file, retrying on version conflicts.

    Raises Refused if the edit introduces a rule conflict. Errors from `edit` propagate.
    """

    def apply(content: bytes) -> tuple[Rules, bytes]:
        before = parse_rules(content)
        rules = edit(before)
        if new := new_conflicts(before, rules, nodes):
            raise conflict_error(rules, new[0])
        return rules, content if rules.render() == before.render() else rules.text.to_bytes()

    rules, _ = await store_edit.change(store, RULES_CFG, apply, reason=reason, is_dry_run=is_dry_run)
    return rules


def added(rule: Rule) -> Edit:
    """Return an edit that adds a rule, or raises AlreadyExists if its name is taken."""

    def edit(rules: Rules) -> Rules:
        if rules.text.find(rule.id) is not None:
            raise AlreadyExists(f"rule {rule.id} already exists", remedy=f"change it: kvorum ha rule set {rule.id}")
        return _with(rules, rule)

    return edit


def replaced(rule: Rule) -> Edit:
    def edit(rules: Rules) -> Rules:
        require(rules, rule.id)
        return _with(rules, rule)

    return edit


def removed(rule_id: str) -> Edit:
    def edit(rules: Rules) -> Rules:
        if rules.text.find(rule_id) is None:
            require(rules, rule_id)
        return rules.without(rule_id)

    return edit


def purged(sid: Sid) -> Edit:
    """Return an edit that removes a resource from all rules. It raises Refused if one of them is invalid."""

    def edit(rules: Rules) -> Rules:
        for rule in rules.of(sid):
            rest = _without_resource(rule, sid)
            rules = rules.with_rule(rest) if rest else rules.without(rule.id)
        for section in rules.text:
            if sid in (*section.get_list("resources"), *section.get_list("after")):
                raise Refused(
                    f"cannot remove {sid} from the invalid rule {section.id}",
                    remedy="correct the errors that 'kvorum config check' shows, or remove the rule",
                )
        return rules

    return edit


def _without_resource(rule: Rule, sid: Sid) -> Rule | None:
    """Return the rest of a rule, or None if it has too few resources to have an effect."""
    rest = replace(rule, resources=rule.resources - {sid})
    if isinstance(rest, StartOrder):
        after = rest.after - {sid}
        return replace(rest, after=after) if rest.resources and after else None
    needed = 1 if isinstance(rest, NodeAffinity) else 2
    return rest if len(rest.resources) >= needed else None


def _with(rules: Rules, rule: Rule) -> Rules:
    """Add or replace a rule. Raises InvalidInput if the written rule would not parse."""
    check_comment(rule.comment, old.comment if (old := rules.find(rule.id)) else "")
    changed = rules.with_rule(rule)
    if changed.find(rule.id) is None:
        known = set(rules.problems)
        problem = next(one for one in changed.problems if one not in known)
        raise InvalidInput(problem.message, field=problem.key, remedy=problem.remedy)
    return changed


def require(rules: Rules, rule_id: str) -> Rule:
    """Return the rule with this ID. Raises NotFound."""
    rule = rules.find(rule_id)
    if rule is None:
        raise NotFound(f"rule {rule_id} does not exist", remedy="list the rules with 'kvorum ha rule list'")
    return rule


def compiled(rules: Rules, nodes: Collection[NodeName]) -> CompiledRules:
    """Compile the rules as if every resource that they name were HA-managed, to detect conflicts early."""
    return compile_rules(rules, _named(rules), nodes)


def new_conflicts(before: Rules, after: Rules, nodes: Collection[NodeName]) -> list[Conflict]:
    known = {frozenset(conflict.rules) for conflict in compiled(before, nodes).conflicts}
    return [conflict for conflict in compiled(after, nodes).conflicts if frozenset(conflict.rules) not in known]


def conflict_error(rules: Rules, conflict: Conflict) -> Refused:
    who = ", ".join(conflict.resources)
    names = " and ".join(_format_rule(rules, name) for name in conflict.rules)
    remedy = "change or remove one of them, or make this one a soft rule (--soft)"
    if conflict.is_cycle:
        message = f"these rules form a cycle, {conflict.circle}: {names}"
        remedy = "change or remove one of them"
    elif len(conflict.rules) == 1:
        message = f"{names} cannot be satisfied for {who}: it needs more nodes than the cluster has"
    else:
        message = f"these rules conflict for {who}: {names}"
    return Refused(
        message,
        remedy=remedy,
        details={"rules": ",".join(conflict.rules)},
    )


def _format_rule(rules: Rules, rule_id: str) -> str:
    rule = rules.find(rule_id)
    if rule is None:
        return rule_id
    if isinstance(rule, StartOrder):
        return f"{rule_id} ({', '.join(sorted(rule.resources))} after {', '.join(sorted(rule.after))})"
    if isinstance(rule, NodeAffinity):
        return f"{rule_id} ({', '.join(sorted(rule.resources))} only on {', '.join(sorted(rule.nodes))})"
    how = "together" if rule.affinity == "positive" else "apart"
    return f"{rule_id} ({', '.join(sorted(rule.resources))} {how})"


def _named(rules: Rules) -> frozenset[Sid]:
    return frozenset(sid for rule in rules for sid in referenced_resources(rule))
