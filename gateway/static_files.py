"""Serves the built web UI and manual from `gateway/static`. The files are public: they contain no cluster data."""

import os
import re
from pathlib import Path
from urllib.parse import parse_qs

from aiohttp import web

from gateway.errors import ApiError

ROOT = Path(__file__).parent / "static"

_ASSET = r"assets/[\w-][\w.-]{0,120}\.(?:js|css|svg|woff2)"
_MANUAL = r"manual/(?:[\w-]{1,40}/)?\w[\w.-]{0,120}\.(?:html|css|png|svg|js|json)"
_FILE = re.compile(rf"/(licenses\.txt|{_ASSET}|{_MANUAL})", re.ASCII)
_DOCUMENTS = ("index.html", "console.html")
_CONTENT_TYPES = {
    ".html": "text/html; charset=utf-8",
    ".js": "text/javascript; charset=utf-8",
    ".css": "text/css; charset=utf-8",
    ".json": "application/json",
    ".txt": "text/plain; charset=utf-8",
    ".woff2": "font/woff2",
    ".png": "image/png",
    ".svg": "image/svg+xml",
}
_BASE_POLICY = (
    "default-src 'none'; script-src 'self'; font-src 'self'; connect-src 'self'; base-uri 'none'; form-action 'none'"
)
_POLICY = f"{_BASE_POLICY}; style-src 'self'; img-src 'self'; frame-src 'self'; frame-ancestors 'none'"
# The manual's search field is a form.
_MANUAL_POLICY = _POLICY.replace("form-action 'none'", "form-action 'self'")
# xterm.js generates style elements and noVNC decodes images from data URLs. Consoles are a separate document, so that
# the rest of the UI does not need these exceptions.
_CONSOLE_POLICY = f"{_BASE_POLICY}; style-src 'self' 'unsafe-inline'; img-src 'self' data:; frame-ancestors 'self'"


def keep_readable() -> None:
    """Open ROOT now, so that it stays readable after dropping privileges in a checkout under a private directory."""
    global ROOT  # noqa: PLW0603
    if ROOT.is_dir():
        ROOT = Path(f"/proc/self/fd/{os.open(ROOT, os.O_PATH | os.O_DIRECTORY)}")


def file_name(path: str, query: str) -> str:
    """Return the file for an undecoded URL path, relative to ROOT, or "" if the path is not part of the UI."""
    if path == "/":
        return "console.html" if "console" in parse_qs(query) else "index.html"
    if path == "/manual/":
        return "manual/index.html"
    return match[1] if (match := _FILE.fullmatch(path)) else ""


def respond(name: str) -> web.FileResponse:
    """Return the response for a name from `file_name`. Raises `ApiError` if the file is missing."""
    file = ROOT / name
    if not file.is_file():
        raise ApiError(404, "the web UI is not built; run 'make web'" if name in _DOCUMENTS else "not found")
    policy = _MANUAL_POLICY if name.startswith("manual/") else _POLICY
    return web.FileResponse(
        file,
        headers={
            "Content-Type": _CONTENT_TYPES[file.suffix],
            # Asset names contain a hash of their content.
            "Cache-Control": "public, max-age=31536000, immutable" if name.startswith("assets/") else "no-store",
            "Content-Security-Policy": _CONSOLE_POLICY if name == "console.html" else policy,
            "Referrer-Policy": "same-origin",
            "Server": "Kvorum",
            "X-Content-Type-Options": "nosniff",
        },
    )
