"""The `kvorum lab` commands. They are implemented by `lab.cluster` and `lab.node`."""

import os
from collections import deque
from collections.abc import Mapping
from typing import Any

import msgspec
import rich_click as click
from rich.console import Console
from rich.table import Table

from kvorum.cli.output import output_option, print_json
from kvorum.errors import NotFound
from kvorum.node import GATEWAY_PORT
from lab import admin_user, relay
from lab.cluster import Lab
from lab.images import provide

_PORT = click.IntRange(1, 65535)


@click.group(name="lab")
@click.option(
    "--name",
    default="lab",
    envvar="KVORUM_LAB_NAME",
    show_default=True,
    help="Lab name. Several labs can run at the same time.",
)
@click.pass_context
def lab(context: click.Context, name: str) -> None:
    """Run a test cluster on this machine and inject faults.

    \b
    Examples:
      kvorum lab up --nodes 3
      kvorum lab exec n1 -- kvorum cluster status
      kvorum lab kill n2
      kvorum lab down
    """
    context.obj = Lab(name)


@lab.command()
@click.option("--nodes", default=3, show_default=True, type=click.IntRange(1, 32), help="Number of nodes.")
@click.option("--join/--no-join", default=True, help="Join the nodes into a cluster.")
@click.option("--images/--no-images", default=True, help="Build the test guest images and add them to storage.")
@click.option("--witness", is_flag=True, help="Join the last node as a witness.")
@click.option("--publish", is_flag=True, help="Expose n1's REST API on localhost and print its URL, login and token.")
@click.pass_obj
def up(lab: Lab, nodes: int, join: bool, images: bool, witness: bool, publish: bool) -> None:
    """Create and boot lab nodes and form a cluster.

    \b
    Examples:
      kvorum lab up --nodes 5
      kvorum lab up --nodes 3 --publish
      kvorum lab --name second up --no-join
      kvorum lab up --nodes 3 --witness
    """
    if publish and not join:
        raise click.UsageError("--publish requires a cluster: remove --no-join")
    lab.up(nodes, join=join, images=images, witness=witness, progress=click.echo)
    if join:
        lab.start_gateways()
    if publish:
        node = lab.node("n1")
        address = relay.publish(node.layout, GATEWAY_PORT).address
        for line in admin_user.format_credentials(address, admin_user.make(node)):
            click.echo(line)


@lab.command()
@click.pass_obj
def down(lab: Lab) -> None:
    """Stop and delete the lab, including its nodes' disks.

    \b
    Examples:
      kvorum lab down
      kvorum lab --name second down
    """
    lab.down()


@lab.command()
@output_option
@click.pass_obj
def status(lab: Lab, output: str) -> None:
    """Show nodes, daemons, partitions and published ports.

    \b
    Examples:
      kvorum lab status
      kvorum lab status -o json
    """
    found = lab.status()
    if output == "json":
        print_json(found)
        return
    rows, notes = status_rows(found)
    table = Table(box=None)
    for title in ("NODE", "ADDRESS", "STATE", "UNITS"):
        table.add_column(title)
    for row in rows:
        table.add_row(*row)
    Console().print(table, *notes, sep="\n")


@lab.command(name="exec", context_settings={"ignore_unknown_options": True})
@click.argument("node")
@click.argument("command", nargs=-1, required=True, type=click.UNPROCESSED)
@click.pass_obj
def exec_(lab: Lab, node: str, command: tuple[str, ...]) -> None:
    """Run a command on a node and return its exit status.

    \b
    Examples:
      kvorum lab exec n1 -- ip address
      kvorum lab exec n2 -- bash
    """
    words = lab.node(node).command(command)
    os.execvp(words[0], words)  # noqa: S606 -- exec passes signals, terminal and status through


@lab.command()
@click.argument("node")
@click.pass_obj
def kill(lab: Lab, node: str) -> None:
    """Simulate a power cut on a node. Its disk is kept.

    \b
    Examples:
      kvorum lab kill n2
      kvorum lab start n2
    """
    lab.node(node).kill()


@lab.command()
@click.argument("node")
@click.pass_obj
def start(lab: Lab, node: str) -> None:
    """Power on a node with its existing disk.

    \b
    Examples:
      kvorum lab start n2
    """
    lab.node(node).start()


@lab.command()
@click.argument("node")
@click.argument("other", required=False, default="")
@click.option("--one-way", is_flag=True, help="Drop only packets from NODE to OTHER.")
@click.pass_obj
def cut(lab: Lab, node: str, other: str, one_way: bool) -> None:
    """Partition NODE from all other nodes, or only from OTHER.

    \b
    Examples:
      kvorum lab cut n3
      kvorum lab cut n1 n3
      kvorum lab cut n1 n3 --one-way
    """
    if not one_way:
        lab.cut(node, other)
    elif other:
        lab.cut_one_way(node, other)
    else:
        raise click.UsageError("--one-way needs two nodes")


@lab.command()
@click.argument("nodes", nargs=-1)
@click.pass_obj
def heal(lab: Lab, nodes: tuple[str, ...]) -> None:
    """Remove network partitions: of one node, between two, or all (default).

    \b
    Examples:
      kvorum lab heal n3
      kvorum lab heal
    """
    if len(nodes) > 2:
        raise click.UsageError("expected at most two nodes")
    lab.heal(*nodes)


@lab.command()
@click.argument("node")
@click.pass_obj
def freeze(lab: Lab, node: str) -> None:
    """Freeze all processes on a node, including its guests.

    \b
    Examples:
      kvorum lab freeze n1
      kvorum lab thaw n1
    """
    lab.node(node).freeze()


@lab.command()
@click.argument("node")
@click.pass_obj
def thaw(lab: Lab, node: str) -> None:
    """Resume a frozen node.

    \b
    Examples:
      kvorum lab thaw n1
    """
    lab.node(node).thaw()


@lab.command()
@click.argument("node")
@click.argument("port", type=_PORT)
@click.option(
    "--port",
    "local_port",
    type=click.IntRange(0, 65535),
    default=0,
    help="Local port to listen on (default: any free port).",
)
@output_option
@click.pass_obj
def publish(lab: Lab, node: str, port: int, local_port: int, output: str) -> None:
    """Expose a node's TCP port on localhost and print the address.

    \b
    Examples:
      kvorum lab publish n1 8005
      kvorum lab publish n1 8006 --port 8006
    """
    published = relay.publish(lab.node(node).layout, port, local_port=local_port)
    if output == "json":
        print_json(msgspec.to_builtins(published))
    else:
        click.echo(published.address)


@lab.command()
@click.argument("node")
@click.argument("port", type=_PORT)
@click.pass_obj
def unpublish(lab: Lab, node: str, port: int) -> None:
    """Stop exposing a published port.

    \b
    Examples:
      kvorum lab unpublish n1 8005
    """
    relay.unpublish(lab.node(node).layout, port)


@lab.command()
@click.argument("node")
@click.argument("unit", required=False, default="")
@click.option(
    "-n", "--lines", default=50, show_default=True, type=click.IntRange(1), help="Number of most recent lines to print."
)
@click.pass_obj
def logs(lab: Lab, node: str, unit: str, lines: int) -> None:
    """Print a daemon's log (default: the node's console). Works while the node is off.

    \b
    Examples:
      kvorum lab logs n1
      kvorum lab logs n1 agent -n 200
    """
    path = lab.node(node).log(unit)
    if not path.exists():
        raise NotFound(f"{node} has no log for {unit} yet")
    with path.open(errors="replace") as log:
        for line in deque(log, maxlen=lines):
            click.echo(line, nl=False)


@lab.command()
@click.argument("node")
@click.argument("unit")
@click.pass_obj
def restart(lab: Lab, node: str, unit: str) -> None:
    """Restart a daemon without affecting guests.

    \b
    Examples:
      kvorum lab restart n1 agent
      kvorum lab restart n1 libvirtd
    """
    lab.node(node).restart(unit)


@lab.command()
@output_option
def images(output: str) -> None:
    """Build the test guest images if needed and print their paths.

    \b
    Examples:
      kvorum lab images
    """
    found = {name: str(path) for name, path in provide.build_all().items()}
    if output == "json":
        print_json(found)
    else:
        for name, path in found.items():
            click.echo(f"{name:10} {path}")


def status_rows(found: Mapping[str, Any]) -> tuple[list[tuple[str, str, str, str]], list[str]]:
    """Return the rows of the node table and the notes to print below it."""
    rows = []
    for node in found["nodes"]:
        state = node["state"] + (", isolated" if node["is_cut"] else "")
        state += f" ({node['cause']})" if node.get("cause") else ""
        units = " ".join(f"{unit['unit'].removeprefix('kvorum-')}:{unit['state']}" for unit in node["units"])
        rows.append((node["name"], node["address"], state, units))
    notes = [f"{sender} cannot send to {receiver}" for sender, receiver in found["cuts"]]
    if found.get("watchdog") == "off":
        notes.append(
            "the watchdog is off, so hung nodes are not powered off; 'kvorum lab start' on any stopped node restarts it"
        )
    notes += [f"{one['node']}:{one['port']} is published at {one['address']}" for one in found["published"]]
    return rows, notes
