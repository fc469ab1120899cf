"""
A project under plain Compose on one of the nodes, and the invariants of its import.

Whichever of the original and its app runs appends a number to a log in each mount, between any two calls. The `Oracle`
does not read these logs, and takes the app over once it is imported.
"""

import itertools
import os
from pathlib import Path

from omega.apps.migrate.answers import PortAnswer
from tests.search import owner, power
from tests.search.home import HOST_PATHS
from tests.search.machines import Machine
from tests.search.oracle import Violation
from tests.search.owner import Compose, paths_in

LOG = "writes.log"


class Original:
    """
    Has a volume, a directory in its folder, and a host path. Raises Violation.

    :param external: as in `Compose`
    :ivar differs: the app gives other answers than its original, so that an import is undone
    :ivar is_imported: an import has succeeded
    """

    def __init__(self, world, app, host, external=""):
        self.world = world
        self.app = app
        self.host = host
        self.host_path = HOST_PATHS[app][0]
        self.compose = Compose({self.host_path: "own"}, has_directory=True, external=external)
        self.differs = False
        self.is_imported = False
        self._serials = itertools.count(1)
        self._own = []  # the writes that the original has acknowledged
        self._of_app = []  # likewise
        self._may_be_kept = set()  # those of an app whose import may have been undone
        self._has_shared = False  # the app has run on the original's own host path
        folder = f"/home/pi/{app}"
        with world.nodes[host].entered():
            for directory in (f"{folder}/data", self.host_path):
                os.makedirs(directory, exist_ok=True)
            Path(folder, "compose.yaml").write_text("# see owner._project\n")
            binds = {"/data": f"{folder}/data", self.host_path: self.host_path}
            volumes = {"/db": f"{app}_db"}
            if external:
                volumes["/external"] = external
            self.container = world.engine.add_original(app, folder, volumes, binds)
        self.write()

    @property
    def is_running(self):
        return self.container["State"] == "running"

    def answers(self, project):
        """Replaces `answers._probe`."""
        if self.is_running and project == self.app and Machine.current.name == self.host:
            return {("web", 80): PortAnswer("web", 80, 200)}
        if self.world.engine.is_running(self.app) and project != self.app:
            return {("web", 80): PortAnswer("web", 80, 302 if self.differs else 200)}
        return {}

    def write(self):
        """Check the invariants, and let the side that runs acknowledge a write."""
        with power.through(None):
            self.check()
            if any(machine.full for machine in self.world.nodes.values()):  # that may undo an import too
                self._may_be_kept.update(self._of_app)
            for node, container in self._running():
                if self.world.nodes[node].is_on:
                    self._append(node, container)

    def note_start(self, node, container):
        """Check the data on which the app starts, and let it write at once."""
        if self.is_running:
            raise Violation(6, f"{self.app} starts on {node} while its original runs")
        if self.container["HostConfig"]["RestartPolicy"]["Name"] != "no":
            raise Violation(6, f"{self.app} starts on {node}, but a boot would start its original")
        logs = self._read(node, container)
        for target, log in logs.items():
            if missing := {*self._own, *self._of_app} - self._may_be_kept - set(log):
                raise Violation(6, f"{self.app} starts on {node} without the writes {sorted(missing)} in {target}")
        if len({tuple(log) for target, log in logs.items() if node != self.host or target != self.host_path}) > 1:
            raise Violation(6, f"{self.app} starts on {node} with a mixture: {logs}")
        self._append(node, container)

    def check(self):
        """Require that one side runs at most, and that only the original has changed its files."""
        if self.is_running and (self.is_imported or len(self._running()) > 1):
            raise Violation(6, f"the original of {self.app} runs beside its app")
        for target, log in self._read(self.host, self.container).items():
            if target == self.host_path and self.is_imported:  # the app may come to this node
                continue
            if target == self.host_path and self._has_shared:
                log = [serial for serial in log if serial not in self._of_app]
            if log != self._own:
                raise Violation(6, f"the original's {target} has {log} in place of {self._own}")

    def check_writes(self):
        """After a command that was not cut: one side runs, and it or `kept ls` has each write."""
        if len(self._running()) != 1:
            raise Violation(6, f"neither {self.app} nor its original runs")
        ((node, container),) = self._running()
        kept = self._read_kept()
        for target, log in self._read(node, container).items():
            elsewhere = self._may_be_kept & kept.get(target, set())
            if missing := {*self._own, *self._of_app} - set(log) - elsewhere:
                raise Violation(6, f"the writes {sorted(missing)} to {target} are lost")

    def _running(self):
        found = [(self.host, self.container)] if self.is_running else []
        engines = self.world.engines.items()
        return found + [(node, engine.containers[self.app]) for node, engine in engines if engine.is_running(self.app)]

    def _append(self, node, container):
        serial = next(self._serials)
        with self.world.nodes[node].entered():
            for target, path in _logs_of(container).items():
                with path.open("a") as log:
                    print(target, serial, file=log)
        if container is self.container:
            self._own.append(serial)
            return
        self._of_app.append(serial)
        self._has_shared |= node == self.host
        if self.differs:
            self._may_be_kept.add(serial)

    def _read(self, node, container):
        """Return {a path in the container: the numbers in its log}."""
        with self.world.nodes[node].entered():
            return {target: [serial for _, serial in _entries(path)] for target, path in _logs_of(container).items()}

    def _read_kept(self):
        kept = {}
        for entry in owner.kept_ls(self.world):
            with self.world.nodes[entry.node].entered():
                for path in (path for folder in paths_in(entry.path) for path in Path(folder).rglob(LOG)):
                    for target, serial in _entries(path):
                        kept.setdefault(target, set()).add(serial)
        return kept


def _logs_of(container):
    mounts = [mount for mount in container["Mounts"] if mount["RW"]]
    return {mount["Destination"]: Path(mount["Directory"], LOG) for mount in mounts}


def _entries(path):
    lines = path.read_text().splitlines() if path.exists() else []
    return [(target, int(serial)) for target, serial in map(str.split, lines)]
