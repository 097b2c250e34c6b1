"""Graph messages, and merging a migrated guest's graphs from several nodes."""

import math
from array import array

from agent.metrics.recorder import Graph
from agent.services.monitoring.metrics import fill_gaps, to_message


def graph(**points: tuple[float, float]) -> Graph:
    """`t60=(1.0, 2.0)`: average and maximum of one column at that time."""
    return Graph(0, 60, 3, ("cpu",), {int(time[1:]): array("d", point) for time, point in points.items()})


def shown(values: list[float]) -> list[float | None]:
    return [None if math.isnan(value) else value for value in values]


def test_previous_node_fills_gaps_before_migration() -> None:
    here = to_message(graph(t60=(1.0, 2.0)), is_maximum=True)
    assert shown(list(here.values)) == [None, 2.0, None]
    fill_gaps(here, to_message(graph(t0=(5.0, 6.0), t60=(7.0, 8.0)), is_maximum=True))
    assert shown(list(here.values)) == [6.0, 2.0, None]


def test_graph_with_other_start_or_columns_is_not_merged() -> None:
    here = to_message(graph(), is_maximum=False)
    later = Graph(60, 60, 3, ("cpu",), {60: array("d", (1.0, 1.0))})
    wider = Graph(0, 60, 3, ("cpu", "new"), {0: array("d", (1.0, 1.0, 1.0, 1.0))})
    for other in (later, wider):
        fill_gaps(here, to_message(other, is_maximum=False))
    assert shown(list(here.values)) == [None] * 3
