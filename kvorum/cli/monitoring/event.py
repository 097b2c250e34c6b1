"""`kvorum event`: stream cluster events."""

import json
import time
from collections.abc import Callable, Iterator, Sequence
from typing import TYPE_CHECKING

import rich_click as click

from kvorum.cli.output import as_json, local_time
from kvorum.cli.session import Session
from kvorum.errors import Unreachable

if TYPE_CHECKING:
    from kvorum.client.events import EventApi
    from kvorum.v1 import event_pb2 as pb

RETRY_S = 1.0
TYPES = ("guest", "node", "storage", "task", "ha", "config", "health")


@click.group()
def event() -> None:
    """Stream cluster events."""


@event.command()
@click.option("--type", "types", multiple=True, type=click.Choice(TYPES), help="Filter by event type (repeatable).")
@click.option(
    "--after", "after_id", default="", metavar="ID", help="Resume after this event, if the node still has it."
)
@click.option("-o", "--output", type=click.Choice(["text", "json"]), default="text", show_default=True,
              help="Output format. JSON prints one event per line, with its ID.")  # fmt: skip
@click.pass_obj
def watch(session: Session, types: tuple[str, ...], after_id: str, output: str) -> None:
    """Print the events that you have access to, until interrupted.

    \b
    Examples:
      kvorum event watch
      kvorum event watch --type guest --type ha
      kvorum event watch -o json | jq -r 'select(.details.state == "failed").subject'
    """
    from kvorum.v1 import event_pb2 as pb

    wanted = [pb.EventType.Value(f"EVENT_TYPE_{name.upper()}") for name in types]
    for answer in followed(session.client.events, wanted, after_id):
        match answer.WhichOneof("content"):
            case "event" if output == "json":
                click.echo(json.dumps(as_json(answer.event), ensure_ascii=False))
            case "event":
                click.echo(line_of(answer.event))
            case "missed":
                click.echo("events were missed; reload the current state", err=True)


def followed(
    api: "EventApi",
    types: "Sequence[pb.EventType.ValueType]",
    after_id: str,
    *,
    pause: Callable[[float], None] = time.sleep,
) -> "Iterator[pb.WatchEventsResponse]":
    """Yield events indefinitely, reconnecting after agent restarts. Raises Unreachable if the first connection fails."""
    place, is_silent = "", False
    while True:
        try:
            for answer in api.watch(types, after_id=place or after_id):
                place = answer.event.id or answer.started or answer.missed or place
                is_silent = False
                yield answer
        except Unreachable as error:
            if not place:
                raise
            if not is_silent:
                click.echo(f"{error.message}; retrying", err=True)
            is_silent = True
        pause(RETRY_S)


def line_of(one: "pb.Event") -> str:
    """Format an event as a line such as `2026-11-30 12:00:00 guest 100 moved n2 from=n1`."""
    from kvorum.v1 import event_pb2 as pb

    kind = pb.EventType.Name(one.type).removeprefix("EVENT_TYPE_").lower()
    details = [f"{key}={value}" for key, value in sorted(one.details.items())]
    return " ".join(filter(None, [local_time(one.time), kind, one.subject, one.action, one.node, *details]))
