"""
The steps of a sequence. After each, the nodes boot and settle, the invariants are checked, and the apps write.

A violation prints the steps as the Python of a scenario test. Invariant 4 is checked here, 6 by the `Original`,
7 by `WaysBack`, and the others by the `Oracle`.
"""

import collections
import contextlib
import functools
import itertools
import math
import os
import re
from dataclasses import dataclass, replace
from pathlib import Path
from typing import NamedTuple
from unittest import mock

from omega.apps.data import store
from omega.apps.migrate import answers
from omega.system import layout
from tests.search import home, owner, power
from tests.search.home import APPS, DAY, HOST_PATHS, MASTER, NODES, STORAGE, WORKER, File, Image
from tests.search.machines import Machine
from tests.search.oracle import Oracle, Violation
from tests.search.original import Original
from tests.search.owner import CHECKOUTS, Command, Compose, paths_in
from tests.search.ways_back import WaysBack
from tests.search.world import World

MAX_HINTS = 3  # that the owner follows for one app
_HINT = re.compile(r"rpiomega ((?:deploy|move|restore app|rollback|restart|start|rm)\b[\w =-]*)")


@dataclass(frozen=True)
class Cut:
    """
    A power cut before a command's step with this number.

    :param step: or a pattern for the step's description, such as "os.rename /srv/films"
    :param victim: a node, the workstation, or all; by default the machine that makes the step. With "space",
        the power stays on, and the card and disks of that machine become full
    :param then: what follows the boot, before any recovery: backup, restart, no disk, or the step of a second cut
    """

    step: object
    victim: str = ""
    then: object = None


class Step(NamedTuple):
    """A call of a method of `Household`."""

    name: str
    arguments: tuple
    options: dict

    def __str__(self):
        words = [*map(repr, self.arguments), *(f"{key}={value!r}" for key, value in self.options.items() if value)]
        return f"home.{self.name}({', '.join(words)})"


def step(method):
    """Record a step, and check the invariants after it."""

    @functools.wraps(method)
    def wrapper(self, *args, **kwargs):
        self.steps.append(Step(method.__name__, args, kwargs))
        self.counts["steps"] += 1
        try:
            result = method(self, *args, **kwargs)
            self._settle()
        except Exception as error:
            self.failure = error
            error.add_note(self._describe())
            raise
        return result

    return wrapper


class Household:
    """
    A `World` with its owner. The commands return their `Command`.

    :param counts: a Counter for the steps, the cuts and the commands' outcomes
    """

    def __init__(self, is_real=False, counts=None):
        self.world = World(self._start, is_real)
        self.oracle = Oracle(self.world)
        self.ways_back = WaysBack(self.world, self.oracle)
        self.counts = collections.Counter() if counts is None else counts
        self.steps = []
        self.failure = None
        self.troubled_steps = 0  # since all apps and disks were last well
        self.projects = {}  # {app: the last Compose file}
        self.second_checkout = {}  # likewise
        self._deployed = {}  # {app: the last Compose file that has reached its plan since the checkouts agreed}
        self.original = None
        self.between_calls = lambda: None
        self._commands = []
        self._serials = itertools.count(1)
        self._is_uploading = False
        self._followed = []

    def close(self):
        self.world.close()

    # -- the owner's commands ------------------------------------------------------------------------------

    @step
    def deploy(self, app, mounts=None, grants=(), variable=0, image="", node="", cut=None, with_backup=True):
        """Deploy a `Compose` file. `image`: first publish a good or a bad one, and pull it."""
        self.projects[app] = Compose(mounts or {}, grants, variable, self.projects.get(app, Compose()).has_directory)
        line = f"deploy {app} --allow=all"
        if not with_backup:
            line += " --no-backup"
        if not self.node_of(app):
            line += f" --node {node or MASTER}"
        self.publish(app, is_bad=image == "bad" and self.is_running(app))
        command = self._execute(f"{line} --pull" if image else line, cut)
        if command.error and command.error.kind == "unseen_changes":
            raise Violation(5, f"the checkout that is up to date is refused: {command.error}")
        if app not in self.second_checkout:
            self._update_second_checkout(app)
        return command

    @step
    def deploy_from_second_checkout(self, app, variable=None, cut=None):
        """Deploy what the first checkout had when they last agreed, with an edit of `variable`. Then they agree."""
        base = self.second_checkout.get(app, self.projects[app])
        compose = base if variable is None else replace(base, variable=variable)
        is_outdated = self._deployed.get(app, base) not in (base, compose)
        before = owner.seen_by(self.world, app, CHECKOUTS[1])
        node = "" if self.node_of(app) else f" --node {MASTER}"
        command = self._execute(Command(f"deploy {app} --allow=all{node}", compose, CHECKOUTS[1]), cut)
        if is_outdated and command.plan:
            raise Violation(5, f"an outdated checkout has deployed {app}")
        if command.plan or owner.seen_by(self.world, app, CHECKOUTS[1]) != before:
            self.projects[app] = self.second_checkout[app] = compose
            owner.copy_checkout(self.world, app, *reversed(CHECKOUTS))
            self._deployed.pop(app, None)
        else:
            self._update_second_checkout(app)
        return command

    def _update_second_checkout(self, app):
        self.second_checkout[app] = self.projects[app]
        owner.copy_checkout(self.world, app, *CHECKOUTS)
        self._deployed.pop(app, None)

    @step
    def export(self, app, cut=None):
        """Export an app, which writes meanwhile. Start it if an interrupted command has said so."""
        command = self._execute(f"export {app}", cut)
        if command.error and any(f"rpiomega start {app}" in line for line in command.output):
            self.world.boot()
            self._execute(f"start {app}")
        return command

    @step
    def restore_elsewhere(self, app):
        """The worker is off while an app is restored on the master. It returns with a former copy."""
        self.world.nodes[WORKER].is_on = False
        self.world.restart_docker(WORKER)
        self.world.swarm.down.add(WORKER)
        return self._execute(f"restore app {app} --node {MASTER}")

    @step
    def rebuild(self, options="", cut=None):
        """Run `rebuild`. After an interruption, repeat it, and choose the copies that it has named."""
        command = self._execute(f"rebuild {options}".strip(), cut)
        nodes = re.findall(r"(?m)^(\w+) returns on (\w+)$", "\n".join(command.output))
        if command.error and any("Set the state" in line for line in command.output):
            self.world.boot()
            for machine in self.world.nodes.values():
                machine.make_room()
                machine.connect(STORAGE, True)
            choices = [f"--data {app}={node}" for app, node in nodes if self.has_copies(app)]
            repeated = self._execute(" ".join(["rebuild", *options.split(), *choices]))
            if repeated.error:
                raise Violation(4, f"the rebuild does not finish: {repeated.error}")
        return command

    @step
    def update(self, app, is_bad=False, is_uploading=False, cut=None):
        """Publish an image, and update. `is_uploading`: a person adds files as the new version starts."""
        self.publish(app, is_bad)
        self._is_uploading = is_uploading
        return self._execute(f"update {app}", cut)

    @step
    def run(self, line, cut=None):
        """Run any other command, such as "rollback films --with-data"."""
        return self._execute(line, cut)

    @step
    def kept(self, action, app, index, cut=None):
        """Run `kept restore` or `kept rm` for one of an app's entries; -1 is the last."""
        names = [entry.name for entry in owner.kept_ls(self.world) if entry.app == app] or ["none"]
        return self._execute(f"kept {action} {app} {names[index % len(names)]}", cut)

    @step
    def run_original(self, app, host, external=""):
        """Start a project under plain Compose."""
        self.publish(app)
        self.original = Original(self.world, app, host, external)
        self.projects[app] = self.original.compose

    @step
    def import_original(self, node, differs=False, cut=None):
        """Import that project. `differs`: the app answers otherwise, so the import must be undone."""
        original = self.original
        original.differs = differs
        with mock.patch.object(answers, "_probe", original.answers):
            command = self._execute(f"import {original.host} {original.app} --node {node} --allow=all", cut)
        if not command.cut_at:
            if command.error and not differs:
                raise Violation(6, f"the import does not finish: {command.error}")
            original.check_writes()
        if not command.error:
            original.is_imported = True
        return command

    def publish(self, app, is_bad=False):
        self.world.swarm.tags[f"{app}:latest"] = Image(next(self._serials), is_bad).digest

    def _execute(self, command, cut=None):
        """Run a `Command`, or a command line in the first checkout."""
        world = self.world
        if isinstance(command, str):
            command = Command(command)
            if command.line.startswith(("deploy", "import")):
                command.compose = self.projects[command.app]
        line = command.line
        self._commands.append(command)
        self.oracle.begin(command)
        self.ways_back.begin(command)
        self._followed = []
        cut = cut or Cut(math.inf)
        with power.through(power.Fuse(cut.step, lambda: self._strike(cut.victim))) as fuse:
            owner.execute(world, command, functools.partial(self._between_calls, command))
        command.steps = fuse.count
        command.cut_at = fuse.blown_at
        for _, part in self._followed:
            part.cut_at = command.cut_at
        self._count(command)
        if line.startswith("deploy") and command.plan:
            self._deployed[command.app] = command.compose
        if not self.failure:  # of a start, which `_settle` raises
            self.ways_back.end(command, is_well=not self.troubled_steps)
        if line.startswith("backup") and world.has_bucket:
            self.oracle.check_backups(has_failed=bool(command.error or any(command.output)))
        if command.cut_at:
            self._after_cut(command, cut.then)
        return command

    def _strike(self, victim=""):
        if victim == "space":
            for point in ("/", *Machine.current.disks):
                Machine.current.fill(point)
        for machine in (*self.world.nodes.values(), self.world.workstation):
            if (victim or Machine.current.name) in (machine.name, "all"):
                machine.is_on = False

    def _follow_group(self, command):
        """
        The move of a group counts as a move of each app that its plan names.

        Each begins again when another has left a node: only the last app there may take a shared path away.
        """
        if len(command.moved_apps) < 2:
            return
        installed = set()
        for (node, machine), app in itertools.product(self.world.nodes.items(), command.moved_apps):
            with machine.entered():
                if os.path.exists(f"{layout.APP_VERSIONS}/{app}/compose.json"):
                    installed.add((node, app))
        if self._followed and self._followed[-1][0] == installed:
            return
        has_two_copies = [app for app in command.moved_apps if all((node, app) in installed for node in NODES)]
        for app in has_two_copies if self._followed else command.moved_apps:
            part = replace(command, line=f"move {app}")
            self._followed.append((installed, part))
            self.oracle.begin(part)

    def _between_calls(self, command):
        with power.through(None):
            self._follow_group(command)
        self.oracle.check_grants()
        if self._awaits_import(command.app):
            self.original.write()
        if (
            command.line.startswith("export")
            and not any(line.startswith("stopping") for line in command.output)
            and self.is_running(command.app)
        ):
            with power.through(None):
                self._write(self.node_of(command.app), command.app)
        self.between_calls()

    def _after_cut(self, command, then):
        world = self.world
        booting = [node for node in NODES if not world.nodes[node].is_on]
        world.boot()
        for node in booting:
            # Plain Compose would write below the absent disk's mount point, which is no fault of an import.
            has_original = any(map(self._awaits_import, APPS)) and node == self.original.host
            if then == "no disk" and not has_original:
                world.nodes[node].connect(STORAGE, False)
            elif then == "backup":
                self._execute(f"backup now {node}")
        if then == "restart" and command.app:
            self._execute(f"restart {command.app}")
        if isinstance(then, int):
            with power.through(power.Fuse(then, self._strike)) as fuse:
                world.run_daemons()
            self.counts["cuts"] += bool(fuse.blown_at)

    def _count(self, command):
        verb = re.match(r"(kept )?\w+", command.line)[0]
        outcome = "refused or failed" if command.error else "done"
        self.counts[verb, "cut" if command.cut_at else outcome] += 1
        self.counts["cuts"] += bool(command.cut_at)

    # -- what else happens in a home -----------------------------------------------------------------------

    @step
    def add_files(self):
        """A person adds a file to each host path and disk that exists. Return them."""
        return [file for node in NODES for file in self._add_files(node)]

    def _add_files(self, node):
        machine = self.world.nodes[node]
        is_used = any(self.node_of(app) == node for app in APPS)
        directories = {path for paths in HOST_PATHS.values() for path in paths if is_used} | machine.disks.keys()
        added = []
        with machine.entered():
            for directory in sorted(filter(os.path.isdir, directories)):
                if machine.disks.get(directory, True) and home.has_room(directory):
                    serial = next(self._serials)
                    added.append(File(f"{directory}/person-{serial}.jpg", serial))
                    Path(added[-1].path).write_bytes(added[-1].content)
        self.oracle.note_files(node, added)
        return added

    @step
    def delete_files(self):
        """A person deletes the files that people have added, by mistake. The apps' files stay."""
        for node, machine in self.world.nodes.items():
            with machine.entered():
                paths = [path for path in self.oracle.in_place[node] if path.endswith(".jpg") and os.path.exists(path)]
                for path in paths:
                    os.unlink(path)
            self.oracle.note_files(node, [], paths)

    @step
    def pass_days(self, days):
        self.world.pass_time(days * DAY)
        for node in NODES:
            with self.world.daemon(node):
                store.expire()

    @step
    def mount_disk(self, node, point):
        """Mount a new disk in a directory that exists, and put a file on it."""
        machine = self.world.nodes[node]
        with machine.entered():
            is_possible = os.path.isdir(os.path.dirname(point)) and not os.path.exists(point) and not machine.full
        if is_possible:
            machine.add_disk(point)
            self._add_files(node)

    @step
    def boot_without(self, node, point):
        self.world.nodes[node].is_on = False
        self.world.nodes[node].connect(point, False)

    @step
    def fill(self, node, point, free=0):
        self.world.nodes[node].fill(point, free)

    @step
    def set_bucket(self, is_reachable):
        """Without the bucket, checkpoints are copies on the node."""
        self.world.has_bucket = is_reachable

    @step
    def repair(self):
        """Connect all disks, and make room. Then follow the hints of `status`, which must cure all apps."""
        self.world.has_bucket = True
        for machine in self.world.nodes.values():
            machine.make_room()
            for point in machine.disks:
                machine.connect(point, True)
        self._settle()
        for app in APPS:
            if not self._awaits_import(app):
                self._follow_hints(app)

    # -- invariant 4: every change ends --------------------------------------------------------------------

    def _follow_hints(self, app):
        for _ in range(MAX_HINTS):
            if not self.problem_of(app):
                return
            hint = self.finding_of(app).hint
            if not (match := _HINT.search(hint)):
                raise Violation(4, f"{self.problem_of(app)}, and `status` names no command: {hint}")
            self.counts["hints followed"] += 1
            self.publish(app)
            error = self._execute(f"deploy {app} --allow=all" if match[1].startswith("deploy") else match[1]).error
            if error and error.hint.endswith(f"first: rpiomega rm {app}"):
                self._execute(f"rm {app}")
            self._settle()
        if problem := self.problem_of(app):
            raise Violation(4, f"{problem}, also after the commands that `status` names")

    def problem_of(self, app):
        """Return how an app is neither running on one node nor removed, or ""."""
        wanted = self.node_of(app) if app in self.world.swarm.supervisors else None
        if wanted == "":
            return f"{app} has no node"
        for node, machine in self.world.nodes.items():
            if self.world.engines[node].is_running(app) != (node == wanted):
                return f"{app} {'is down' if node == wanted else 'runs unsupervised'} on {node}"
            with machine.entered():
                if os.path.exists(f"{layout.APP_RELEASES}/{app}"):
                    return f"{app} has an unfinished change on {node}"
        return ""

    def finding_of(self, app):
        """Return what `status` says of an app that has a problem."""
        for finding in owner.status(self.world):
            if re.search(rf"(?<![/\w]){app}", finding.message):
                return finding
        raise Violation(4, f"{self.problem_of(app)}, and `status` does not say so")

    def _settle(self):
        world = self.world
        world.boot()
        for _ in range(3):
            world.run_daemons()
        if self.failure:
            raise self.failure
        world.pass_time(600)
        self._is_uploading = False
        apps = [app for app in APPS if not self._awaits_import(app)]
        if len(apps) < len(APPS):
            self.original.write()
        elif self.original:
            self.original.check()
        unfinished = list(filter(self.problem_of, apps))
        self.oracle.check_grants()
        self.oracle.check_files(unfinished)
        for app in apps:
            if app in unfinished:
                self.finding_of(app)
            elif self.is_running(app) and self._write(self.node_of(app), app):
                self.oracle.end(app)
                self.ways_back.check_history(app)
        for node in NODES:
            self.oracle.note_owners(node)
        has_disks = all(not machine.full and all(machine.disks.values()) for machine in world.nodes.values())
        is_well = has_disks and world.has_bucket and not unfinished
        self.troubled_steps = 0 if is_well else self.troubled_steps + 1

    # -- the apps ------------------------------------------------------------------------------------------

    def _awaits_import(self, app):
        return self.original is not None and self.original.app == app and not self.original.is_imported

    def node_of(self, app):
        return self.world.swarm.holder(app)

    def has_copies(self, app):
        """Return whether both nodes have files in an app's folder."""
        return all(self.files_in(home.folder_of(app), node) for node in NODES)

    def is_running(self, app):
        return any(engine.is_running(app) for engine in self.world.engines.values())

    def files_in(self, directory, node=MASTER):
        """Return the files that are in their places below a directory."""
        return {file for file in self.oracle.in_place[node].values() if home.within(file.path, directory)}

    def last_write(self, app):
        """Return the serial number of an app's present data."""
        return self.oracle.apps[app].serial

    def started_on(self, app):
        """Return the serial number of the data that an app has found at its last start."""
        return self.oracle.apps[app].started_on

    def _start(self, node, container):
        app = container["Id"]
        image = Image.parse(container["ImageID"])
        with power.through(None):
            try:
                if self._awaits_import(app):
                    self.original.note_start(node, container)
                    return True
                self.oracle.check_start(node, app, image)
                self.ways_back.note_start(node, app)
            except Violation as violation:  # not through the product, where a later error could replace it
                self.failure = self.failure or violation
            if not self._write(node, app) and not home.files_of(app, home.volume_of(app)):
                self.oracle.note_empty_run(app)
            if self._is_uploading:
                self._add_files(node)
        return not image.is_bad

    def _write(self, node, app):
        """Let an app write to all its mounts at once. Return False if one of them is full."""
        container = self.world.engines[node].containers[app]
        directories = paths_in(" ".join(mount["Directory"] for mount in container["Mounts"] if mount["RW"]))
        with self.world.nodes[node].entered():
            if missing := [path for path in directories if not os.path.isdir(path)]:
                raise Violation(2, f"{app} runs, but {missing[0]} has gone")
            if not all(map(home.has_room, directories)):
                return False
            serial = next(self._serials)
            for directory in directories:
                self.oracle.note_files(node, *home.commit(app, directory, serial))
            self.oracle.note_commit(app, Image.parse(container["ImageID"]), serial, directories)
        return True

    def _describe(self):
        lines = ["The steps:", *map(str, self.steps)]
        for command in self._commands[-3:]:
            lines += ["", f"$ rpiomega {command.line}", *command.output]
            if command.cut_at:
                lines.append(f"POWER CUT at {command.cut_at}")
        return "\n".join(
            [*lines, "", "The daemons:", *list(dict.fromkeys(self.world.log.getvalue().splitlines()))[-8:]]
        )


def household(is_real=False):
    """Return a context manager for a new `Household`."""
    return contextlib.closing(Household(is_real))
