"""
Two nodes and a workstation, with a clock that never waits. `World` stands in for Swarm's scheduler and for systemd.

`patched` lists every place where the product meets a stand-in. All other code is the real one.
"""

import contextlib
import functools
import io
import json
import os
import shutil
import signal
import subprocess
import tarfile
import tempfile
import time
from concurrent.futures import Future
from dataclasses import replace
from pathlib import Path

import pytest
import restic_program
import restic_repository

from omega.apps.data import shadow_upload
from omega.apps.run import (
    journal,
    preflight,
    readiness,
    recovery,
    requirements,
    start_failure,
    starter,
    urls,
)
from omega.apps.run.runtime import App
from omega.board.docker import engine
from omega.repository import restic
from omega.repository.errors import ResticError
from omega.repository.generations import GenerationRecord, NodeGenerations
from omega.system import files, job, layout, local_api, mount_health, mounts, process
from omega.system.errors import Failure
from tests.search import machines, power, stand_in_copies
from tests.search.home import APPS, MASTER, NODES, SOCKET, STORAGE, folder_of
from tests.search.machines import Machine
from tests.search.stand_in_docker import Engine, Swarm

ADDRESSES = {node: f"192.0.2.{number}" for number, node in enumerate(NODES, 1)}
BUCKET = "/bucket"  # the repositories, on every node
START = 1_700_000_000.0  # in the past, so every file counts as changed since a checkpoint
LONGEST_WAIT = 2000  # sleeps
SMALL_COUNT = 5  # files; an app with more gets a pre-copy and placeholders, like one with thousands


class World:
    """
    :param run_program: is called with (node, container) when an app starts; returns whether it keeps running
    :param is_real: use the real restic and rsync
    """

    def __init__(self, run_program, is_real):
        self.is_real = is_real
        self.now = START
        self.has_bucket = True
        self.log = io.StringIO()  # of the daemons
        self.swarm = Swarm(ADDRESSES)
        self.engines = {node: Engine(self.swarm, functools.partial(run_program, node)) for node in NODES}
        self.tasks = {}  # {(node, app): whether that supervisor has started its app}
        self.listed = {}  # the `apps` of the site file, as far as an import has added them
        self._sleeps = 0
        self._stack = contextlib.ExitStack()
        bucket = self._stack.enter_context(tempfile.TemporaryDirectory())
        self.restic = RealRestic(bucket) if is_real else stand_in_copies.Restic()
        self.nodes = {node: Machine(node, {BUCKET: bucket}) for node in NODES}
        self.workstation = Machine("workstation")
        for machine in (*self.nodes.values(), self.workstation):
            self._stack.callback(machine.close)
        self._stack.enter_context(self.patched())
        for node, machine in self.nodes.items():
            with machine.entered():
                _set_up(node)
            machine.add_disk(STORAGE)

    def close(self):
        self._stack.close()

    @property
    def engine(self):
        """The Docker of the current node."""
        return self.engines[Machine.current.name]

    @contextlib.contextmanager
    def patched(self):
        with pytest.MonkeyPatch.context() as patch:
            for name, function in {"time": self._tick, "monotonic": self._tick, "sleep": self.sleep}.items():
                patch.setattr(time, name, _on_machines(function, getattr(time, name)))
            # Docker, and the network.
            patch.setattr(local_api, "request", self._request)
            patch.setattr("omega.agent.api.docker", lambda _, path: (self.engine.request("GET", path).data, ""))
            patch.setattr(engine, "connect", lambda *_, **__: self.engine.client())
            patch.setattr(readiness, "_accepts", lambda *_: True)
            patch.setattr(urls, "request", lambda *_: urls.Answer(True))
            patch.setattr(preflight, "SUPERVISOR_SCRIPT", "/")
            patch.setattr(preflight, "COMPOSE_PLUGINS", ["/"])
            patch.setattr("rpiomega.apps.project.compose.converted_problems", lambda text: [])
            # Programs.
            patch.setattr(App, "run", lambda app, command, description: self._run(command))
            patch.setattr(process, "run", lambda command, *_, **__: process.Result(*self._run(command)))
            patch.setattr(restic, "run", self._run_restic)
            patch.setattr(restic, "require_recent", lambda program: None)
            if self.is_real:  # the stand-in cannot take a placeholder's content from a parent snapshot
                patch.setattr(shadow_upload, "SMALL_COUNT", SMALL_COUNT)
            patch.setattr("omega.apps.migrate.rsync.PACKAGES", {})
            # A machine is one thread, and its tmpfs are disks.
            patch.setattr(mounts, "MOUNTINFO", "/proc/thread-self/mountinfo")
            patch.setattr(mounts, "_parse", _parse_mount)
            patch.setattr(mount_health, "call_with_timeout", lambda key, function, timeout: function())
            for module in ("plans.copier", "plans.importing", "apps.migrate.originals"):
                patch.setattr(f"omega.{module}.ThreadPoolExecutor", lambda *_: _SameThread())
            patch.setattr("rpiomega.apps.deploy.facts.ThreadPoolExecutor", lambda *_: _SameThread())
            patch.setattr(signal, "setitimer", lambda *_: None)  # no command runs beside a first backup
            patch.setattr(journal, "RESERVE", 1 << 18)
            patch.setattr(os, "sync", lambda: None)
            yield

    def _tick(self):
        self.now += 0.001
        return self.now

    def sleep(self, seconds):
        """Advance the clock, in large steps. The daemons run while the workstation waits."""
        power.step("sleep", counts=False)
        self._sleeps += 1
        assert self._sleeps < LONGEST_WAIT, "this wait never ends"
        self.now += max(seconds, 30)
        if Machine.current is self.workstation:
            self.run_daemons()

    def pass_time(self, seconds):
        self.now += seconds
        self._sleeps = 0

    def _request(self, address, method, path, timeout, body=None, **_):
        return self.engine.request(method, path, body)

    def _run_restic(self, *args, **kwargs):
        if not self.has_bucket:
            raise ResticError("unreachable", "the bucket does not answer")
        return self.restic.run(*args, **kwargs)

    def _run(self, command):
        """Return the exit code and the output of a program."""
        if command[:2] == ["docker", "compose"]:
            return self.engine.compose(json.loads(files.read(command[3])), *command[4:])
        if command[0] in ("docker", "sync", "timedatectl", "du"):
            return 0, ""
        if "rsync" in command and not self.is_real:
            return stand_in_copies.rsync(command)
        result = subprocess.run(command, stdout=subprocess.PIPE, stderr=subprocess.STDOUT, text=True, check=False)
        return result.returncode, result.stdout

    # -- what the nodes do by themselves -------------------------------------------------------------------

    @contextlib.contextmanager
    def daemon(self, node):
        """Run a block as a process of a node, which a failure or a power cut ends."""
        caller = job.Caller(sleep=self.sleep)
        with self.nodes[node].entered(), job.called_by(caller), contextlib.redirect_stdout(self.log):
            try:
                yield
            except (Failure, OSError, power.PowerCut) as error:
                print(f"{node}: {type(error).__name__}: {error}")

    def boot(self):
        """Switch on the machines that are off."""
        self.workstation.is_on = True
        self.workstation.make_room()
        for node, machine in self.nodes.items():
            if not machine.is_on:
                machine.boot()
                self.restart_docker(node)
        self.swarm.down.clear()

    def restart_docker(self, node):
        self.engines[node].lose_power()
        self.tasks = {task: has_started for task, has_started in self.tasks.items() if task[0] != node}

    def run_daemons(self):
        """Give Swarm, each supervisor and the recovery of each release one turn."""
        for node, machine in self.nodes.items():
            if not machine.is_on:
                continue
            with machine.entered():
                for app in APPS:
                    self._schedule(node, app)
                    self._supervise(node, app)
                for app in journal.apps():
                    with self.daemon(node):
                        recovery.attempt(app)

    def _schedule(self, node, app):
        if not self.nodes[MASTER].is_on:
            return
        is_wanted = app in self.swarm.supervisors and self.swarm.holder(app) == node
        if is_wanted and (node, app) not in self.tasks and os.path.isdir(folder_of(app)):
            self.tasks[node, app] = False
            self.engine.add_supervisor(app)
            with self.daemon(node):
                requirements.set_idle(app, False)
        elif not is_wanted and (node, app) in self.tasks:
            with self.daemon(node):
                starter.stop(App(app))
            self.engine.remove_supervisor(app)
            del self.tasks[node, app]

    def _supervise(self, node, app):
        """Make one pass through the loop of `starter.start`."""
        if self.tasks.get((node, app), True):
            return
        with self.daemon(node):
            try:
                starter.start_once(App(app))
                self.tasks[node, app] = True
            except Failure as error:
                start_failure.write(app, error)


class RealRestic:
    """Runs restic with the world's clock."""

    def __init__(self, bucket):
        self._run = restic.run
        self._files = {}
        shutil.copy(restic_program.path(), f"{bucket}/restic")
        for node in NODES:
            restic_repository.make(f"{bucket}/{node}")

    def run(self, repository, arguments, *args, **kwargs):
        command, *rest = arguments
        if command == "backup":
            rest = ["--time", time.strftime("%Y-%m-%d %H:%M:%S", time.gmtime(time.time())), *rest]
        repository = replace(repository, program=f"{BUCKET}/restic")
        return self._run(repository, [command, *rest], *args, **kwargs)

    def files(self, repository, snapshot):
        """Return {path: content} of a snapshot."""
        if snapshot not in self._files:
            command = [f"{BUCKET}/restic", "--no-cache", "--no-lock", "--repo", repository, "dump", snapshot, "/"]
            output = subprocess.check_output(command, env={"RESTIC_PASSWORD": restic_repository.PASSWORD})
            with tarfile.open(fileobj=io.BytesIO(output)) as archive:
                members = filter(tarfile.TarInfo.isfile, archive)
                self._files[snapshot] = {f"/{item.name}": archive.extractfile(item).read() for item in members}
        return self._files[snapshot]


def _set_up(node):
    """Write what Salt's states would."""
    for directory in (layout.APP_DATA, layout.APP_RELEASES, layout.SECRETS):
        os.makedirs(directory)
    files.write(SOCKET, "")
    settings = {"node": node, "cluster": "home", "roles": ["worker"], "paths": [], "docker_url": f"unix://{SOCKET}"}
    files.write(layout.BACKUP_SETTINGS, json.dumps(settings))
    _write_repository(layout.BACKUP_CONFIG, node)
    if node == MASTER:
        for name in NODES:
            _write_repository(f"{layout.BACKUP_CONFIG}/maintenance/nodes/{name}", name)
        Path(layout.SECRETS, "backup").mkdir()
        GenerationRecord({name: NodeGenerations() for name in NODES}).save(f"{layout.SECRETS}/backup")


def _write_repository(folder, node):
    files.write(f"{folder}/repository", f"{BUCKET}/{node}")
    files.write(f"{folder}/password", restic_repository.PASSWORD)


def _on_machines(replacement, original):
    return lambda *args: replacement(*args) if Machine.current else original(*args)


@functools.lru_cache(maxsize=256)
def _parse_mount(line, parse=mounts._parse):
    return parse(line.replace(f" - tmpfs {machines.DEVICE} ", f" - ext4 {machines.DEVICE} "))


class _SameThread(contextlib.AbstractContextManager):
    map = staticmethod(map)

    def submit(self, function, *args):
        future = Future()
        future.set_result(function(*args))
        return future

    def __exit__(self, *_):
        return None
