"""The settings of the collector and the watchdog, which salt/monitoring/collector.sls writes."""

import json
from dataclasses import dataclass
from pathlib import Path
from typing import Optional

from omega.system import schema


@dataclass(frozen=True)
class DeputySettings:
    """The monitoring node's name, the address and port of its Prometheus, and the URL of the deputy's Alertmanager."""

    cluster: str
    node: str
    address: str
    port: int
    alertmanager: str


@dataclass(frozen=True)
class BackupAlertSettings:
    """The cluster's name, and the URL of this node's Alertmanager."""

    cluster: str
    alertmanager: str


@dataclass(frozen=True)
class MonitoringSettings:
    """What a node measures and watches."""

    node: str
    output: str  # the file that node_exporter reads
    manager: bool = False
    ingress: str = ""  # its address
    backup_max_age: int = 0  # seconds; 0 without backups
    drill_max_age: int = 0  # seconds; 0 without drills
    backup_disk: str = ""  # its path, on the node that has it
    history: str = ""  # Prometheus's directory, on the monitoring node
    deputy: Optional[DeputySettings] = None  # on its deputy
    backup_alerts: Optional[BackupAlertSettings] = None  # on a single board without Prometheus


def read_settings(path: Path) -> MonitoringSettings:
    """Return the settings in a JSON file. Raise OSError or ValueError."""
    return schema.decode(MonitoringSettings, json.loads(path.read_text(encoding="utf-8")), str(path))
