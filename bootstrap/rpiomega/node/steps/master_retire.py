"""Stops the services of a former Salt master and moves its files away, once another node is the master."""

from __future__ import annotations

import os
import time
from dataclasses import dataclass

from rpiomega.node.errors import StepError
from rpiomega.node.step import Diff, Step
from rpiomega.node.steps.formula import SITE
from rpiomega.node.steps.master import CONF, SECRETS
from rpiomega.node.steps.membership import HELD, KEPT, TAKEOVER

# Unit -> our file that shows that it was set up for a master; an owner's own service stays.
UNITS = {
    "salt-master.service": CONF,
    "rpiomega-consul-snapshot.timer": "/etc/systemd/system/rpiomega-consul-snapshot.timer",
    "apt-cacher-ng.service": "/etc/apt-cacher-ng/zz_rpiomega.conf",
    "docker-registry.service": "/etc/systemd/system/docker-registry.service.d/rpiomega.conf",
}
REGISTRY = ("rpiomega-registry", "/etc/docker/registry/rpiomega.yml")
# These secrets stay: any manager may have the swarm's unlock key there.
OWN = ("swarm",)
# The pillars that Salt has rendered for all nodes, and Consul's whole state with its tokens.
SECRETS_OF_ALL = ["/var/cache/salt/master", "/var/lib/rpiomega/consul-snapshots"]


@dataclass
class MasterRetire(Step[None]):
    """Switches the master's services off, and moves its files to KEPT, readable by root alone. Deletes nothing.

    The files that identify a master (TAKEOVER, CONF) are moved last, so that a run after an interruption continues.
    """

    step_name = "master_retire"

    def check(self) -> Diff:
        diff = Diff()
        for unit in self._units():
            diff.add(f"switch {unit} off")
        for path in self._paths():
            diff.add(f"move {path} to {KEPT.format('DATE')}")
        return diff

    def apply(self) -> None:
        if self.board.has("systemctl"):
            for unit in self._units():
                self.board.shell.run(["systemctl", "disable", "--now", "--quiet", unit], timeout=120)
                self._refuse_active(unit)
        if self.board.has("docker") and self.board.exists(REGISTRY[1]):
            self.board.shell.run(["docker", "rm", "--force", REGISTRY[0]], timeout=60)
        kept = self.board.path(KEPT.format(time.strftime("%Y%m%dT%H%M%SZ", time.gmtime())))
        for path in self._paths():
            os.makedirs(kept, mode=0o700, exist_ok=True)
            os.makedirs(os.path.dirname(kept + path), exist_ok=True)
            self.board.shell.must(["mv", "--", self.board.path(path), kept + path], "see `df -h` on the board")
        if self.board.has("systemctl"):
            self.board.shell.run(["systemctl", "daemon-reload"])

    def _units(self) -> list[str]:
        """Return the units that run for a master. After an interrupted move a node may have Salt's without CONF."""
        half = self.board.exists(HELD) or self.board.exists(TAKEOVER)
        return [unit for unit, mark in UNITS.items() if self.board.exists(mark) or (half and mark == CONF)]

    def _paths(self) -> list[str]:
        """Return the existing paths that only a master has, in the order in which they are moved."""
        names = sorted(os.listdir(self.board.path(SECRETS))) if os.path.isdir(self.board.path(SECRETS)) else []
        wanted = [f"{SECRETS}/{name}" for name in names if name not in OWN]
        wanted += ["/etc/salt/pki/master", os.path.dirname(SITE), REGISTRY[1]]
        wanted += SECRETS_OF_ALL
        wanted += ["/etc/systemd/system/rpiomega-consul-snapshot.service"]
        wanted += [mark for mark in UNITS.values() if mark != CONF]
        return [path for path in [*wanted, HELD, TAKEOVER, CONF] if self.board.exists(path)]

    def _refuse_active(self, unit: str) -> None:
        if self.board.shell.run(["systemctl", "is-active", "--quiet", unit]).code == 0:
            raise StepError(f"{unit} does not stop", f"see `systemctl status {unit}` on the board")
