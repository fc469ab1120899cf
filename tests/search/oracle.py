"""
Checks invariants 1, 2, 3 and 5, from the files on the nodes and from what the commands have printed.

It imports none of the product's decisions: `writers` is a second implementation of whose a path is.
"""

import glob
import json
import re
from dataclasses import dataclass, field
from pathlib import Path

from tests.search import home, owner
from tests.search.home import APPS, NODES, SOCKET, File, folder_of, volume_of, within
from tests.search.machines import SHELF
from tests.search.owner import paths_in
from tests.search.world import BUCKET

LEAVES_ALONE = re.compile("as it is")
REWINDS = re.compile("restore app|kept restore|rollback .*--with-data|rebuild --data")


class Violation(AssertionError):
    def __init__(self, invariant, text):
        super().__init__(f"invariant {invariant}: {text}")
        self.invariant = invariant


@dataclass
class Commit:
    """The state of an app after a write. `files`: {directory that has been its own ever since: its files there}."""

    serial: int
    image: home.Image
    files: dict


@dataclass
class Change:
    """
    A command that may still have an effect, with the facts at its start.

    :param serial: of the app's last commit
    :param claims: {node: the result of `read_claims`}
    :param deletes: the files of the entry that `kept rm` names
    """

    command: owner.Command
    serial: int
    claims: dict
    deletes: set = field(default_factory=set)

    @property
    def puts_files_back(self):
        return any("back into" in line for line in self.command.plan)

    def may_touch(self, node, path, is_removed):
        """Only an app's own files may go. But a library moves with its only app, and may get files."""
        app = self.command.app
        claims = self.claims[node]
        if is_removed and not self.command.line.startswith("move"):
            return is_own(app, path, claims)
        if not self.puts_files_back:  # the app may not have that mount on this node yet
            claims = [*claims, (printed_above(path, self.command.plan), app)]
        found = writers(path, claims)
        return found <= {app, ""} or (len(found) > 1 and not is_removed)


@dataclass
class AppFacts:
    """`grants`: what the owner has allowed."""

    commits: dict = field(default_factory=dict)  # by serial number
    changes: list = field(default_factory=list)
    grants: set = field(default_factory=set)
    started_on: int = 0

    @property
    def may_start_empty(self):
        return not self.commits or self.is_asked_to("rm .*--volumes")

    @property
    def serial(self):
        return max(self.commits, default=0)

    def is_asked_to(self, pattern):
        """Return whether the plan of such a command has been confirmed."""
        return any(re.match(pattern, change.command.line) and change.command.plan for change in self.changes)


@dataclass
class Displaced:
    """A file that has left its place."""

    app: str
    changes: list
    was_listed: bool = False


def read_claims(machine):
    """Return (path, its writer) for a node's disks and writable mounts. The writer of a library is ""."""
    claims = []
    with machine.entered():
        for path in glob.glob("/var/lib/rpiomega/apps/*/compose.json"):
            project = json.loads(Path(path).read_text())
            service = project["services"]["web"]
            answers = project["x-rpiomega"]["uses"]
            for mount in service["volumes"]:
                source = mount["source"]
                if paths_in(source) and not mount.get("read_only"):
                    claims.append((source, Path(path).parent.name))
                    if answers.get(source) == "library" or source in paths_in(str(service["labels"])):
                        claims.append((source, ""))
    claims += [(point, "") for point in machine.disks if point not in dict(claims)]
    return claims + [(folder_of(app), app) for app in APPS]


def writers(path, claims):
    """Return who has the narrowest claim on a path."""
    narrowest = max((claimed for claimed, _ in claims if within(path, claimed)), key=len, default=None)
    return {writer for claimed, writer in claims if claimed == narrowest}


def is_own(app, path, claims):
    return writers(path, claims) == {app}


def printed_above(path, plan):
    """Return the narrowest directory that a plan names above a path; "" unless it is one that the plan changes."""
    changes = {}
    for line in plan:
        if LEAVES_ALONE.search(line):
            changes |= dict.fromkeys(paths_in(line)[:1], False)
        elif not line.startswith(("warning:", "note:", "ask:", "keep ", " ")):
            changes = dict.fromkeys(paths_in(line), True) | changes
    narrowest = max((named for named in changes if within(path, named)), key=len, default=None)
    return narrowest if changes.get(narrowest) else ""


class Oracle:
    """Raises Violation."""

    def __init__(self, world):
        self.world = world
        self.apps = {app: AppFacts() for app in APPS}
        self.in_place = {node: {} for node in NODES}  # {node: {path: File}}
        self.displaced = {}  # {File: Displaced}
        self._checked_backups = set()
        self._superseded = set()  # what an app has overwritten or deleted, and has not started on since

    def begin(self, command):
        if not command.app:
            return
        facts = self.apps[command.app]
        claims = {node: read_claims(machine) for node, machine in self.world.nodes.items()}
        facts.changes.append(Change(command, facts.serial, claims))
        if command.line.startswith("kept rm"):
            kept = self._read_kept({node: self.scan(node) for node in NODES})
            facts.changes[-1].deletes = kept.get(tuple(command.line.split()[2:]), set())
        if "--allow=all" in command.line:
            facts.grants |= set(command.compose.grants if command.compose else ("socket", "public"))

    def end(self, app):
        """Note that the changes of an app are over. What it has given up needs the owner's word again."""
        facts = self.apps[app]
        facts.grants &= self.grants_of(app) | {"public"}
        # After a cut, only the next release deploys the routes that the owner has allowed.
        if facts.changes and any(line.startswith(f"app {app} ") for line in facts.changes[-1].command.output):
            facts.grants &= self.grants_of(app)
        facts.changes.clear()

    def note_files(self, node, written, deleted=()):
        """Note what an app or a person has done."""
        former = map(self.in_place[node].get, [*deleted, *(file.path for file in written)])
        self._superseded |= {file for file in former if file and not file.path.endswith(".jpg")}
        self.in_place[node] |= {file.path: file for file in written}
        for path in deleted:
            self.in_place[node].pop(path, None)

    def note_commit(self, app, image, serial, directories):
        self.apps[app].commits[serial] = Commit(serial, image, {path: home.files_of(app, path) for path in directories})

    def note_empty_run(self, app):
        """Note that a new app runs, but has no space for its first write."""
        self.apps[app].commits[0] = Commit(0, home.Image(0), {volume_of(app): set()})

    def note_owners(self, node):
        """Forget that a path belongs to an app's state, once others write there or the app does not."""
        claims = read_claims(self.world.nodes[node])
        for app, facts in self.apps.items():
            if self.world.swarm.holder(app) in (node, ""):
                own = [volume_of(app), *(path for path, _ in claims if is_own(app, path, claims))]
                for commit in facts.commits.values():
                    commit.files = {path: files for path, files in commit.files.items() if path in own}

    # -- invariant 3: what a version starts on, and what a backup saves ------------------------------------

    def check_start(self, node, app, image):
        self.check_grants()
        self.check_changes(node)
        self.note_owners(node)
        facts = self.apps[app]
        if any(engine.is_running(app) for engine in self.world.engines.values()):
            raise Violation(3, f"{app} starts on {node}, and runs on the other node")
        if facts.may_start_empty and not home.files_of(app, volume_of(app)):
            return
        commit = self._require_commit(app, lambda path: home.files_of(app, path), f"{app} starts on {node} with")
        facts.started_on = commit.serial
        self._superseded -= {file for file in self.in_place[node].values() if f"/{app}." in file.path}
        if commit.image.generation > image.generation and not facts.is_asked_to("rollback (?!.*--with-data)"):
            raise Violation(3, f"{image} of {app} starts on the data of {commit.image}")
        oldest = min((change.serial for change in facts.changes), default=facts.serial)
        if commit.serial < oldest and not facts.is_asked_to(REWINDS):
            raise Violation(3, f"{app} starts on {node} with write {commit.serial} in place of {oldest}, unasked")

    def check_backups(self, has_failed):
        """Check the new backups. A run that says that it has failed may lack whole paths: see `check_start`."""
        for node in NODES:
            self.note_owners(node)
        for app, listed in owner.backup_list(self.world).items():
            for backup in listed:
                if (app, *backup.snapshots) not in self._checked_backups:
                    self._checked_backups.add((app, *backup.snapshots))
                    self._check_backup(app, backup, has_failed)

    def files_of_backup(self, backup):
        return {file for snapshot in backup.snapshots for file in self._snapshot(backup.node, snapshot)}

    def _check_backup(self, app, backup, has_failed):
        self.check_copy(app, self.files_of_backup(backup), "backup", has_failed)

    def check_copy(self, app, saved, kind, may_lack_paths=False):
        """Check that the files of a backup or an export are one state of an app."""

        def files_of(directory):
            return {file for file in saved if file.path.startswith(f"{directory}/{app}.")}

        if not self.apps[app].may_start_empty:
            self._require_commit(app, files_of, f"the {kind} of {app} has", may_lack_paths)

    def _require_commit(self, app, files_of, subject, may_lack_paths=False):
        serial = max((file.serial for file in files_of(volume_of(app))), default=0)
        commit = self.apps[app].commits.get(serial)
        if not commit:
            raise Violation(3, f"{subject} an empty or damaged volume")
        for path, files in commit.files.items():
            if may_lack_paths and not files_of(path):
                continue
            if difference := files_of(path) ^ files:
                raise Violation(3, f"{subject} a mixture: write {serial}, but for {sorted(difference)}")
        return commit

    def _snapshot(self, node, snapshot):
        with self.world.nodes[node].entered():
            saved = self.world.restic.files(f"{BUCKET}/{node}", snapshot)
        return {file for path, content in saved.items() if (file := File.parse(content)) and file.path == path}

    # -- invariant 5: permissions and public routes --------------------------------------------------------

    def grants_of(self, app):
        """Return what an app has now."""
        containers = [engine.containers[app] for engine in self.world.engines.values() if app in engine.containers]
        grants = {"socket" for item in containers for mount in item["Mounts"] if mount["Source"] == SOCKET}
        record = self.world.swarm.supervisors.get(app)
        if record and any(entry.get("public") for entry in record.routes.entries):
            grants.add("public")
        return grants

    def check_grants(self):
        for app, facts in self.apps.items():
            if unasked := self.grants_of(app) - facts.grants:
                raise Violation(5, f"{app} has got {sorted(unasked)} unasked")

    # -- invariant 2: what has changed ---------------------------------------------------------------------

    def scan(self, node):
        """Return {where it is: File} of a node, with its absent disks at their mount points."""
        machine = self.world.nodes[node]
        with machine.entered():
            found = home.scan("/srv", "/mnt", SHELF)
        for point in machine.disks:
            if not machine.disks[point] and any(within(place, point) for place in found):
                raise Violation(2, f"{node} has files at {point}, whose disk is absent")
        return {place.removeprefix(SHELF): file for place, file in found.items()}

    def check_changes(self, node):
        """Check each file that has come or gone since the last call, and return the `scan`."""
        found = self.scan(node)
        before = self.in_place[node]
        after = {place: file for place, file in found.items() if place == file.path}
        for file in sorted(set(before.values()) ^ set(after.values())):
            has_gone = before.get(file.path) == file
            change = self._cause(node, file, has_gone)
            app = change.command.app
            if not has_gone and change.puts_files_back:
                self._note_put_back(file)
                self._superseded.discard(file)
            elif has_gone and file not in self._superseded:
                self.displaced[file] = Displaced(app, list(self.apps[app].changes))
        for file in after.values():
            if file.path not in before or before[file.path] != file:
                self.displaced.pop(file, None)
        self.in_place[node] = after
        return found

    def _note_put_back(self, file):
        """A loose file that the owner has put back belongs to the present state of the app that wrote it."""
        directory, _, name = file.path.rpartition("/")
        facts = self.apps.get(name.partition(".")[0])
        if facts and facts.commits and name.endswith(".row"):
            facts.commits[facts.serial].files.get(directory, set()).add(file)

    def _cause(self, node, file, has_gone):
        """Return the newest change that was allowed to remove or to bring a file."""
        what = f"{file.path} has {'left' if has_gone else 'appeared on'} {node}"
        changes = [change for facts in self.apps.values() for change in reversed(facts.changes)]
        printed = [change for change in changes if printed_above(file.path, change.command.plan)]
        if not printed:
            raise Violation(2, f"{what}, but no plan has said so")
        for change in printed:
            if change.may_touch(node, file.path, has_gone):
                return change
        raise Violation(2, f"{what}, but it is not the own data of {printed[0].command.app}")

    # -- invariant 1: where the files are ------------------------------------------------------------------

    def check_files(self, unfinished):
        """Check both nodes. The files of the apps in `unfinished` may be anywhere on them."""
        found = {node: self.check_changes(node) for node in NODES}
        if not self.displaced:
            return
        kept = self._read_kept(found)
        anywhere = {file for files in found.values() for file in files.values()}
        for file, displaced in list(self.displaced.items()):
            names = [name for (_, name), files in kept.items() if file in files]
            if self._is_deleted(file, displaced.app):
                del self.displaced[file]
            elif names:
                self._require_named(file, displaced, names)
            elif displaced.app in unfinished and file in anywhere:
                continue
            elif self._has_moved(file, displaced.app):
                del self.displaced[file]
            else:
                raise Violation(1, f"{file} is {'not in `kept ls`' if file in anywhere else 'lost'}")

    def _is_deleted(self, file, app):
        """Return whether the owner has confirmed the deletion of a file."""
        if within(file.path, folder_of(app)) and self.apps[app].is_asked_to("rm .*--volumes"):
            return True
        changes = [change for facts in self.apps.values() for change in facts.changes]
        return any(file in change.deletes and change.command.plan for change in changes)

    def _read_kept(self, found):
        """Return {(app, name in `kept ls`): its files}. `found`: {node: its `scan`}."""
        kept = {}
        for entry in owner.kept_ls(self.world):
            files = kept.setdefault((entry.app, entry.name), set())
            for folder in paths_in(entry.path):
                files.update(file for place, file in found[entry.node].items() if place.startswith(f"{folder}/"))
            for snapshot in re.findall(r"id:(\w+)", entry.path):
                files.update(self._snapshot(entry.node, snapshot))
        return kept

    def _require_named(self, file, displaced, names):
        causes = [change.command for change in displaced.changes]
        output = "\n".join(line for command in causes for line in command.output)
        could_not_tell = any(command.cut_at for command in causes) or "keeps trying" in output
        if not (displaced.was_listed or could_not_tell or any(name in output for name in names)):
            raise Violation(1, f"{file} is in {names}, which the command has not named")
        displaced.was_listed = True

    def _has_moved(self, file, app):
        return self.in_place.get(self.world.swarm.holder(app), {}).get(file.path) == file
