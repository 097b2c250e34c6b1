"""Registers the link monitor and the health checks of the cluster's membership."""

from agent.health import membership_checks as checks
from agent.membership.link_monitor import LinkMonitor
from agent.services.registry import Registry


def register(registry: Registry) -> None:
    membership = registry.core.membership
    host = registry.guests.host
    health = registry.health
    links = LinkMonitor(registry.core)
    registry.add_loop("cluster links", links.run)
    health.node_checks += [checks.LinkCheck(membership, links), checks.StrayCheck(membership, host)]
    health.cluster_checks.append(checks.QuorumCheck(membership, host.store))
    host.stray_node = lambda vmid: checks.stray_node(health.problems, vmid)
