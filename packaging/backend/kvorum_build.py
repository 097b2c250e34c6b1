"""PEP 517 backend: generates kvorum/v1, the asyncio client's stubs and the web UI, then delegates to setuptools.

A source distribution already contains the generated files, so installing it needs neither protoc nor Node.js.
KVORUM_BUILD_UI=0 skips building the web UI.
"""

import os
import shutil
import subprocess
import sys
from pathlib import Path
from typing import Any

from setuptools import build_meta

Settings = dict[str, Any] | None

prepare_metadata_for_build_wheel = build_meta.prepare_metadata_for_build_wheel
prepare_metadata_for_build_editable = build_meta.prepare_metadata_for_build_editable


def get_requires_for_build_wheel(config_settings: Settings = None) -> list[str]:
    """Return the code generators, at the tested versions: generated code needs a runtime that is at least as new."""
    if _is_sdist():
        return []
    pins = Path("constraints.txt").read_text().splitlines()
    return [pin for pin in pins if pin.partition("==")[0] in ("grpcio-tools", "mypy-protobuf", "mkdocs")]


get_requires_for_build_sdist = get_requires_for_build_editable = get_requires_for_build_wheel


def build_wheel(wheel_directory: str, config_settings: Settings = None, metadata_directory: str | None = None) -> str:
    _generate()
    # setuptools would ship files that an earlier build left here, even if their sources are gone.
    shutil.rmtree("build/lib", ignore_errors=True)
    return build_meta.build_wheel(wheel_directory, config_settings, metadata_directory)


def build_sdist(sdist_directory: str, config_settings: Settings = None) -> str:
    _generate()
    return build_meta.build_sdist(sdist_directory, config_settings)


def build_editable(
    wheel_directory: str, config_settings: Settings = None, metadata_directory: str | None = None
) -> str:
    if not _is_sdist():
        _generate_python()
    return build_meta.build_editable(wheel_directory, config_settings, metadata_directory)


def _is_sdist() -> bool:
    return Path("PKG-INFO").exists()


def _generate() -> None:
    if not _is_sdist():
        _generate_python()
        if os.environ.get("KVORUM_BUILD_UI") != "0":
            _build_web_ui()


def _generate_python() -> None:
    protos = sorted(Path("proto/kvorum/v1").glob("*.proto"))
    outputs = ["--python_out=.", "--grpc_python_out=.", "--mypy_out=quiet:.", "--mypy_grpc_out=quiet:."]
    subprocess.run([sys.executable, "-m", "grpc_tools.protoc", "-Iproto", *outputs, *protos], check=True)
    Path("kvorum/v1/__init__.py").write_text('"""Messages and services, generated from proto/. Do not edit."""\n')
    for tool in ("tools/request-stubs", "tools/aio-stubs"):
        subprocess.run([sys.executable, tool], check=True)


def _build_web_ui() -> None:
    web = Path("web")
    top = [path for path in web.glob("*") if path.name != "node_modules"]
    sources = top + [path for directory in top if directory.is_dir() for path in directory.rglob("*")]
    sources += [Path("kvorum/config/os_presets.json"), Path("mkdocs.yml"), *Path("docs").rglob("*")]
    if not _is_outdated(Path("gateway/static/index.html"), sources):
        return
    if shutil.which("npm") is None:
        raise SystemExit("cannot build the web UI: npm not found. Install Node.js and npm, or use a wheel or an sdist.")
    if _is_outdated(web / "node_modules/.package-lock.json", [web / "package-lock.json"]):
        subprocess.run(["npm", "ci", "--no-audit", "--no-fund"], cwd=web, check=True)
    subprocess.run(["npm", "run", "build"], cwd=web, check=True)
    if subprocess.run([sys.executable, "-m", "mkdocs", "build"], check=False).returncode:
        Path("gateway/static/index.html").unlink()  # so that the next build does not take it for complete
        raise SystemExit("cannot build the manual; see the messages above")


def _is_outdated(target: Path, sources: list[Path]) -> bool:
    built = target.stat().st_mtime if target.exists() else -1
    return any(source.stat().st_mtime > built for source in sources)
