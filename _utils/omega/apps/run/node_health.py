"""
Whether this manager can serve apps, according to the probes of `omega.health.monitoring.prober`.

They run in another process, which publishes a file in memory. So a hung probe never blocks a reader.
"""

from __future__ import annotations

import json
from dataclasses import asdict, dataclass, field

from omega.apps.run import lease
from omega.system import files

PATH = "/run/rpiomega/health.json"
LIFETIME = 60.0  # seconds
DELAY = 12.0  # seconds from a recovery to its verdict: two intervals of the prober, and the probe

# The names of the node's probes.
ENGINE = "engine"
STORAGE = "storage"
OVERLAY = "overlay"
PROXY = "proxy"
FOR_APPS = (STORAGE, ENGINE, OVERLAY)
FOR_INGRESS = (ENGINE, OVERLAY, PROXY)


@dataclass(frozen=True)
class Verdict:
    """
    The recent results of a probe. Right after a failure or a recovery, it has no problem and is not steady.

    :param problem: why it has been failing for all of its grace period, or ""
    :param is_steady: it has been passing for a while
    """

    problem: str = ""
    is_steady: bool = False


@dataclass(frozen=True)
class NodeHealth:
    """The verdicts by the name of the probe."""

    verdicts: dict[str, Verdict] = field(default_factory=dict)

    def problem(self, probes: tuple[str, ...] = FOR_APPS) -> str:
        """Return the first problem of these probes, or ""."""
        problems = [self.verdicts[name].problem for name in probes if name in self.verdicts]
        return next(filter(None, problems), "")

    def is_steady(self) -> bool:
        """Return whether all that an app needs has been working for a while."""
        return all(verdict.is_steady for name, verdict in self.verdicts.items() if name in FOR_APPS)

    def supervisor(self, app: str) -> Verdict:
        """Return the verdict on an app's supervisor, which is probed only while this node holds the app's lease."""
        return self.verdicts.get(supervisor_probe(app), Verdict())


def supervisor_probe(app: str) -> str:
    """Return the name of the probe of an app's supervisor."""
    return f"supervisor of {app}"


def read() -> NodeHealth:
    """Return the current verdicts. There are none while the prober is not running, which stops no app."""
    written, verdicts = json.loads(files.read(PATH) or "[0, {}]")
    if lease.now() - written > LIFETIME:
        return NodeHealth()
    return NodeHealth({name: Verdict(fields["problem"], fields["is_steady"]) for name, fields in verdicts.items()})


def write(health: NodeHealth) -> None:
    """Publish the verdicts for LIFETIME."""
    files.write(PATH, json.dumps([lease.now(), asdict(health)["verdicts"]]))
