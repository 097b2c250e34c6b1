"""Lossless parsers and renderers for Proxmox VE's configuration formats. Pure.

There are four: guest configs, property strings, section configs and `user.cfg`. This package handles syntax only and
does no I/O. Its callers interpret the keys.
"""

from importlib import import_module
from typing import TYPE_CHECKING

__all__ = ["GuestConfig", "Section", "SectionConfig", "UserConfig", "parse_properties", "render_properties"]

if TYPE_CHECKING:
    from kvorum.config.guest import GuestConfig
    from kvorum.config.properties import parse_properties, render_properties
    from kvorum.config.sections import Section, SectionConfig
    from kvorum.config.user_cfg import UserConfig
else:
    _MODULES = dict(
        zip(__all__, ("guest", "sections", "sections", "user_cfg", "properties", "properties"), strict=True)
    )

    def __getattr__(name: str) -> object:
        """Import a parser on first use, so that a command which needs one small module of this package starts quickly."""
        if name not in _MODULES:
            raise AttributeError(f"module {__name__!r} has no attribute {name!r}")
        return getattr(import_module(f"{__name__}.{_MODULES[name]}"), name)
