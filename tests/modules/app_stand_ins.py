"""Stand-ins for what `app_site` lacks: Salt and the backups. test_swarm_stack*.py and test_backup_*.py test those."""

import contextlib
import time
from dataclasses import asdict, dataclass

from omega.agent import rpc
from omega.apps.model import naming
from omega.apps.model.trees import Tree
from omega.apps.records import record_store, supervisor_service
from omega.apps.records.placement_history import AppBackup, newest_backup
from omega.apps.run import runtime
from omega.cluster.swarm.api import Engine
from omega.plans import copier
from omega.system import layout
from omega.system.dockerd import STACK_NAME
from rpiomega.backup import runs
from rpiomega.errors import CallError, NodeError
from rpiomega.remote.node import Node

COMMIT = {"event": "progress", "what": "updating the record", "commit": True}


def add_video_before_the_stop(patch, host, folder):
    """Make a large file appear after the last live pass of a move, an import or an export. It has only a hole."""
    read_digests = copier.Copier.read_digests

    def with_video(self, cluster):
        host.run(f"test -e {folder}/video || truncate -s {2 * copier.MAX_GROWTH} {folder}/video")
        read_digests(self, cluster)

    patch.setattr(copier.Copier, "read_digests", with_video)


class Salt:
    """A stand-in for `Node.run_job`. It creates a supervisor without routes or a lock, unless it `refuses`."""

    def __init__(self, site):
        self.site = site
        self.refuses = False

    def install(self, patch):
        salt_functions = {"swarm.deploy_stack": self._deploy_stack, "swarm.remove_stack": self._remove_stack}

        def run_job(node, request, read_only=False):
            call = request.call
            if call.function in salt_functions:
                return salt_functions[call.function](node, **call.arguments)
            function = getattr(self.site.backups, call.function.rpartition(".")[2])
            return rpc.to_json(function(node, **rpc.decode_arguments(call)))

        patch.setattr(Node, "run_job", run_job)

    def _deploy_stack(self, node, name, record, test=False, wait=True):
        if self.refuses:
            return {"error": "the stand-in refuses", "outcome": "nothing was changed", "logs": {}}
        if not test:
            self._send(supervisor_service.spec(record_store.parse(record)))
            if wait:
                self.site.wait_supervised(name)
            node.on_event(COMMIT)
        return {"changes": {}, "warnings": [], "services": {}}

    def _send(self, spec):
        with contextlib.closing(Engine(self.site.master.daemon.base_url)) as engine:
            if any(service["Spec"]["Name"] == spec["Name"] for service in engine.services()):
                engine.update_service(spec["Name"], lambda _: spec)
            else:
                engine.create_service(spec)

    def _remove_stack(self, node, name, timeout=300, test=False):
        label = f"{STACK_NAME}={name}"
        services = [service["Spec"]["Name"] for service in self.site.master.docker.services({"label": label})]
        if not services:
            raise CallError("not_found", f"there is no stack {name}", "")
        if not test:
            node.on_event(COMMIT)
            for service in services:
                self.site.master.docker.remove_service(service)
            hosts = self.site.hosts.values()
            self.site.wait("the supervisor to end", lambda: not any(host.containers(label) for host in hosts))
        return {"removed": [f"service {service}" for service in services], "kept": {}}


@dataclass(frozen=True)
class Snapshot:
    """A copy of a node's folder of apps."""

    node: str
    time: float
    folder: str


class Backups:
    """A stand-in for the backup unit and `omega.backup.restore.calls`, with `cp`.

    :ivar failure: what goes wrong: "backup", "restore", "part of the restore", or ""
    """

    def __init__(self, site):
        self.site = site
        self.snapshots = []
        self.failure = ""

    def install(self, patch):
        patch.setattr(runs, "run", lambda session, row, job, results: self.back_up(row.name))

    def read_backup_plan(self, node, volumes):
        return {"groups": [], "skipped": [], "failed": []}

    def back_up(self, node):
        if self.failure == "backup":
            raise NodeError("the stand-in's bucket is full", "", "backup")
        snapshot = Snapshot(node, time.time(), f"/var/lib/snapshot-{len(self.snapshots)}")
        self.site[node].run(f"cp -a {layout.APP_DATA}/ {snapshot.folder}")
        self.snapshots.append(snapshot)

    def list_app_backups(self, node, names, source):
        (app,) = names
        backups = [
            AppBackup(item.node, item.node, "disk", item.time, [item.folder], 1, [])
            for item in self.snapshots
            if self.site[item.node].path(f"{item.folder}/{app}").exists()
        ]
        return {app: [asdict(backup) for backup in backups]}

    def read_app_backup(self, node, app, snapshots, source, target):
        saved = self.site[source].path(f"{snapshots[0]}/{app}")
        return {"version": runtime.read_data_state(str(saved)).version, "trees": [asdict(Tree(naming.folder_of(app)))]}

    def find_app_backups(self, node, app, at, source):
        listed = self.list_app_backups(node, [app], source)[app]
        backup = newest_backup([AppBackup(**item) for item in listed], at)
        contents = backup and self.read_app_backup(node, app, backup.snapshots, backup.repository, backup.target)
        return {"backups": listed, "contents": contents}

    def stage(self, node, version, snapshots, trees, places, libraries):
        host = self.site[node.remote.name]
        app = version.name
        if self.failure == "restore":
            raise CallError("failed", "the stand-in's bucket does not respond", "")
        for tree in trees:
            place = places[tree.path]
            inside = tree.path.removeprefix(trees[0].path)
            host.run(f"rm -rf {place}; mkdir -p $(dirname {place}); cp -a {snapshots[0]}/{app}{inside} {place}")
            for name in tree.excluded:
                host.run(f"rm -rf {place}/{name}")
        if self.failure == "part of the restore":
            raise CallError("damaged", "the stand-in's backup is damaged", "")
