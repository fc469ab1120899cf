"""Checks invariant 7: no restore or export lacks a file, and a rollback works for 14 days."""

import os
import re

from tests.search import home, owner
from tests.search.home import APPS, DAY
from tests.search.oracle import Violation, read_claims, writers

LIFETIME = 14 * DAY
MARGIN = 3600  # seconds; the steps of a release have slightly different times
DECLINED = ("permission", "partial_checkpoint")  # the kinds of the questions to which the owner says no
USES_KEPT_DATA = re.compile("kept |rm ")


class WaysBack:
    """Raises Violation."""

    def __init__(self, world, oracle):
        self.world = world
        self.oracle = oracle
        self._offered = {app: {} for app in APPS}  # {app: {number in its history: (node, the time of its data)}}
        self._at_start = {}  # {app: (node, {path: File}, the claims)}, at its last start
        self._backups = []  # of the app that is being restored
        self._has_data = False  # the version to which a rollback goes

    def begin(self, command):
        if command.line.startswith("export") and (node := self.world.swarm.holder(command.app)):
            self.note_start(node, command.app)  # it may not be running
        if command.line.startswith("restore app") and self.world.has_bucket:
            self._backups = owner.backup_list(self.world)[command.app]
        if USES_KEPT_DATA.match(command.line):
            self._offered[command.app].clear()
        if match := re.match(r"rollback \w+ (\d+) --with-data", command.line):
            self._has_data = bool(self._offered[command.app].pop(int(match[1]), None))  # its data may move into place
        else:
            self._has_data = False

    def note_start(self, node, app):
        self._at_start[app] = (node, dict(self.oracle.in_place[node]), read_claims(self.world.nodes[node]))

    def end(self, command, is_well):
        """Check the outcome of a command. `is_well`: so were all apps and disks at its start."""
        if command.line.startswith("restore app") and not command.error:
            self._require_files_of_backup(command)
        if command.line.startswith("export"):
            self._check_export(command)
        has_failed = command.error and not command.cut_at and command.error.kind not in DECLINED
        if self._has_data and is_well and has_failed and not self._lacks_moved_path(command):
            raise Violation(7, f"`{command.line}` has failed, although `history` lists its data: {command.error}")

    def _lacks_moved_path(self, command):
        """Return whether a command was refused since a path is on the other node. It must not start empty."""
        match = re.search(r"(/\S+) is missing", command.error.message)
        if not match:
            return False
        exists = {}
        for node, machine in self.world.nodes.items():
            with machine.entered():
                exists[node] = os.path.exists(match[1])
        return not exists.pop(self.world.swarm.holder(command.app)) and any(exists.values())

    def _require_files_of_backup(self, command):
        app = command.app
        (backup,) = [item for item in self._backups if owner.describe_backup(app, item) in command.output][-1:]
        node, present, claims = self._at_start[app]
        for file in sorted(self.oracle.files_of_backup(backup)):
            if app in writers(file.path, claims) and file.path not in present:
                raise Violation(7, f"{app} was restored on {node} without {file.path}, which its backup has")

    def _check_export(self, command):
        """Only a complete export has a Compose file. The app has not written between its stop and its last start."""
        app = command.app
        with self.world.workstation.entered():
            if command.error and not os.path.exists(f"{owner.EXPORT}/compose.yaml"):
                return
            exported = set(home.scan(owner.EXPORT).values())
        node, present, claims = self._at_start[app]
        if not self.world.engines[node].is_running(app):
            present = self.oracle.in_place[node]
        self.oracle.check_copy(app, exported, "export")
        for file in sorted(set(present.values()) - exported):
            if app in writers(file.path, claims):
                raise Violation(7, f"the export of {app} lacks {file}")

    def check_history(self, app):
        """Check that `history` still has the data that it has offered. The app must be settled."""
        node = self.world.swarm.holder(app)
        versions = owner.history(self.world, app)
        with_data = {item.number: item for item in versions if item.data_time}
        for number, (holder, saved_at) in self._offered[app].items():
            if holder == node and self.world.now < saved_at + LIFETIME - MARGIN and number not in with_data:
                raise Violation(7, f"`rollback {app} {number} --with-data` has lost its data within 14 days")
        latest = max((item.number for item in versions if item.outcome == "ok"), default=0)
        self._offered[app] = {number: (node, item.data_time) for number, item in with_data.items() if number < latest}
