"""Style rules that can be checked automatically."""

import ast
import re
import subprocess
from functools import cache
from graphlib import TopologicalSorter
from pathlib import Path

import grimp
import pytest

ROOT = Path(__file__).parent.parent
TOP_PACKAGES = ("kvorum", "clusterfs", "ha", "agent", "gateway", "lab", "bench")
FILES = [
    ROOT / name
    for name in subprocess.run(
        ["git", "-c", "safe.directory=*", "ls-files", "-co", "--exclude-standard"],
        cwd=ROOT,
        capture_output=True,
        text=True,
        check=True,
    ).stdout.splitlines()
    if (ROOT / name).is_file()
]
PYTHON = [path for path in FILES if path.suffix == ".py"]
SOURCES = [path for path in PYTHON if path.relative_to(ROOT).parts[0] in TOP_PACKAGES]
PACKAGES = [path for path in SOURCES if path.name == "__init__.py"]

MAX_LINES = 700
MAX_FUNCTION_LINES = 70
PURE = re.compile(r"(^|\.\s+)Pure\b|\b(package|module) is pure")
IMPURE = {"asyncio", "fuse", "grpc", "logging", "os", "random", "socket", "subprocess", "threading", "time"}
# The standard library's unsafe serialiser, split so that this file does not contain its name.
SERIALISER = "pick" + "le"


def name(path: Path) -> str:
    return str(path.relative_to(ROOT))


def test_there_is_something_to_check() -> None:
    assert {path.relative_to(ROOT).parts[0] for path in SOURCES} == set(TOP_PACKAGES)


@cache
def tree(path):
    return ast.parse(path.read_text())


@pytest.fixture(scope="module", autouse=True)
def release_trees():
    yield
    tree.cache_clear()


def test_files_and_functions_are_short_enough_to_read() -> None:
    assert [name(path) for path in PYTHON if path.read_text().count("\n") > MAX_LINES] == []
    assert [
        f"{name(path)}: {node.name}"
        for path in PYTHON
        for node in ast.walk(tree(path))
        if isinstance(node, ast.FunctionDef | ast.AsyncFunctionDef)
        and node.end_lineno - node.lineno >= MAX_FUNCTION_LINES
    ] == []


def test_parallel_assignments_do_not_spread() -> None:
    """Write one assignment per line, except in a swap. Lower these limits as old code is cleaned."""
    counts = [
        sum(
            isinstance(node, ast.Assign)
            and isinstance(node.targets[0], ast.Tuple)
            and isinstance(node.value, ast.Tuple)
            for node in ast.walk(tree(path))
        )
        for path in SOURCES
    ]
    assert max(counts) <= 7 and sum(counts) <= 1194


def test_commands_print_results_through_one_function() -> None:
    """Use `print_result`. Test the format only where it changes a request, a prompt or the progress that is shown."""
    branches = [
        f"{name(path)}:{node.lineno}"
        for path in SOURCES
        if path.is_relative_to(ROOT / "kvorum" / "cli")
        for node in ast.walk(tree(path))
        if isinstance(node, ast.Compare) and ast.unparse(node.left) == "output"
    ]
    assert len(branches) <= 16, branches


def test_every_package_describes_its_scope() -> None:
    assert [name(path) for path in PACKAGES if len((ast.get_docstring(tree(path)) or "").split()) < 15] == []


def test_every_module_has_a_docstring() -> None:
    assert [name(path) for path in SOURCES if not ast.get_docstring(tree(path))] == []


def words_in_code(module):
    """Yield imports, names, attributes and strings, but not docstrings."""
    docstrings = {
        id(node.body[0].value)
        for node in ast.walk(module)
        if isinstance(node, ast.Module | ast.ClassDef | ast.FunctionDef | ast.AsyncFunctionDef)
        and node.body
        and isinstance(node.body[0], ast.Expr)
    }
    for node in ast.walk(module):
        words = [getattr(node, field, None) for field in ("id", "attr", "name", "module")]
        if isinstance(node, ast.Constant) and id(node) not in docstrings:
            words.append(node.value)
        yield from (word for word in words if isinstance(word, str))


def test_nothing_unpickles() -> None:
    assert [
        name(path) for path in SOURCES if any(SERIALISER in word.lower() for word in words_in_code(tree(path)))
    ] == []


@pytest.mark.parametrize(
    "pattern", [r"shell\s*=\s*True|os\.system\(|os\.popen\(", r"#.*\b(TODO|FIXME|XXX|HACK)\b"], ids=["shell", "markers"]
)
def test_no_shell_calls_or_todo_markers(pattern) -> None:
    assert [name(path) for path in SOURCES if re.search(pattern, path.read_text())] == []


def test_python_subprocesses_do_not_import_from_their_working_directory() -> None:
    """A checkout named `kvorum` in root's home directory would replace the package, and any other file could run."""
    unsafe = re.compile(r'(sys\.executable|\bpython),\s*("-[^"IP]*",\s*)*"-[^"IP]*[mc]"')
    assert [name(path) for path in SOURCES if unsafe.search(path.read_text())] == []


def imports(path):
    for node in ast.walk(tree(path)):
        if isinstance(node, ast.Import):
            yield from (alias.name for alias in node.names)
        elif isinstance(node, ast.ImportFrom) and not node.level:
            # The caller passes in a generator of this type.
            yield from (node.module for alias in node.names if (node.module, alias.name) != ("random", "Random"))


def test_pure_code_imports_no_clock_randomness_files_network_or_processes() -> None:
    """The docstring of a module, or of a package above it, says that it is pure."""
    marked = [path for path in SOURCES if PURE.search(ast.get_docstring(tree(path)) or "")]
    packages = {path.parent for path in marked if path.name == "__init__.py"}
    pure = {*marked, *(path for path in SOURCES if packages.intersection(path.parents))}
    assert len(pure) > 150
    assert sorted(f"{name(path)}: {one}" for path in pure for one in imports(path) if one.split(".")[0] in IMPURE) == []


def test_no_modules_import_each_other() -> None:
    """Imports inside functions and for type checking count too."""
    graph = grimp.build_graph(*TOP_PACKAGES, cache_dir=None)
    imported = {module: graph.find_modules_directly_imported_by(module) - {module} for module in graph.modules}
    assert set(TopologicalSorter(imported).static_order()) == graph.modules


def test_decisions_are_numbered_without_a_gap() -> None:
    numbers = sorted(int(path.name[:4]) for path in FILES if path.parent == ROOT / "docs" / "adr")
    assert numbers == list(range(1, len(numbers) + 1))


def test_paths_in_documents_exist() -> None:
    broken = []
    for path in (path for path in FILES if path.suffix == ".md"):
        for target in re.findall(
            r"`((?:docs|proto|tests|kvorum|clusterfs|ha|agent|gateway|lab|vagrant)/[\w./-]+)`", path.read_text()
        ):
            if not target.startswith(("kvorum/v1", "gateway/static")) and not (ROOT / target).exists():
                broken.append(f"{name(path)}: {target}")
    assert broken == []
