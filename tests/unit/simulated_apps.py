"""
A cluster in memory, for the plans of `omega.plans`: the manager m, and the workers a and b, with the app shop.

A running app writes to all its directories before each call, and any call can fail in each way of `FAULTS`.
"""

from __future__ import annotations

import contextlib
import copy
import functools
from dataclasses import dataclass, field

from omega.apps.data.kept import KeptData
from omega.apps.data.model import ASIDE, COPY, INCOMING, RESTORE, UPDATE, Checkpoint, DataPlan
from omega.apps.images.images import ImageFacts, Resolution
from omega.apps.migrate.directory import DirectoryState
from omega.apps.migrate.tree import Changes, Checksum
from omega.apps.model import naming
from omega.apps.model.state import RUNNING, STOPPED, AppState, ServiceState
from omega.apps.model.trees import Tree
from omega.apps.model.version import AppVersion, Forward
from omega.apps.records import history
from omega.apps.records.placement_history import AppBackup, newest_backup
from omega.apps.records.record_store import AppRecord, AppRoutes
from omega.apps.run import journal
from omega.apps.run.placement import NodeDetails, Placement, SwarmListing
from omega.apps.run.preflight import NodeReport
from omega.apps.run.release import Activation
from omega.apps.run.replicas import Replicas
from omega.apps.run.urls import Answer
from omega.backup.restore.calls import BackupContents, FoundBackups
from omega.plans.cluster import Cluster, SiteFacts
from omega.plans.transport import User
from omega.system import service_data
from omega.system.errors import Failure

APP = "shop"
FOLDER = naming.folder_of(APP)
PHOTOS = "/mnt/photos"
TREES = [Tree(FOLDER), Tree(PHOTOS)]
STAGING = "/staging"
TAG = "shop:latest"
OLD = f"{TAG}@sha256:{'1' * 64}"
NEW = f"{TAG}@sha256:{'2' * 64}"
ADDRESSES = {"a": "192.0.2.1", "b": "192.0.2.2", "m": "192.0.2.3"}
TIMEOUT = 30

ERROR = "error"  # the call has no effect
LOST_ANSWER = "lost answer"  # the call has its effect, but fails
PARTITION = "partition"  # from this call on the node is unreachable, and keeps running what it runs
INTERRUPT = "interrupt"  # the command ends before this call
CTRL_C = "ctrl-c"  # the same, but the command may still undo something
FAULTS = (ERROR, LOST_ANSWER, PARTITION, INTERRUPT)


class Interrupted(BaseException):
    """Like KeyboardInterrupt, which would end pytest."""


class CtrlC(Interrupted):
    """The first Ctrl-C."""


def bind(path, **options):
    return {"type": "bind", "source": path, "target": path, **options}


def version_of(image=OLD, mounts=None, **fields):
    if mounts is None:
        mounts = [bind(f"{FOLDER}/db"), bind(PHOTOS)]
    service = {"image": image, "labels": {}, "volumes": mounts, "environment": {"PASSWORD": "hunter2"}}
    service["network_mode"] = "none"
    compose = {"name": APP, "services": {"web": service}, "volumes": {}, "networks": {}}
    return AppVersion(compose, forwards=[Forward("web", 80)], **fields).with_images({}, {})


def record_of(version, route="shop", node="a", **fields):
    entry = {"name": route, "port": naming.FIRST_FORWARD_PORT}
    images = {TAG: version.images[0]}
    return AppRecord(1.0, TIMEOUT, images=images, version=version, node=node, routes=AppRoutes({}, [entry]), **fields)


@dataclass(frozen=True)
class Call:
    """A call of a plan. `repetition`: how many calls of this function the node has had before."""

    node: str
    function: str
    repetition: int = 0


@dataclass(frozen=True)
class Write:
    number: int
    node: str
    image: str


@dataclass
class Node:
    """`data`, `staged`, `retired`: {directory: its writes}. `incoming`: the checkpoint of `staged`."""

    name: str
    installed: AppVersion | None = None
    running: AppVersion | None = None
    stopped: list = field(default_factory=list)
    data: dict = field(default_factory=dict)
    staged: dict = field(default_factory=dict)
    incoming: Checkpoint | None = None
    retired: dict = field(default_factory=dict)
    checkpoints: list = field(default_factory=list)  # (Checkpoint, data); the index is the ID
    uploads: dict = field(default_factory=dict)
    images: set = field(default_factory=set)
    moving_to: str = ""
    has_rsync: bool = False
    is_reachable: bool = True

    def set_aside(self, trees):
        for tree in trees:
            if tree.path in self.data:
                self.retired.setdefault(tree.path, []).extend(self.data.pop(tree.path))

    def replace_data(self, options):
        """Give the trees of a release the data of its source."""
        if self.incoming and self.incoming.id == options.source:
            source = self.staged
            self.staged = {}
            self.incoming = None
        else:
            source = self.checkpoints[int(options.source)][1]
        self.data.update({tree.path: list(source[tree.path]) for tree in options.trees})


def failing_runs(create, command, fault):
    """Yield a cluster from `create()` for each call of `command(cluster)`, after a run in which it has failed."""
    reference = create()
    command(reference)
    assert reference.calls
    for call in reference.calls:
        print(f"{fault} at {call}")  # pytest shows it after a failure
        cluster = create()
        cluster.faults[call] = fault
        try:
            command(cluster)
        except (Failure, Interrupted) as error:
            cluster.error = error
        assert call in cluster.calls
        yield cluster


class SimulatedCluster(Cluster):
    """With a record, the app runs on its node. The method MODULE_FUNCTION stands for that function of a node."""

    manager = "m"

    def __init__(self, record=None):
        site = SiteFacts(ADDRESSES, managers=["m"], backed_up=list(ADDRESSES), ingress="192.0.2.9", master="m")
        super().__init__(site, transport=self, user=self)
        self.nodes = {name: Node(name) for name in ADDRESSES}
        self.record = None
        self.supervisor = None
        self.down = set()  # the nodes that Swarm lists as down
        self.history = {}
        self.entries = []
        self.answer = None  # to each question; None: its default
        self.questions = []
        self.labels = {}  # {label: node}
        self.replicas = Replicas()
        self.registry = {TAG: Resolution(NEW.partition("@")[2])}
        self.declared_volumes = {}  # by image
        self.crashing_images = set()
        self.silent_images = set()  # they become ready, but their URLs fail
        self.rejecting_images = set()  # they answer with status 400
        self.backup_errors = {}
        self.backup_requests = []  # (node, request)
        self.assignments = []  # of the master's placement history
        self.backups = []  # copies of nodes; the first is from the time 100, the next from 200
        self.last_writer = ""
        self.writes = []
        self.calls = []
        self.passes = []
        self.faults = {}
        self.error = None
        self.output = []
        self.warnings = []
        self.logs = []
        if record:
            self._store(record)
            self.supervisor = record.routes
            self.labels[naming.label_of(APP)] = record.node
            self.nodes[record.node].installed = record.version
            self._start(self.nodes[record.node])

    @property
    def running(self):
        """{node: the image that it runs}."""
        return {name: node.running.images[0] for name, node in self.nodes.items() if node.running}

    def repair(self):
        self.faults.clear()
        for node in self.nodes.values():
            node.is_reachable = True

    def resume_after(self, error):
        return isinstance(error, CtrlC)

    def cut_power(self, name):
        self.nodes[name].running = None
        self.nodes[name].is_reachable = False
        self.down.add(name)

    def _perform(self, name, function, effect):
        earlier = [call for call in self.calls if (call.node, call.function) == (name, function)]
        call = Call(name, function, len(earlier))
        self.calls.append(call)
        self._write()
        fault = self.faults.get(call)
        if fault == INTERRUPT:
            raise Interrupted
        if fault == CTRL_C:
            raise CtrlC
        if fault == PARTITION:
            self.nodes[name].is_reachable = False
        if fault == ERROR or not self.nodes[name].is_reachable:
            raise Failure(f"{call} has failed")
        result = effect()
        if fault == LOST_ANSWER:
            raise Failure(f"{call} has not answered")
        return result

    def _write(self):
        for name, image in self.running.items():
            node = self.nodes[name]
            self.writes.append(Write(len(self.writes), name, image))
            for path in (FOLDER, PHOTOS):
                node.data.setdefault(path, []).append(self.writes[-1])

    def _start(self, node):
        if node.moving_to:
            return
        assert set(self.running) <= {node.name}, "two copies of the app would run"
        if not node.stopped:
            node.running = node.installed
        self._write()

    def _store(self, record):
        self.record = record
        if isinstance(record, AppRecord):
            self.history[record.version.id] = record

    # -- Cluster -------------------------------------------------------------------------------------------

    def call(self, node, function, /, *args):
        name = f"{function.__module__.rpartition('.')[2]}_{function.__name__}"
        return self._perform(node, name, functools.partial(getattr(self, name), self.nodes[node], *args))

    query = call

    def query_all(self, nodes, function, /, *args):
        return {node: self.call(node, function, *args) for node in nodes}

    def query_available(self, nodes, function, /, *args):
        return self.query_all([node for node in nodes if self.nodes[node].is_reachable], function, *args)

    @property
    def placement(self):
        nodes = {}
        for name in self.nodes:
            labels = {label: service_data.HERE for label, holder in self.labels.items() if holder == name}
            nodes[f"id-{name}"] = NodeDetails(ADDRESSES[name], down=name in self.down, data=labels)
        return Placement(ADDRESSES, SwarmListing(nodes, {APP: []} if self.supervisor else {}))

    def copy(self, source, target, copy_pass):
        def effect():
            assert self.nodes[source].has_rsync
            receiver = self.nodes[target]
            assert receiver.has_rsync
            assert copy_pass.staging == receiver.incoming.place_of(copy_pass.path)
            receiver.stopped = self.nodes[source].stopped  # the app's folder has that list
            receiver.staged[copy_pass.path] = list(self.nodes[source].data[copy_pass.path])
            self.passes.append(copy_pass)
            return 1

        return self._perform(target, "copy", effect)

    def back_up(self, nodes):
        def effect():
            self.backups += [copy.deepcopy(self.nodes[name]) for name in nodes if name not in self.backup_errors]
            return self.backup_errors

        return self._perform("m", "back_up", effect)

    def describe_backup(self, node, volumes):
        return self._perform(node, "describe_backup", lambda: [f"backup of {volume}" for volume in volumes])

    def upload(self, node, app, sources):
        self._perform(node, "upload", lambda: self.nodes[node].uploads.update(sources))

    def read_replicas(self):
        return self.replicas

    def read_records(self):
        return {APP: self.record} if self.record else {}

    def read_record(self, name):
        return self._perform("m", "read_record", lambda: self.record)

    def read_app_records(self):
        return self._perform("m", "read_record", super().read_app_records)

    def save_earlier_record(self, app, record):
        self._perform("m", "save_earlier_record", lambda: self.history.update({record.version.id: record}))

    def save_record(self, name, record):
        self._perform("m", "save_record", lambda: self._store(record))

    def read_earlier_record(self, app, version_id):
        return self._perform("m", "read_earlier_record", lambda: self.history.get(version_id))

    def read_history(self, app):
        return self.entries

    def add_to_history(self, app, entry, current):
        self.entries = history.with_entry(self.entries, entry, current)

    def lock(self, name, timeout):
        return contextlib.nullcontext()

    def require_locks(self):
        pass

    def ask(self, question, default):
        self.questions.append(question)
        return default if self.answer is None else self.answer

    def confirm(self, plan):
        return True

    show_plan = User.show_plan
    on_interrupt = User.on_interrupt

    def delete_earlier_records(self, app):
        self._perform("m", "delete_earlier_records", self.history.clear)

    def deploy_supervisor(self, app, record, wait):
        def effect():
            self._store(record)
            self.supervisor = record.routes

        self._perform("m", "deploy_supervisor" if wait else "submit_supervisor", effect)

    def deploy_services(self, name, record, wait):
        self._perform("m", "deploy_stack", lambda: self._store(record))
        return {"changes": {}, "services": {}}

    def remove_stack(self, name, timeout):
        def effect():
            assert self.record, "there is nothing to remove"
            self.record = None
            self.supervisor = None
            for node in self.nodes.values():
                node.running = None

        self._perform("m", "remove_stack", effect)

    def say(self, *lines):
        self.output += lines

    say_once = say

    def warn(self, *lines):
        self.warnings += lines

    def show_logs(self, lines):
        self.logs += lines

    # -- the functions of the nodes ------------------------------------------------------------------------

    def in_progress_announce(self, master, footprint):
        return []

    def placement_move_label(self, manager, label, node_id):
        assert manager.name in self.site.managers
        former = self.nodes.get(self.labels.pop(label, ""))
        if not node_id:
            return
        self.labels[label] = node_id.removeprefix("id-")
        if self.supervisor:  # it follows the label
            if former and former.is_reachable:
                former.running = None
            self._start(self.nodes[self.labels[label]])

    def preflight_inspect(self, node, version, is_import=False):
        assert "hunter2" not in version.to_text()
        installed = node.installed.id if node.installed else ""
        return NodeReport(installed=installed, has_data=FOLDER in node.data, disks={PHOTOS: f"/{node.name}"})

    def images_resolve(self, node, tags, logins):
        return self.registry

    def images_pull(self, node, version, outlines=None):
        node.images.update(version.images)
        return self.images_inspect(node, version.images, {})

    def unused_free_space(self, node, needed):
        return 0

    def images_check_space(self, node, images, logins, outlines=None):
        pass

    def images_inspect(self, node, images, logins, outlines=None):
        return {image: ImageFacts(self.declared_volumes.get(image, []), []) for image in images}

    def url_probe_request_all(self, node, urls, ingress, timeout, is_own_proxy=False):
        works = bool(set(self.running.values()) - self.silent_images)
        return dict.fromkeys(urls, Answer(works, is_rejected=bool(set(self.running.values()) & self.rejecting_images)))

    def logs_last_lines(self, node, app, services, since=0.0):
        return {service: ["untrusted proxy"] for service in services}

    def release_set_routes(self, node, version):
        node.installed = version

    def control_read_state(self, node, app):
        if not node.installed:
            return None
        services = {"web": ServiceState(STOPPED if node.stopped else RUNNING)}
        if node.moving_to:
            return AppState(
                node.installed.id, services, problem="it moves", phase=journal.LEAVING, moving_to=node.moving_to
            )
        return AppState(node.installed.id, services)

    def control_check_requirements(self, node, app):
        if FOLDER not in node.data:
            raise Failure("waits for its data")

    def control_await_ready(self, node, app, timeout):
        if not node.installed or node.moving_to:
            raise Failure("it cannot start here")
        self._start(node)

    def control_call_replica(self, node, app, operation, arguments):
        if operation == "copy":
            self.nodes["b"].staged = copy.deepcopy(node.data)
            return "b"
        primary = self.nodes[self.replicas.apps[app].primary]
        if operation == "move":
            assert node is primary
            successor = self.nodes[arguments["target"]]
            successor.data = copy.deepcopy(primary.data)
        else:
            assert operation == "take_over"
            successor = node
            successor.data = node.staged
        primary.running = None
        successor.installed = primary.installed
        successor.stopped = primary.stopped
        return successor.name

    def departure_begin(self, node, app, target):
        node.moving_to = target
        node.running = None

    def departure_is_in_progress(self, node, app):
        return bool(node.moving_to)

    def departure_cancel(self, node, app):
        node.moving_to = ""

    def departure_finish(self, node, app, trees):
        if not node.installed:
            return []
        self.release_uninstall(node, app)
        node.set_aside(trees)
        return [f"kept {tree.path}" for tree in trees]

    def libraries_suggest(self, node, version, paths):
        assert "hunter2" not in version.to_text()
        return {path: path == PHOTOS for path in paths}

    def data_plans_for_update(self, node, new):
        return DataPlan(COPY, trees=TREES) if node.installed.data_paths() else DataPlan()

    def data_plans_for_checkpoint(self, node, new, checkpoint):
        return DataPlan(node.checkpoints[int(checkpoint)][0].kind, trees=TREES)

    def data_plans_for_backup(self, node, recorded, new, contents, media):
        unsaved = {tree.path: "the backup lacks it" for tree in TREES if tree not in contents}
        return DataPlan(ASIDE, trees=contents, unsaved=unsaved)

    def data_plans_for_departure(self, node, app, group):
        return DataPlan(trees=TREES if node.installed else [])

    def data_plans_for_arrival(self, node, version, group):
        assert "hunter2" not in version.to_text()
        return DataPlan(trees=TREES)

    def store_read_all(self, node, app):
        saved = [checkpoint for checkpoint, _ in node.checkpoints]
        return [*saved, node.incoming] if node.incoming else saved

    def store_open_incoming(self, node, app, trees, origin, created=0.0):
        folders = {tree.path: STAGING for tree in trees}
        node.incoming = Checkpoint(app, "999", ASIDE, "", created, trees, reason=INCOMING, folders=folders)
        return node.incoming

    def kept_read_all(self, node):
        return [
            KeptData(APP, item.name, item.created, "/kept", item.reason, version=item.version, checkpoint=item.id)
            for item in self.store_read_all(node, APP)
        ]

    def release_settle(self, node, app):
        pass

    def release_receive(self, node, version, options):
        node.running = None
        node.set_aside(options.trees)
        node.replace_data(options)
        node.installed = version
        node.moving_to = ""
        return []

    def release_activate(self, node, version, options):
        if node.moving_to:
            raise Failure("it moves")
        previous = node.installed
        stopped = node.stopped
        checkpoint = ""
        if options.checkpoint:
            checkpoint = str(len(node.checkpoints))
            reason = RESTORE if options.checkpoint == ASIDE else UPDATE
            saved = Checkpoint(
                APP, checkpoint, options.checkpoint, previous.id, 1.0, reason=reason, release=options.release
            )
            node.checkpoints.append((saved, {tree.path: list(node.data[tree.path]) for tree in options.trees}))
        if options.source:
            node.replace_data(options)
        node.installed = version
        node.stopped = []
        self._start(node)
        if version.images[0] not in self.crashing_images:
            return Activation(states={"web": RUNNING}, stopped=stopped, checkpoint=checkpoint)
        if options.is_first:
            return Activation("web has ended")
        outcome = self.release_roll_back(node, previous, stopped, options.timeout, checkpoint)
        return Activation("web has ended", is_active=False, outcome=outcome, logs={"web": ["bad login hunter2"]})

    def release_roll_back(self, node, previous, stopped, timeout, checkpoint):
        if checkpoint:
            node.data.update(copy.deepcopy(node.checkpoints[int(checkpoint)][1]))
        node.running = None
        node.installed = previous
        node.stopped = stopped
        self._start(node)
        return "rolled back"

    def release_uninstall(self, node, app):
        node.moving_to = ""
        node.installed = None
        node.running = None

    def backup_requests_add(self, node, request):
        self.backup_requests.append((node.name, request))

    def placement_history_read(self, node, path):
        return self.assignments

    def storage_measure(self, node, paths):
        return dict.fromkeys(paths, 1)

    def storage_last_writer(self, node, app):
        return self.last_writer

    def storage_delete(self, node, app):
        assert not self.supervisor, "the data of a deployed app would be deleted"
        self.release_uninstall(node, app)
        for item in list(node.data):
            if item == FOLDER or item.startswith(f"{app}_"):
                del node.data[item]

    def rsync_install_packages(self, node):
        node.has_rsync = True

    def directory_read_state(self, node, path):
        return DirectoryState(path, 2**40, has_data=path in node.data)

    def directory_list_changes(self, node, path, since, copied, excluded):
        return Changes(len(self.writes), [str(write.number) for write in node.data[path][since:]])

    def directory_checksum_original(self, node, path, changes, excluded):
        return Checksum(str(len(node.data[path])))

    def directory_checksum_copy(self, node, staging, changes):
        return Checksum(str(len(node.staged[staging.removeprefix(STAGING)])))

    # -- Salt's functions; the ID of a snapshot is its index in `backups` ----------------------------------

    def calls_list_app_backups(self, master, names, source):
        listed = [
            AppBackup(node.name, node.name, "disk", 100.0 * (index + 1), [str(index)], 1, [])
            for index, node in enumerate(self.backups)
        ]
        return {APP: [backup for backup in listed if source in ("", backup.node)]}

    def calls_read_app_backup(self, master, app, snapshots, source, target):
        backup = self.backups[int(snapshots[0])]
        return BackupContents(backup.installed.id, [Tree(path) for path in backup.data])

    def calls_find_app_backups(self, master, app, at, source):
        listed = self.calls_list_app_backups(master, [app], source)[app]
        backup = newest_backup(listed, at)
        return FoundBackups(listed, backup and self.calls_read_app_backup(master, app, backup.snapshots, "", ""))

    def calls_transfer(self, master, app, snapshots, source, target, to, path):
        return snapshots

    def calls_stage(self, node, version, snapshots, trees, places, libraries):
        assert "hunter2" not in version.to_text()
        assert places == node.incoming.places(node.incoming.trees)
        node.staged = {path: list(self.backups[int(snapshots[0])].data[path]) for path in places}
