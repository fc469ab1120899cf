"""Stops the services of a former Salt master and moves its files away, once another node is the master."""

from __future__ import annotations

import os
import time
from dataclasses import dataclass

from omega.core import layout
from rpiomega.node.errors import StepError
from rpiomega.node.step import Diff, Step
from rpiomega.node.steps.membership import HELD, KEPT, TAKEOVER

# Unit -> the file that shows that rpiomega set it up. The owner's own services keep running.
UNITS = {
    "salt-master.service": layout.MASTER_CONFIG,
    "rpiomega-consul-snapshot.timer": "/etc/systemd/system/rpiomega-consul-snapshot.timer",
    "apt-cacher-ng.service": "/etc/apt-cacher-ng/zz_rpiomega.conf",
    "docker-registry.service": "/etc/systemd/system/docker-registry.service.d/rpiomega.conf",
}
IMAGE_CACHE = ("rpiomega-image-cache", "/etc/docker/registry/rpiomega-image-cache.yml")
# The pillars that Salt has rendered for all nodes, and Consul's snapshots, which contain its tokens.
CLUSTER_SECRETS = ["/var/cache/salt/master", layout.CONSUL_SNAPSHOTS]


@dataclass
class MasterRetire(Step[None]):
    """Disables the master's services, and moves its files to KEPT, which only root can read. Deletes nothing.

    The files that identify a master (TAKEOVER, layout.MASTER_CONFIG) are moved last, so that an interrupted run can
    resume.
    """

    step_name = "master_retire"

    def check(self) -> Diff:
        diff = Diff()
        for unit in self._units():
            diff.add(f"disable {unit}")
        for path in self._paths():
            diff.add(f"move {path} to {KEPT.format('DATE')}")
        return diff

    def apply(self) -> None:
        if self.board.has("systemctl"):
            for unit in self._units():
                self.board.shell.run(["systemctl", "disable", "--now", "--quiet", unit], timeout=120)
                self._require_stopped(unit)
        if self.board.has("docker") and self.board.exists(IMAGE_CACHE[1]):
            self.board.shell.run(["docker", "rm", "--force", IMAGE_CACHE[0]], timeout=60)
        kept = self.board.path(KEPT.format(time.strftime("%Y%m%dT%H%M%SZ", time.gmtime())))
        for path in self._paths():
            os.makedirs(kept, mode=0o700, exist_ok=True)
            os.makedirs(os.path.dirname(kept + path), exist_ok=True)
            self.board.shell.must(["mv", "--", self.board.path(path), kept + path], "see `df -h` on the board")
        if self.board.has("systemctl"):
            self.board.shell.run(["systemctl", "daemon-reload"])

    def _units(self) -> list[str]:
        """Return the master's units. After an interrupted move, salt-master may exist without layout.MASTER_CONFIG."""
        interrupted = self.board.exists(HELD) or self.board.exists(TAKEOVER)
        return [
            unit
            for unit, marker in UNITS.items()
            if self.board.exists(marker) or (interrupted and marker == layout.MASTER_CONFIG)
        ]

    def _paths(self) -> list[str]:
        """Return the existing paths that only a master has, in the order in which they are moved."""
        paths = [layout.SECRETS, "/etc/salt/pki/master", os.path.dirname(layout.SITE_FILE), IMAGE_CACHE[1]]
        paths += CLUSTER_SECRETS
        paths += ["/etc/systemd/system/rpiomega-consul-snapshot.service"]
        paths += [marker for marker in UNITS.values() if marker != layout.MASTER_CONFIG]
        return [path for path in [*paths, HELD, TAKEOVER, layout.MASTER_CONFIG] if self.board.exists(path)]

    def _require_stopped(self, unit: str) -> None:
        if self.board.shell.run(["systemctl", "is-active", "--quiet", unit]).code == 0:
            raise StepError(f"{unit} does not stop", f"see `systemctl status {unit}` on the board")
