"""The declaration of an option or sub-option in any config file."""

from collections.abc import Callable, Iterable
from dataclasses import KW_ONLY, dataclass, fields
from functools import cached_property
from typing import Any, Final, Literal

APPLIED: Final = "applied"
# Stored, but without effect. Setting it and `kvorum config check` give a warning.
IGNORED: Final = "ignored"
# Unsafe to ignore. The API rejects the setting, and a guest that has it does not start.
REFUSED: Final = "refused"

# When a change reaches a running guest: at the next start, immediately (no hypervisor call), live, or live if the VM's
# `hotplug` option lists that class.
Change = Literal["restart", "immediate", "live", "disk", "network", "usb", "cpu", "memory", "cloudinit"]

CPU = "VM.Config.CPU"
MEMORY = "VM.Config.Memory"
DISK = "VM.Config.Disk"
NETWORK = "VM.Config.Network"
HARDWARE = "VM.Config.HWType"
CLOUDINIT = "VM.Config.Cloudinit"
GENERAL = "VM.Config.Options"


@dataclass(frozen=True)
class Option:
    name: str
    type: Literal["string", "boolean", "integer", "number", "properties"]
    description: str
    _: KW_ONLY
    default: str = ""
    # Required on the guest. Empty means Sys.Modify on `/`, as for guest options that give access to the host. Those also
    # need VM.Config.Options, and are checked in clones, restores and rollbacks too.
    privilege: str = ""
    # Affects the node, so that changing it needs Sys.Modify on `/` as well as `privilege`. Copies may keep it.
    restricted: bool = False
    change: Change = "restart"
    support: Literal["applied", "ignored", "refused"] = APPLIED
    # Why the option is not applied, or what to use instead. A clause without a full stop.
    reason: str = ""
    # The number of indexed keys: 4 declares NAME0 to NAME3.
    count: int = 0
    minimum: int | None = None
    maximum: int | None = None
    choices: tuple[str, ...] = ()
    pattern: str = ""
    # Describes a valid value in error messages, after the word "use".
    hint: str = ""
    # Further validation of the value. Raises InvalidInput.
    check: Callable[[str], object] | None = None
    properties: tuple["Option", ...] = ()
    # The sub-option whose name may be omitted.
    default_key: str = ""
    # An invalid value of this sub-option in a file is only a warning, because the driver can do without it.
    tolerant: bool = False
    # Written by Kvorum only.
    internal: bool = False
    # Masked in responses and left out of error messages.
    secret: bool = False
    # Must be given when the object is created.
    required: bool = False
    # Cannot change after the object is created.
    fixed: bool = False
    multiline: bool = False
    # Makes the value a list that is stored with this separator. `choices` and `pattern` apply to each item.
    separator: str = ""
    # The name in forms, if it differs from `name`.
    label: str = ""
    # Forms hide the option until the user asks for advanced settings.
    advanced: bool = False
    # The kind of cluster object that the value names, such as `node`. Renames, removals and checks follow from it.
    refers_to: str | None = None
    # Describes what is probably a mistake in a valid value.
    cautions: Callable[[str], Iterable[str]] | None = None

    @property
    def generic_key(self) -> str:
        return f"{self.name}[n]" if self.count else self.name

    @property
    def help(self) -> str:
        reason = f"; {self.reason}" if self.reason else ""
        return self.description + ("" if self.support == APPLIED else f" Not supported: {self.support}{reason}.")

    @property
    def keys(self) -> list[str]:
        return [f"{self.name}{index}" for index in range(self.count)] or [self.name]

    @cached_property
    def sub_options(self) -> dict[str, "Option"]:
        return {option.name: option for option in self.properties}

    def as_dict(self) -> dict[str, Any]:
        """Return the declaration as JSON data, for forms and listings."""
        found = {one.name: getattr(self, one.name) for one in fields(Option) if one.name not in ("check", "cautions")}
        found |= {"label": self.label or self.name, "choices": list(self.choices)}
        found["properties"] = [one.as_dict() for one in self.properties]
        return {name: value for name, value in found.items() if value is not None}
