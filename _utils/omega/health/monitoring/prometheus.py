"""Queries of Prometheus. API: https://prometheus.io/docs/prometheus/latest/querying/api/"""

from __future__ import annotations

from typing import Any
from urllib.parse import urlencode

from omega.system import local_api

ADDRESS = "http://127.0.0.1:9090"  # monitoring.prometheus in salt/rpiomega/defaults.yaml
TIMEOUT = 10.0  # seconds for each query; extended while the node is busy
# Not empty while Prometheus stores what it scrapes every 30 s. The heartbeat in salt/alerts has the same expression.
FRESH_SAMPLES = "group(count_over_time(up[90s]))"


def query(expression: str, address: str = "", endpoint: str = "query", **parameters: object) -> list[dict[str, Any]]:
    """Return the series of a PromQL expression. Raise ConnectionError if Prometheus fails to answer or refuses."""
    path = f"/api/v1/{endpoint}?{urlencode({'query': expression, **parameters})}"
    response = local_api.request(address or ADDRESS, "GET", path, TIMEOUT)
    if response.status != 200:
        raise ConnectionError(response.message)
    return list(response.data["data"]["result"])
