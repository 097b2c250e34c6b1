"""`make test-api`: run stock Proxmox VE API clients against a lab and report API coverage.
Exits with 0 if every check passed. Unimplemented operations (501) are counted but are not failures.
"""

import argparse
import asyncio
import sys
import tempfile
from collections.abc import Callable
from pathlib import Path

from kvorum.cli.output import print_table
from kvorum.v1 import guest_pb2

from api import backup_steps, by_ansible, by_exporter, by_proxmoxer, checks, guest_steps, operations, parameters, rights
from api.api_lab import Served, served
from api.by_cluster_tools import Fence, ProxLb, PveControl
from api.by_packer import Packer
from api.checks import Check, Outcome
from api.replay_bpg import Bpg
from api.replay_kubernetes import ClusterApi, Csi
from api.replay_telmate import Telmate
from cluster.guest_lab import SHARED_TEMPLATE, client_of, micro

NOBODY = "nobody@pve"
# Each takes the lab, the directory of the installed programs and a temporary directory.
CLIENTS: dict[str, Callable[[Served, Path, Path], list[Check]]] = {
    "proxmoxer": lambda lab, *_: [*by_proxmoxer.check(lab), *guest_steps.check(lab), *backup_steps.check(lab)],
    "exporter": lambda lab, programs, directory: by_exporter.check(lab, programs / "pve_exporter", directory),
    "ansible": by_ansible.check,
    "bpg": Bpg.check,
    "telmate": Telmate.check,
    "cluster-api": ClusterApi.check,
    "csi": Csi.check,
    "packer": Packer.check,
    "fence": Fence.check,
    "proxlb": ProxLb.check,
    "pvecontrol": PveControl.check,
}


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__.splitlines()[0])
    parser.add_argument("--programs", type=Path, required=True, help="environment in which the clients are")
    parser.add_argument("--tiers", type=Path, help="JSON with the operations there could be, by tier")
    parser.add_argument("--schema", type=Path, help="JSON with what each of them asks of its caller")
    parser.add_argument("--only", nargs="+", choices=[*CLIENTS, "coverage"], help="run only these")
    options = parser.parse_args()
    selected = options.only or [*CLIENTS, "coverage"]
    checks.quiet()
    found: list[Check] = []
    if "coverage" in selected:
        found += asyncio.run(rights.check(options.schema))
        found += parameters.check(options.schema) if options.schema else []
    with served(2) as lab, tempfile.TemporaryDirectory() as directory:
        furnish(lab)
        for name in (name for name in CLIENTS if name in selected):
            print(name, flush=True)
            found += CLIENTS[name](lab, options.programs.absolute() / "bin", Path(directory))
        asked = present(lab, options.tiers) if options.tiers and "coverage" in selected else {}
    return tell(found, asked)


def furnish(served: Served) -> None:
    """A stopped VM 100 on n1, a stopped container 101 on n2."""
    with client_of(served.lab.node("n1")) as client:
        client.tasks.wait(client.guests.create(100, guest_pb2.GUEST_KIND_VM, micro("local", onboot="1"), node="n1"))
        box = {"hostname": "box", "memory": "64", "ostype": "busybox", "rootfs": "local:0.1"}
        client.tasks.wait(
            client.guests.create(101, guest_pb2.GUEST_KIND_CONTAINER, box, node="n2", template=SHARED_TEMPLATE)
        )


def present(served: Served, tiers: Path) -> dict[str, list[operations.Asked]]:
    """Probe the operations by tier, as an unprivileged user so that nothing changes."""
    with client_of(served.lab.node("n1")) as client:
        client.access.create_user(NOBODY)
        secret = client.access.create_token(f"{NOBODY}!ask", privilege_separation=False).secret
    header = {"Authorization": f"PVEAPIToken={NOBODY}!ask={secret}"}
    return {tier: operations.ask_all(names, served.url, header) for tier, names in operations.read_tiers(tiers).items()}


def tell(found: list[Check], asked: dict[str, list[operations.Asked]]) -> int:
    failures = [f"{one.client}: {one.name}: {one.detail}" for one in found if one.outcome is Outcome.failed]
    failures += [f"{one.operation}: {one.complaint}" for rows in asked.values() for one in rows if one.complaint]
    absent = [f"{one.client}: {one.name}" for one in found if one.outcome is Outcome.absent]
    print()
    if asked:
        print_table(operations.counted(asked), columns=["tier", "operations", *operations.Presence])
    else:
        print("coverage was not counted: it needs a list of operations")
    print()
    print_table(checks.counted(found), columns=["client", "checks", *Outcome])
    stricter = [f"{one.name}: {one.detail}" for one in found if one.outcome is Outcome.passed and one.detail]
    titles = {"\nnot built (501)": absent, "\nstricter than what clients know": stricter, "\nFAILED": failures}
    for title, lines in titles.items():
        if lines:
            print(title, *lines, sep="\n  ")
    return 1 if failures else 0


if __name__ == "__main__":
    sys.exit(main())
