"""Pure conversion of the memory, NUMA and hugepage settings to libvirt XML."""

from kvorum._internal import hardware_version
from kvorum.config.guest import GuestConfig
from kvorum.config.properties import parse_bool, parse_int, parse_properties
from kvorum.errors import ConfigError

from . import settings
from .elements import Element, element

# How often a VM's balloon driver reports its memory usage.
BALLOON_STATS_S = 5
# With memory hotplug, this much is built in and the rest consists of DIMMs, whose size doubles after every 32.
BASE_MIB = 1024
_FIRST_DIMM_MIB = 512
_SLOTS = 255
# Fits into the 40 physical address bits of QEMU's CPU models, with the 1 GiB of alignment that each slot reserves.
_DEFAULT_MAX_MIB = 512 * 1024
_POLICIES = {"bind": "strict", "preferred": "preferred", "interleave": "interleave"}


def has_dimms(config: GuestConfig) -> bool:
    """Return whether memory hotplug is enabled and its requirements are met."""
    return (
        settings.can_hotplug(config, "memory")
        and _has_numa(config)
        and not config.numbered("numa")
        and config.get("hugepages") != "1024"
        and BASE_MIB + sum(_dimm_sizes(config)) == settings.memory_mib(config) <= _DEFAULT_MAX_MIB
    )


def balloon_minimum_mib(config: GuestConfig) -> int:
    """Return the size to which ballooning may shrink the VM, or 0 if its size is fixed."""
    return 0 if _is_pinned(config) else _balloon_mib(config)


def _balloon_mib(config: GuestConfig) -> int:
    minimum = parse_int(config.get("balloon", "0"), field="balloon", minimum=0)
    return minimum if minimum < settings.memory_mib(config) else 0


def _is_pinned(config: GuestConfig) -> bool:
    return "hugepages" in config or bool(config.numbered("hostpci"))


def memory(config: GuestConfig, notes: list[str]) -> list[Element]:
    found = [element("memory", {"unit": "MiB"}, text=str(settings.memory_mib(config)))]
    if has_dimms(config):
        found.append(element("maxMemory", {"slots": str(_SLOTS), "unit": "MiB"}, text=str(_DEFAULT_MAX_MIB)))
    elif settings.can_hotplug(config, "memory"):
        notes.append(
            "hotplug: memory hotplug is off; it needs 'numa: 1', no numaN or 1 GiB hugepages, and 1024 MiB plus whole "
            "DIMMs (512 MiB each up to 17 GiB), at most 512 GiB"
        )
    if parse_int(config.get("balloon", "0"), field="balloon", minimum=0) > settings.memory_mib(config):
        notes.append("balloon: ignored, because the minimum is larger than memory")
    if _is_pinned(config) and _balloon_mib(config):
        notes.append("balloon: memory cannot be reclaimed from a VM with PCI passthrough or huge pages")
    backing = []
    if "hugepages" in config:
        size = settings.choice(config["hugepages"], ("2", "1024", "any"), field="hugepages", name="page size")
        pages = [] if size == "any" else [element("page", {"size": size, "unit": "MiB"})]
        backing.append(element("hugepages", {}, *pages))
    has_shares = bool(hardware_version.shared_directories(config))
    if config.get("hugepages") == "1024" or has_shares:
        # Debian mounts hugetlbfs only for the default page size. A memfd needs no mount.
        backing.append(element("source", {"type": "memfd"}))
    if has_shares:
        # virtiofsd reads and writes the VM's memory.
        backing.append(element("access", {"mode": "shared"}))
    if not parse_bool(config.get("allow-ksm", "1"), field="allow-ksm"):
        backing.append(element("nosharepages"))
    if backing:
        found.append(element("memoryBacking", {}, *backing))
    if not _has_numa(config):
        notes += [f"numa{number}: ignored without 'numa: 1'" for number in config.numbered("numa")]
    elif bindings := _bindings(config):
        found.append(element("numatune", {}, *bindings))
    return found


def numa(config: GuestConfig) -> list[Element]:
    """Build the <numa> child of <cpu>: the `numaN` nodes, or one node per socket."""
    if not _has_numa(config):
        return []
    total = BASE_MIB if has_dimms(config) else settings.memory_mib(config)
    cells = [
        (settings.id_set(node.get("cpus", ""), field=key), parse_int(node.get("memory", ""), field=key, minimum=1))
        for key, node in _nodes(config).items()
    ]
    if not cells:
        sockets, cores = settings.count(config, "sockets"), settings.count(config, "cores")
        share, rest = divmod(total, sockets)
        cells = [(f"{n * cores}-{(n + 1) * cores - 1}", share + (n < rest)) for n in range(sockets)]
    if sum(size for _, size in cells) != total:
        raise ConfigError(f"the memory of the NUMA nodes must add up to {total} MiB", field="memory")
    rows = [{"id": str(n), "cpus": cpus, "memory": str(size), "unit": "MiB"} for n, (cpus, size) in enumerate(cells)]
    return [element("numa", {}, *(element("cell", row) for row in rows))]


def dimms(config: GuestConfig) -> list[Element]:
    found = []
    for number, size in enumerate(_dimm_sizes(config) if has_dimms(config) else []):
        node = element("node", text=str(number % settings.count(config, "sockets")))
        target = element("target", {}, element("size", {"unit": "MiB"}, text=str(size)), node)
        found.append(element("memory", {"model": "dimm"}, target))
    return found


def _dimm_sizes(config: GuestConfig) -> list[int]:
    sizes: list[int] = []
    wanted = settings.memory_mib(config) - BASE_MIB
    while sum(sizes) < wanted:
        sizes.append(_FIRST_DIMM_MIB << len(sizes) // 32)
    return sizes


def _has_numa(config: GuestConfig) -> bool:
    return parse_bool(config.get("numa", "0"), field="numa")


def _nodes(config: GuestConfig) -> dict[str, dict[str, str]]:
    return {f"numa{n}": parse_properties(value, field=f"numa{n}") for n, value in config.numbered("numa").items()}


def _bindings(config: GuestConfig) -> list[Element]:
    found = []
    for cell, (key, node) in enumerate(_nodes(config).items()):
        if "hostnodes" in node or "policy" in node:
            mode = _POLICIES[settings.choice(node.get("policy", ""), _POLICIES, field=key, name="policy")]
            nodes = settings.id_set(node.get("hostnodes", ""), field=key)
            found.append(element("memnode", {"cellid": str(cell), "mode": mode, "nodeset": nodes}))
    return found
