"""A node's temperature, load, memory and disk: the current values from its facts, and plots of their history."""

from __future__ import annotations

import itertools
from dataclasses import dataclass

from omega.health.facts.model import NodeFacts
from omega.system import limits
from rpiomega.output.report import size

HIGH = 1 - limits.DISK_FREE_RATIO  # of a gauge's scale: from here on it is highlighted


@dataclass(frozen=True)
class Metric:
    """A column of the node table.

    :param query: PromQL for the same quantity as `current` returns (docs/how-to/monitoring.md)
    :param format: a format string for a value
    """

    query: str
    format: str


METRICS = {
    "Temperature": Metric("node_thermal_zone_temp", "{:.0f} °C"),
    "Load": Metric("node_load1", "{:.2f}"),
    "Memory": Metric("100 * (1 - node_memory_MemAvailable_bytes / node_memory_MemTotal_bytes)", "{:.0f} %"),
    "Disk": Metric('100 * (1 - node_filesystem_avail_bytes{mountpoint="/"} / node_filesystem_size_bytes)', "{:.0f} %"),
}
POINTS = 96
# The arguments of `read_metric_history`.
HISTORY_QUERY = ({name: metric.query for name, metric in METRICS.items()}, 24 * 3600, POINTS)


@dataclass(frozen=True)
class Gauge:
    """A current value, or None if it is unknown. `limit`: the end of its scale; `detail`: a text beside the value."""

    value: float | None
    limit: float = 100
    detail: str = ""

    @property
    def fraction(self) -> float:
        """Return the value as a part of the scale, from 0 to 1."""
        return min(max((self.value or 0) / self.limit, 0), 1)

    @property
    def is_high(self) -> bool:
        """Return whether the value is near or above its limit."""
        return self.fraction >= HIGH


@dataclass(frozen=True)
class Plot:
    """The SVG path data of a time series in a square of 100, whose upper edge is the value `top`.

    There is one line and one area for each stretch without a gap.
    """

    lines: list[str]
    areas: list[str]
    minimum: float
    maximum: float
    top: float


def current(facts: NodeFacts) -> dict[str, Gauge]:
    """Return a gauge for each of METRICS."""
    usage = facts.usage
    root = facts.file_systems.get("/")
    cores = max(usage.cores or 1, 1)
    return {
        "Temperature": Gauge(usage.celsius, limits.CELSIUS),
        "Load": Gauge(usage.load, cores, f"{cores} CPU" if usage.cores else ""),
        "Memory": _percent_used(usage.memory_available, usage.memory_total),
        "Disk": _percent_used(root.free_mb * 10**6, root.total_mb * 10**6) if root else Gauge(None),
    }


def _percent_used(free: int | None, total: int | None) -> Gauge:
    if free is None or not total:
        return Gauge(None)
    return Gauge(100 * (1 - free / total), detail=f"{size(free)} free")


def plot(values: list[float | None], limit: float) -> Plot | None:
    """Return the plot of a series of `History`, from 0 to `limit` or its maximum; None if it has no values."""
    values = values[-POINTS:]
    known = [value for value in values if value is not None]
    if len(known) < 2:
        return None
    plot = Plot([], [], min(known), max(known), max(limit, *known))
    for is_gap, stretch in itertools.groupby(enumerate(values), key=lambda point: point[1] is None):
        if not is_gap:
            points = [(100 * x / (len(values) - 1), 100 - 100 * (y or 0) / plot.top) for x, y in stretch]
            plot.lines.append("M" + " ".join(f"{x:.1f},{y:.1f}" for x, y in points))
            plot.areas.append(f"{plot.lines[-1]} V100 H{points[0][0]:.1f} Z")
    return plot
