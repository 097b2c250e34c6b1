"""The CPU features that nodes offer to VMs: their common baseline, and the check before a live migration.

QEMU starts a VM without the features that its node lacks, so a guest that already uses one would crash after the move.
"""

import logging
import time
from collections.abc import Collection
from dataclasses import dataclass
from typing import Any, Protocol

import libvirt
from lxml import etree  # type: ignore[import-untyped]

from agent.guests.context import OperationContext
from agent.guests.inventory import GuestKind
from agent.hypervisors.kvm import accel, domain_cpu
from agent.hypervisors.kvm.domain_xml import domain_name
from agent.hypervisors.kvm.driver import KvmDriver
from agent.hypervisors.kvm.elements import Element, element
from agent.hypervisors.kvm.live import text_of
from kvorum.errors import Refused
from kvorum.ids import Vmid

log = logging.getLogger(__name__)

LEVELS = ("x86-64-v4", "x86-64-v3", "x86-64-v2-AES", "x86-64-v2")
# The features change only with the kernel, the microcode or QEMU.
_CACHE_S = 300.0
_SHOWN_MAX = 12


@dataclass(frozen=True, slots=True)
class NodeCpu:
    # kvm or tcg.
    accelerator: str
    # The named model that is closest to the node's CPU.
    model: str
    features: frozenset[str]
    # The named models whose features are all available.
    usable_models: frozenset[str]


class CpuSource(Protocol):
    async def describe_cpu(self, is_emulated: bool) -> NodeCpu | None:
        """Return another node's `describe_node`, or None if its version is too old."""


_cache: dict[str, tuple[float, NodeCpu]] = {}


def best_level(features: Collection[str]) -> str:
    """Return the highest x86-64 level that the features provide, as a value for a VM's `cpu` setting."""
    for level in LEVELS:
        needed = domain_cpu.cpu(level, accel="kvm", sockets=1, cores=1).findall("feature")
        if all(feature.get("name") in features for feature in needed):
            return level
    return "qemu64"


def baseline(cpus: Collection[NodeCpu]) -> NodeCpu:
    """Return what all the CPUs offer. Its model is the highest common x86-64 level."""
    features = frozenset[str].intersection(*(one.features for one in cpus)) if cpus else frozenset()
    models = frozenset[str].intersection(*(one.usable_models for one in cpus)) if cpus else frozenset()
    return NodeCpu("", best_level(features), features, models)


async def describe_node(context: OperationContext, *, is_emulated: bool = False) -> NodeCpu:
    """Return what this node offers, or with `is_emulated` what it offers to a VM that does not use KVM.

    Raises Busy if the node cannot yet say whether KVM works.
    """
    driver = context.drivers[GuestKind.vm]
    assert isinstance(driver, KvmDriver)
    return await _describe(driver, "tcg" if is_emulated else await driver.accelerator(accel.CALL_WAIT_S))


async def _describe(driver: KvmDriver, accelerator: accel.Accel) -> NodeCpu:
    def read(connection: Any) -> NodeCpu:
        kind = "kvm" if accelerator == "kvm" else "qemu"
        root = etree.fromstring(connection.getDomainCapabilities(str(driver.host.emulator), "x86_64", None, kind))
        own = root.find("cpu/mode[@name='host-model']")
        usable = frozenset(map(str, root.xpath("cpu/mode[@name='custom']/model[@usable='yes']/text()")))
        return NodeCpu(accelerator, own.findtext("model", ""), _expand(connection, own), usable)

    if accelerator not in _cache or time.monotonic() - _cache[accelerator][0] > _CACHE_S:
        _cache[accelerator] = time.monotonic(), await driver.link.call(read, subject="libvirt", is_idempotent=True)
    return _cache[accelerator][1]


def _expand(connection: Any, cpu: Element) -> frozenset[str]:
    """Return the migratable features of a model and its flags, or none if libvirt does not know the model."""
    model = element("cpu", {}, element("arch", text="x86_64"), element("model", text=cpu.findtext("model", "")))
    try:
        expanded = connection.baselineCPU([text_of(model)], libvirt.VIR_CONNECT_BASELINE_CPU_EXPAND_FEATURES)
    except libvirt.libvirtError as error:
        log.warning("cannot list the features of CPU model %s: %s", cpu.findtext("model"), error)
        return frozenset()
    names = (_flags(etree.fromstring(expanded), "require") | _flags(cpu, "require")) - _flags(cpu, "disable")
    # Older versions of libvirt do not list the vmx-* features, so nodes would seem to differ during an upgrade.
    return frozenset(name for name in names if name != "invtsc" and not name.startswith("vmx-"))


def _flags(cpu: Element, policy: str) -> set[str]:
    return set(map(str, cpu.xpath(f"feature[@policy='{policy}']/@name")))


async def require_compatible(context: OperationContext, vmid: Vmid, target: str, agent: CpuSource) -> None:
    """Raise Refused if a running VM has CPU features that the target lacks."""
    if not isinstance(driver := context.drivers[GuestKind.vm], KvmDriver):
        return
    subject = f"guest {vmid}"
    xml = await driver.link.call(
        lambda c: c.lookupByName(domain_name(vmid)).XMLDesc(0), subject=subject, is_idempotent=True
    )
    domain = etree.fromstring(xml)
    is_emulated = domain.get("type") != "kvm"
    if (there := await agent.describe_cpu(is_emulated)) is None:
        return
    here = await _describe(driver, "tcg" if is_emulated else "kvm")
    problem = f"cannot migrate guest {vmid} to {target}"
    if here.accelerator != there.accelerator:
        raise Refused(f"{problem}: that node has no usable KVM", remedy="shut the VM down first")
    if not there.features or not (missing := here.features - there.features):
        return
    if (cpu := domain.find("cpu")).get("mode") == "custom":
        missing &= await driver.link.call(lambda c: _expand(c, cpu), subject=subject)
    else:
        missing -= _flags(cpu, "disable")
    if missing:
        names = ", ".join(sorted(missing)[:_SHOWN_MAX]) + (", ..." if len(missing) > _SHOWN_MAX else "")
        raise Refused(
            f"{problem}: that node lacks the VM's CPU features {names}",
            remedy=f"set 'cpu: {baseline([here, there]).model}' and restart the VM, or migrate it stopped",
        )
