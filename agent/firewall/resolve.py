"""Validation of a firewall file and resolution of its aliases, IP sets, macros and security groups. Pure.

An invalid rule never allows traffic: an ACCEPT is skipped, and any other blocks all that its valid conditions match.
"""

import contextlib
import re
from collections.abc import Mapping
from dataclasses import replace

from kvorum.config.problems import Problem
from kvorum.errors import InvalidInput
from kvorum.firewall import values
from kvorum.firewall.document import Entry, FirewallFile
from kvorum.firewall.macros import MACROS
from kvorum.firewall.scope import DIRECTIONS, IGNORED
from kvorum.firewall.syntax import Fields
from kvorum.firewall.values import Ranges

from .rules import Rule

# Per file, after expanding macros and groups.
RULES_MAX = 5000
_REFERENCE = re.compile(rf"(\+?)(?:(dc|guest|sdn)/)?({values.NAME.pattern})")
_ENABLED = re.compile(rb"(?im)^[ \t]*enable[ \t:=]+(1|on|yes|true)")
_ICMP = (values.ICMP, values.ICMPV6)

# Rules with their direction: in, out or forward.
Directed = list[tuple[str, Rule]]
# The addresses of each entry of an IP set, and whether it is an exclusion.
SetEntries = list[tuple[Ranges, bool]]


class ResolvedFile:
    """The rules of a file, and its `errors`. Other files also see the names that are defined in `cluster`.

    `damage` is the first error that is not confined to one rule or option. The rules are then incomplete.
    """

    def __init__(
        self,
        file: FirewallFile,
        cluster: "ResolvedFile | None" = None,
        *,
        local_network: Ranges = (),
        sdn: Mapping[str, Ranges] | None = None,
    ) -> None:
        self.file, self.options, self.content = file, file.options, file.to_bytes()
        self.errors, self.warnings = list(file.errors), list(file.warnings)
        # The warnings about disabled rules whose conditions are invalid.
        self.disabled_errors: list[Problem] = []
        self.damage = file.damage
        self._cluster: ResolvedFile = cluster or self
        self._sdn = {f"+{name}": ranges for name, ranges in (sdn or {}).items()}
        # Aliases, and IP sets with a leading "+".
        self.names: dict[str, Ranges] = {} if cluster else {"local_network": local_network}
        for entry in file.entries("aliases"):
            if not entry.error:
                self.names[entry.fields["name"].lower()] = values.parse_addresses(entry.fields["cidr"])
        self.sets = {name: self._set_entries(name) for name in file.names("ipset")}
        if cluster is None:
            self.sets.setdefault("management", []).append((self.names["local_network"], False))
        self.names |= {f"+{name}": values.most_specific(entries) for name, entries in self.sets.items()}
        self._invalid_sections: set[str] = set()
        # By section, the rules that each entry expands to.
        self.expansions: dict[str, list[Directed]] = {}
        self.groups: dict[str, Directed] = {name: self._rules(f"group {name}") for name in file.names("group")}
        self.rules = self._rules("rules")
        self.warnings += self.disabled_errors
        for entry in file.entries("options"):
            if entry.fields["name"] in IGNORED[file.scope.level]:
                self._warn(entry, f"option {entry.fields['name']} is not implemented and has no effect")
        if self.damage and _ENABLED.search(self.content) and not self._option_lines("enable"):
            # The option is below an invalid header.
            self.options["enable"] = "1"

    def is_on(self, option: str) -> bool:
        return self.options[option] == "1"

    @property
    def is_turned_off(self) -> bool:
        """Whether a line says so. That counts even in a damaged file."""
        return not self.is_on("enable") and bool(self._option_lines("enable"))

    def origin_of(self, option: str) -> str:
        lines = self._option_lines(option)
        return f"{self.file.scope.path}:{lines[-1]}" if lines else f"default of {option} in {self.file.scope.path}"

    def _option_lines(self, option: str) -> list[int]:
        return [entry.number for entry in self.file.entries("options") if entry.fields["name"] == option]

    def _warn(self, entry: Entry, cause: str) -> None:
        self.warnings.append(Problem(self.file.scope.path, entry.number, cause, is_warning=True))

    def _addresses(self, text: str, field: str) -> Ranges:
        match = _REFERENCE.fullmatch(text)
        if match is None:
            return values.parse_addresses(text, field)
        key = match[1] + match[3].lower()
        scopes = {"guest": self.names, "dc": self._cluster.names, "sdn": self._cluster._sdn}
        for scope, names in scopes.items():
            if match[2] in (None, scope) and key in names:
                return names[key]
        raise InvalidInput(f"{'IP set' if match[1] else 'alias'} {match[3]!r} does not exist", field=field)

    def _set_entries(self, name: str) -> SetEntries:
        found = []
        for entry in self.file.entries(f"ipset {name}"):
            try:
                if entry.fields["cidr"].startswith("+"):
                    raise InvalidInput("an IP set cannot contain another IP set", field="cidr")
                found.append((self._addresses(entry.fields["cidr"], "cidr"), "nomatch" in entry.fields))
            except InvalidInput as error:
                self.errors.append(self.file.locate(error, entry.number))
                self.damage = self.damage or self.errors[-1]
        return found

    def _rules(self, section: str) -> Directed:
        rules: Directed = []
        for entry in self.file.entries(section):
            is_enabled, origin = entry.fields["enable"] == "1", f"{self.file.scope.path}:{entry.number}"
            expanded = self._checked(entry, section, origin)
            if is_enabled and expanded is None:
                self._invalid_sections.add(section)
                expanded = self._blocking(entry.fields, f"error in {origin}")
            self.expansions.setdefault(section, []).append(expanded if is_enabled and expanded else [])
            rules += self.expansions[section][-1]
            if len(rules) > RULES_MAX:
                error = InvalidInput(f"more than {RULES_MAX} rules", remedy="combine addresses in IP sets")
                self.errors.append(self.file.locate(error, entry.number))
                self.damage = self.damage or self.errors[-1]
                break
        return rules

    def _checked(self, entry: Entry, section: str, origin: str) -> Directed | None:
        """Return the rules of one line, or report it and return None."""
        fields = entry.fields
        if entry.error:
            return None
        try:
            if section != "rules" and (fields["type"] == "group" or "iface" in fields):
                raise InvalidInput("a rule in a security group cannot name an interface or another group")
            if fields["type"] != "group":
                return self._expand(fields, origin)
            if f"group {fields['action'].lower()}" in self._cluster._invalid_sections:
                self._warn(
                    entry, f"security group {fields['action']!r} has an invalid rule; see the cluster's firewall"
                )
            return self._group(fields)
        except InvalidInput as error:
            problem = replace(self.file.locate(error, entry.number), is_warning=fields["enable"] != "1")
            (self.disabled_errors if problem.is_warning else self.errors).append(problem)
            return None

    def _interface(self, fields: Fields) -> str:
        level, name = self.file.scope.level, fields.get("iface", "")
        if name and level == "vnet":
            raise InvalidInput("a vnet's rule cannot name an interface", field="iface")
        if name and not re.fullmatch(r"net(0|[1-9][0-9]?)" if level == "guest" else r"[A-Za-z0-9_.:-]{1,127}", name):
            remedy = f"use a name such as {'net0' if level == 'guest' else 'vmbr0'}"
            raise InvalidInput(f"invalid interface {name[:80]!r}", field="iface", remedy=remedy)
        return name

    def _group(self, fields: Fields) -> Directed:
        interface, group = self._interface(fields), self._cluster.groups.get(fields["action"].lower())
        if group is None:
            raise InvalidInput(f"security group {fields['action']!r} does not exist", field="action")
        for name in sorted(fields.keys() - {"type", "action", "iface", "enable", "comment"}):
            if (name, fields[name]) != ("log", "nolog"):
                raise InvalidInput(f"a group rule cannot have {name}", field=name, remedy="set it in the group's rules")
        return [(direction, replace(rule, interface=interface)) for direction, rule in group]

    def _expand(self, fields: Fields, origin: str) -> Directed:
        level = self.file.scope.level
        if fields["type"] not in DIRECTIONS[level]:
            remedy = f"use {' or '.join(DIRECTIONS[level]).upper()}"
            raise InvalidInput(f"a {level} has no {fields['type'].upper()} rules", field="type", remedy=remedy)
        source, dest = (self._addresses(fields[name], name) if name in fields else None for name in ("source", "dest"))
        log = values.choice(fields.get("log", "nolog"), values.LOG_LEVELS, "log")
        rule = Rule(fields["action"], origin, source=source, dest=dest, interface=self._interface(fields), log=log)
        return [(fields["type"], _with_service(rule, service)) for service in _services(fields)]

    def _blocking(self, fields: Fields, origin: str) -> Directed:
        """Return rules that block at least what an invalid rule could have been meant to block."""
        actions = {fields["type"].upper(), *fields["action"].upper().split()} & {"ACCEPT", "DROP", "DENY", "REJECT"}
        if actions == {"ACCEPT"} and fields["type"] != "group":
            return []
        rule = Rule("REJECT" if actions == {"REJECT"} else "DROP", origin, is_guess=True)
        with contextlib.suppress(InvalidInput):
            rule = replace(rule, interface=self._interface(fields))
        directions = DIRECTIONS[self.file.scope.level]
        if fields["type"] == "group":
            return [(direction, rule) for direction in directions]
        with contextlib.suppress(InvalidInput, KeyError):
            rule = replace(rule, source=self._addresses(fields["source"], "source"))
        with contextlib.suppress(InvalidInput, KeyError):
            rule = replace(rule, dest=self._addresses(fields["dest"], "dest"))
        own = [fields["type"]] if fields["type"] in directions else directions
        return [(direction, one) for direction in own for one in _with_valid_services(rule, fields)]


def _services(fields: Fields) -> list[Fields]:
    """Return the rule's fields once for each part of its macro. They may repeat what the macro says."""
    if "macro" not in fields:
        return [fields]
    macro = values.choice(fields["macro"], MACROS, "macro")
    parts = [dict(zip(("proto", "dport", "sport"), part.split("/"), strict=False)) for part in MACROS[macro].split()]
    given = _with_service(Rule("", ""), {"proto": fields["proto"]}).protocol if "proto" in fields else None
    if given in _ICMP:
        # The protocol selects an address family.
        parts = [one for one in parts if values.parse_protocol(one["proto"]) not in {*_ICMP} - {given}] or parts
    for part in parts:
        conflicts = [name for name, value in part.items() if name != "proto" and fields.get(name, value) != value]
        conflicts += ["proto"] if "proto" in fields and given != values.parse_protocol(part["proto"]) else []
        if conflicts or "icmp-type" in fields:
            name = conflicts[0] if conflicts else "icmp-type"
            raise InvalidInput(f"{name} contradicts the macro {macro}", field=name, remedy="remove one of them")
    return [fields | part for part in parts]


def _with_service(rule: Rule, fields: Fields) -> Rule:
    # As in iptables, protocol 0 (`ip`) stands for all protocols.
    protocol = values.parse_protocol(fields.get("proto", "0")) or None
    ports = {name: fields[name] for name in ("sport", "dport") if name in fields}
    # Macros and older files give the ICMP type as the destination port.
    message = fields.get("icmp-type") or (ports.pop("dport", "") if protocol in _ICMP else "")
    if ports and protocol not in values.PORT_PROTOCOLS:
        raise InvalidInput("ports need a protocol such as tcp or udp", field="proto")
    sport, dport = (values.parse_ports(ports[name], name) if name in ports else None for name in ("sport", "dport"))
    icmp_type, icmp_code = values.parse_icmp_message(message, protocol) if message else (None, None)
    return replace(rule, protocol=protocol, sport=sport, dport=dport, icmp_type=icmp_type, icmp_code=icmp_code)


def _with_valid_services(rule: Rule, fields: Fields) -> list[Rule]:
    """Restrict an invalid rule to as much of its protocol and ports as can be read."""
    with contextlib.suppress(InvalidInput):
        return [_with_service(rule, service) for service in _services(fields)]
    if "macro" not in fields:
        with contextlib.suppress(InvalidInput, KeyError):
            return [_with_service(rule, {"proto": fields["proto"]})]
        with contextlib.suppress(InvalidInput):
            if fields.keys() & {"sport", "dport"} and "proto" not in fields:
                return [_with_service(rule, fields | {"proto": str(number)}) for number in values.PORT_PROTOCOLS]
    return [rule]
