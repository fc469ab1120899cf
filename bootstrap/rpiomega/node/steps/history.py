"""Reads time series from Prometheus on the monitoring node.

API: https://prometheus.io/docs/prometheus/latest/querying/api/
"""

from __future__ import annotations

import math
import time
from dataclasses import dataclass, field
from typing import Any, Optional
from urllib.parse import urlencode

from omega.core import local_api
from rpiomega.node.errors import StepError
from rpiomega.node.step import Step

PROMETHEUS = "http://127.0.0.1:9090"
TIMEOUT = 10.0  # seconds for each query; extended while the node is busy
RESOLUTION = 30  # seconds: the scrape interval
HINT = "on the monitoring node: sudo journalctl -u rpiomega-prometheus"


@dataclass(frozen=True)
class History:
    """Time series of the last `seconds`.

    :param series: query name -> node -> the maximum in each of several equal intervals, the oldest first; None for an
        interval without a sample
    """

    seconds: int = 0
    series: dict[str, dict[str, list[Optional[float]]]] = field(default_factory=dict)


@dataclass
class ReadHistory(Step[History]):
    """Returns the last `seconds` of some metrics, or as much as Prometheus has recorded. Fails if it does not respond.

    :param queries: name -> a PromQL expression whose series have the label ``node``
    :param points: the maximum number of values in each series
    """

    step_name = "history"

    queries: dict[str, str]
    seconds: int
    points: int

    def result(self) -> History:
        now = int(time.time())
        oldest = _get("query", query=f"min(min_over_time(timestamp(up)[{self.seconds}s:1m]))", time=now)
        recorded = now - float(oldest[0]["value"][1]) if oldest else 0
        step = max(math.ceil(recorded / self.points / RESOLUTION), 1) * RESOLUTION
        step = min(step, self.seconds // self.points)
        count = min(round(recorded / step), self.points)
        if count < 2:
            return History()
        times = range(now - (count - 1) * step, now + 1, step)
        series = {}
        for name, expression in self.queries.items():
            query = f"max by (node) (max_over_time(({expression})[{step}s:{RESOLUTION}s]))"
            matrix = _get("query_range", query=query, start=times[0], end=now, step=step)
            series[name] = {entry["metric"].get("node", ""): _values(entry["values"], times) for entry in matrix}
        return History(count * step, series)


def _get(endpoint: str, **parameters: object) -> list[dict[str, Any]]:
    try:
        response = local_api.request(PROMETHEUS, "GET", f"/api/v1/{endpoint}?{urlencode(parameters)}", TIMEOUT)
    except ConnectionError as error:
        raise StepError(f"Prometheus does not respond: {error}", HINT) from None
    if response.status != 200:
        raise StepError(f"Prometheus has refused a query: {response.message}", HINT)
    return response.data["data"]["result"]


def _values(samples: list[tuple[float, str]], times: range) -> list[float | None]:
    """Return the value at each of `times`. A node can report NaN or any number, which must not fail the whole step."""
    by_time = {round(at): float(value) for at, value in samples if abs(float(value)) < 1e15}
    return [by_time.get(at) for at in times]
