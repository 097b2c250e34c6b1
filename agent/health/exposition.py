"""Renders the health problems in the Prometheus text format. Pure."""

from collections import Counter
from collections.abc import Collection, Iterator, Sequence
from dataclasses import dataclass

from prometheus_client import generate_latest
from prometheus_client.core import GaugeMetricFamily, Metric

from .model import Finding, Severity


def render(problems: Sequence[Finding], acknowledged: Collection[str]) -> str:
    return generate_latest(_Collector(problems, acknowledged)).decode()


@dataclass(frozen=True, slots=True)
class _Collector:
    problems: Sequence[Finding]
    acknowledged: Collection[str]

    def collect(self) -> Iterator[Metric]:
        counts = Counter(one.severity for one in self.problems if one.id not in self.acknowledged)
        text = "Number of the cluster's problems that are not acknowledged"
        total = GaugeMetricFamily("kvorum_health_problems", text, labels=("severity",))
        for severity in Severity:
            total.add_metric((severity.name,), counts[severity])
        yield total
        labels = ("id", "kind", "severity", "object", "acknowledged")
        each = GaugeMetricFamily("kvorum_health_problem_start_time_seconds", "When the problem began", labels=labels)
        for one in self.problems:
            is_acknowledged = str(int(one.id in self.acknowledged))
            each.add_metric((one.id, one.kind, one.severity.name, one.object, is_acknowledged), int(one.since_s))
        yield each
