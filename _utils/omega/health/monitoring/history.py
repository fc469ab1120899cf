"""Reads time series and past alerts from Prometheus on the monitoring node."""

from __future__ import annotations

import math
import time
from dataclasses import dataclass, field
from typing import Any, Optional

from omega.health.monitoring import prometheus
from omega.system.errors import Failure
from omega.system.schema import Name, Timestamp

RESOLUTION = 30  # seconds: the scrape interval
RULE_INTERVAL = 15  # seconds; salt/alerts/files/macros.jinja
ALERT_DAYS = 7
HINT = "on the monitoring node: sudo journalctl -u rpiomega-prometheus"


@dataclass(frozen=True)
class PastAlert:
    """An alert that started at the Unix time `since`, and has fired for `seconds`. `labels`: those of the rule."""

    name: Name
    since: Timestamp
    seconds: float
    labels: dict[str, str]


@dataclass(frozen=True)
class History:
    """Time series of the last `seconds`.

    :param series: query name -> node -> the maximum in each of several equal intervals, the oldest first; None for an
        interval without a sample
    :param alerts: those of the last ALERT_DAYS days
    """

    seconds: int = 0
    series: dict[str, dict[str, list[Optional[float]]]] = field(default_factory=dict)
    alerts: list[PastAlert] = field(default_factory=list)


def read_metric_history(queries: dict[str, str], seconds: int, points: int) -> History:
    """Return the last `seconds` of some metrics, or as much as Prometheus has recorded. Raise Failure.

    :param queries: name -> a PromQL expression whose series have the label ``node``
    :param points: the maximum number of values in each series
    """
    now = int(time.time())
    oldest = _get(f"min(min_over_time(timestamp(up)[{seconds}s:1m]))", time=now)
    recorded = now - float(oldest[0]["value"][1]) if oldest else 0
    step = max(math.ceil(recorded / points / RESOLUTION), 1) * RESOLUTION
    step = min(step, seconds // points)
    count = min(round(recorded / step), points)
    if count < 2:
        return History()
    times = range(now - (count - 1) * step, now + 1, step)
    series = {}
    for name, expression in queries.items():
        query = f"max by (node) (max_over_time(({expression})[{step}s:{RESOLUTION}s]))"
        matrix = _get(query, endpoint="query_range", start=times[0], end=now, step=step)
        series[name] = {entry["metric"].get("node", ""): _values(entry["values"], times) for entry in matrix}
    fired = _get(f'count_over_time(ALERTS{{alertstate="firing", since=~"[0-9]+"}}[{ALERT_DAYS}d])', time=now)
    alerts = [
        PastAlert(labels["alertname"], float(labels["since"]), RULE_INTERVAL * float(samples), labels)
        for labels, (_, samples) in ((entry["metric"], entry["value"]) for entry in fired)
    ]
    return History(count * step, series, alerts)


def _get(expression: str, **parameters: Any) -> list[dict[str, Any]]:
    try:
        return prometheus.query(expression, **parameters)
    except ConnectionError as error:
        raise Failure(f"Prometheus does not answer: {error}", HINT) from None


def _values(samples: list[tuple[float, str]], times: range) -> list[float | None]:
    """Return the value at each of `times`. A node can report NaN or any number, which must not fail the whole step."""
    by_time = {round(at): float(value) for at, value in samples if abs(float(value)) < 1e15}
    return [by_time.get(at) for at in times]
