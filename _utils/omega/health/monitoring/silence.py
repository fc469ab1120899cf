"""Silence the alerts about nodes that are about to go down on purpose."""

from __future__ import annotations

import shlex
from collections.abc import Iterable

TEXT_DIR = "/run/rpiomega-metrics"  # monitoring.text_dir in salt/rpiomega/defaults.yaml


def command(names: Iterable[str]) -> str:
    """
    Return the shell command that silences nodes and their services. Run it as root on the monitoring node;
    for that node itself, on its deputy.

    It creates an empty file for each node, whose modification time node_exporter reports. The rules in salt/alerts
    keep the silence for 10 minutes, and after that for as long as the node is down. An Alertmanager silence would need
    its end in advance.
    """
    paths = [f"{TEXT_DIR}/silence-{name}.prom" for name in names]
    return " && ".join(shlex.join(["install", "-m", "644", "/dev/null", path]) for path in paths)
