"""The option syntax of Proxmox VE's commands."""

from random import Random

import pytest

from gateway.schema import Kind, flag, integer, many, text, words
from gateway.shell.engine import syntax_of
from gateway.shell.parser import REST, HelpRequested, Syntax, UsageError, find_verb, parse
from gateway.shell.table import PROGRAMS
from gateway.shell.verb import Missing

SYNTAX = Syntax(
    {
        "vmid": integer(),
        "size": text(optional=True),
        "force": flag(optional=True),
        "forceStop": flag(optional=True),
        "name": text(optional=True),
        "net[n]": text(optional=True),
        "scsi[n]": text(optional=True),
        "scsihw": text(optional=True),
        "users": words(optional=True),
        "password": text(optional=True),
    },
    ("vmid", "size"),
    {"password": "ask"},
)
SYNTAXES = [
    syntax_of(verb) for one in PROGRAMS.values() for verb in one.verbs.values() if not isinstance(verb, Missing)
]
VALUES = ("1", "a b", "k=v,x=y", "+4G", "-", "ü", "", "-dash", "--", "--help", "=")


@pytest.mark.parametrize(
    ("line", "values"),
    [
        ("100 +4G", {"size": "+4G"}),
        ("-name a 100 --name=b=c", {"name": "b=c"}),
        ("100 -force -FORCES 0", {"force": "1", "forceStop": "0"}),
        ("100 -net0 a -scsi10=b -scsih c", {"net0": "a", "scsi10": "b", "scsihw": "c"}),
        ("100 -user a --users b,c", {"users": ["a", "b,c"]}),
        ("100 --name -h --password --force", {"name": "-h", "password": "ask", "force": "1"}),
        ("100 --force -- -1", {"force": "1", "size": "-1"}),
    ],
)
def test_lines_are_read_as_getopt_long_reads_them(line, values):
    assert parse(line.split(), SYNTAX) == {"vmid": "100", **values}


@pytest.mark.parametrize(
    ("line", "problem"),
    [
        ("", "not enough arguments"),
        ("--force 100", "not enough arguments"),
        ("100 1 2", "too many arguments"),
        ("100 1 --name --size 2", "the value seems to be missing"),
        ("100 --name", "requires a value"),
        ("100 --forc", "ambiguous option (force, forceStop)"),
        ("100 --net a", "ambiguous option (net[n])"),
        ("100 --net[n] a", "ambiguous"),
        ("100 --scsi a", "ambiguous"),
        ("100 --net01 a", "unknown option"),
        ("100 ---name a", "unknown option"),
        ("100 --=a", "unknown option"),
    ],
)
def test_invalid_lines_are_refused(line, problem):
    with pytest.raises(UsageError) as caught:
        parse(line.split(), SYNTAX)
    assert problem in f"{caught.value} {caught.value.errors}"


@pytest.mark.parametrize("line", ["100 -- ls -l -- x", "100 ls -l -- x", "100 --keep 0 -- ls -l -- x"])
def test_a_command_keeps_its_own_options(line):
    syntax = Syntax({"vmid": integer(), "keep": flag(optional=True), "run": many(text())}, ("vmid", "run..."), {}, True)
    assert parse(line.split(), syntax)["run"] == ["ls", "-l", "--", "x"]


def spell(random, name, syntax):
    """Return a random valid spelling of an option's name."""
    others = [other.lower() for other in syntax.parameters if other != name]
    prefixes = [name[:end] for end in range(1, len(name)) if not any(o.startswith(name[:end].lower()) for o in others)]
    usable = [one for one in prefixes if one not in ("h", "help")] if name in syntax.parameters else []
    word = random.choice([name, *usable])
    return random.choice(("-", "--")) + random.choice((word, word.upper()))


def test_every_spelling_of_every_verbs_options_gives_the_same_values():
    random = Random(32)
    for syntax in SYNTAXES * 20:
        arguments = [name.removesuffix(REST) for name in syntax.arguments]
        free = [name for name in syntax.parameters if name not in arguments]
        expected, groups = {}, []
        for key in (*random.sample(free, min(len(free), 5)), *arguments):
            schema, name = syntax.parameters[key], key.replace("[n]", str(random.randrange(4)))
            may_be_bare = schema.kind is Kind.boolean or name in syntax.bare
            value = random.choice(VALUES[:6] if key in arguments else VALUES)
            expected[name] = [value] if schema.is_list or schema.kind is Kind.array else value
            if key in arguments:
                first = max((at + 1 for at, group in enumerate(groups) if group[0] is None), default=0)
                at = len(groups) if syntax.ends_with_command else random.randint(first, len(groups))
                groups.insert(at, [None, value])
            elif random.random() < 0.5 or (may_be_bare and value in VALUES[7:10]):
                groups.append([f"{spell(random, name, syntax)}={value}"])
            else:
                groups.append([spell(random, name, syntax), value])
        line = [word for group in groups for word in group if word is not None]
        assert parse(line, syntax) == expected, line


def test_any_line_is_parsed_or_refused_and_no_value_is_invented():
    random, parsed = Random(32), 0
    pool = (*VALUES, "-h", "100", "--force", "-f", "--name", "-net0", "--net", "--users=", "--password", "-n=1")
    for _ in range(3000):
        line = random.choices(pool, k=random.randrange(6))
        try:
            values = parse(line, SYNTAX)
        except (UsageError, HelpRequested):
            continue
        parsed += 1
        found = {one for value in values.values() for one in (value if isinstance(value, list) else [value])}
        assert found <= {*line, "1", "ask", ""}, line
    assert parsed > 300


@pytest.mark.parametrize(
    ("program", "line", "verb", "rest"),
    [
        ("qm", "importdisk 100", "disk import", "100"),
        ("qm", "di im 100", "disk import", "100"),
        ("qm", "stat 100", "status", "100"),
        ("qm", "st 100", "", "st 100"),
        ("qm", "importd 100", "", "importd 100"),
        ("pveum", "user token remove a b", "user token delete", "a b"),
        ("pveum", "user token", "user token", ""),
        ("vzdump", "100 101", "", "100 101"),
    ],
)
def test_verbs_are_found_by_unique_prefix_and_aliases_by_full_name(program, line, verb, rest):
    assert find_verb(line.split(), PROGRAMS[program].verbs, PROGRAMS[program].aliases) == (verb, rest.split())
