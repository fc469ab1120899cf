"""
Three replication daemons in one thread, on a clock that only the test advances, with the real `Timing`.

Consul is a dictionary, a subvolume is a directory, a mount is a symbolic link, and a request is a function call.
tests/modules/replication/test_replication_daemons.py has the real ones.
"""

import base64
import contextlib
import functools
import io
import json
import os
import pathlib
import shutil
from urllib.parse import parse_qs, urlsplit

import fake_app
from fake_app import APP

from omega.apps.run import lease, node_health, replicas
from omega.apps.run.replicas import ReplicationError
from omega.apps.run.runtime import STATE_FILE, App
from omega.replication import daemon, fence, host, member, pool, records, replica, space, standby
from omega.replication.protocol import Timing
from omega.system import events, files, layout, local_api, polling
from omega.system.errors import Failure

TIMING = Timing()
FILE_SIZE = 15_000_000  # the bytes that each file counts for, in a pool of 1 GB


class DirectoryPool(pool.AppPool):
    """Replaces the methods that run btrfs. The data of the app is the names of its files."""

    def create(self, name):
        os.makedirs(self.path(name))
        return self.path(name)

    def clone(self, source, name, read_only=True):
        self.delete(name)
        shutil.copytree(source, self.path(name))

    def created(self, snapshot):
        return os.path.getctime(self.path(snapshot))

    def is_current(self, snapshot):
        return snapshot in self.names() and set(os.listdir(self.path(snapshot))) == set(os.listdir(self.live))

    def nested(self):
        return [name for name in os.listdir(self.live) if name.startswith("subvolume")]

    def measure(self, name, parent):
        new = set(os.listdir(self.path(f"{name}.new")))
        old = set(os.listdir(self.path(parent))) if parent else set()
        return space.Change(added=FILE_SIZE * len(new - old), freed=FILE_SIZE * len(old - new))

    def send(self, name, parent):
        yield json.dumps(os.listdir(self.path(f"{name}.new"))).encode()
        yield b""

    def receive(self, name, version, stream):
        self._prepare(name, version)
        names = json.loads(b"".join(stream))
        folder = self.create(f"{name}.new")
        for entry in names:
            pathlib.Path(folder, entry).touch()


def run_program(*command):
    if command[:2] == ("mount", "--bind"):
        os.rmdir(command[3])
        os.symlink(command[2], command[3])
    elif command[:3] == ("btrfs", "subvolume", "delete"):
        for path in command[3:]:
            shutil.rmtree(path)


def write_file(path, text, _mode=0):
    """Replaces `files.write`, which is slower, and runs several times in each tick."""
    with contextlib.suppress(FileNotFoundError):
        os.remove(path)
    os.makedirs(os.path.dirname(path), exist_ok=True)
    with open(path, "w") as file:
        file.write(text)


def copy_tree(source, target, _free, stop):
    stop()
    shutil.copytree(source, target, dirs_exist_ok=True)


def is_mounted(app):
    return os.path.islink(f"{layout.APP_DATA}/{app}")


def unmount(app):
    if not is_mounted(app):
        return False
    os.remove(f"{layout.APP_DATA}/{app}")
    os.mkdir(f"{layout.APP_DATA}/{app}")
    return True


class Manager:
    """
    A manager with its daemon, its fence and the app's supervisor.

    :ivar unreachable: "consul", or the names of managers
    :ivar problem: the result of `host.problem`
    :ivar missing: the result of `host.prepare`
    :ivar verdicts: those of `node_health.read`
    """

    def __init__(self, cluster, name, root):
        self.cluster = cluster
        self.name = name
        self.root = root
        self.folder = root / "data" / APP
        self.pool = root / "pool" / APP
        self.gate = root / "run" / APP / "gate"
        self.unreachable = set()
        self.problem = ""
        self.missing = ""
        self.verdicts = {}
        self.free_bytes = 1e9
        self.boot()

    def boot(self):
        self.daemon = daemon.Daemon(self.name, TIMING)
        self.loops = []
        with self.active():
            self.app = App(APP)
            self.daemon.start()

    def cut_power(self):
        self.daemon = None
        with self.active():
            unmount(APP)
        shutil.rmtree(self.root / "run", ignore_errors=True)

    @contextlib.contextmanager
    def active(self):
        """Run the block on this node."""
        previous = self.cluster.current
        self._select()
        try:
            yield
        finally:
            (previous or self)._select()

    def _select(self):
        self.cluster.current = self
        layout.APP_DATA = f"{self.root}/data"
        layout.APP_RUNTIME = f"{self.root}/run"
        layout.APP_VERSIONS = f"{self.root}/versions"
        layout.REPLICA_RECORDS = f"{self.root}/records"
        layout.POOL = f"{self.root}/pool"

    def tick(self):
        with self.active():
            if os.path.exists(lease.path(APP)) and not lease.is_held(APP):
                fence.fence(APP)
            for loop in self.loops:
                with contextlib.suppress(Failure):
                    loop()
            if self.app.is_leased():
                self.gate.mkdir(exist_ok=True)

    def call(self, operation, to=None, **arguments):
        with self.active():
            return replicas.call((to or self).name, operation, APP, **arguments)

    def state(self):
        with self.active():
            return self.daemon.replica(APP).state()

    def install(self, version):
        path = pathlib.Path(self.app.version_file)
        path.parent.mkdir(parents=True, exist_ok=True)
        path.write_text(version.to_text())

    def create_plain_folder(self, mode, entry):
        self.install(fake_app.version(mode))
        self.folder.mkdir(parents=True)
        (self.folder / STATE_FILE).write_text("{}")
        self.write(entry)

    def write(self, entry):
        (self.folder / entry).touch()

    def data(self):
        return fake_app.entries(self.folder)

    def subvolumes(self, pattern):
        return [fake_app.entries(path) for path in sorted(self.pool.glob(pattern))]

    def snapshots(self):
        return self.subvolumes("0*")

    def kept(self):
        return self.subvolumes("kept-*")


class Cluster:
    """
    The managers a, b and c. After each step and each request, at most one of them may be able to write.

    :ivar after: {operation, "GET" or "PUT": a function}, called once between that request and its response
    """

    def __init__(self, folder, monkeypatch):
        self.now = 10_000.0
        self.current = None
        self.label = None
        self.consul = {}
        self.index = 0
        self.after = {}
        self.site = ["a", "b", "c"]
        self._replace_the_system(folder, monkeypatch.setattr)
        self.managers = {name: Manager(self, name, folder / name) for name in self.site}

    def _replace_the_system(self, folder, patch):
        for name in ("APP_DATA", "APP_RUNTIME", "APP_VERSIONS", "POOL", "REPLICA_RECORDS"):
            patch(layout, name, "")
        patch(events, "PATH", str(folder / "events"))
        patch(os, "fsync", lambda _: None)
        patch(files, "write", write_file)
        patch(lease, "now", lambda: self.now)
        for module in (replica, standby):
            patch(module, "until", functools.partial(polling.until, clock=lease.now, sleep=self.run))
        patch(daemon, "_repeat", lambda _, action, *__: self.current.loops.append(action))
        patch(daemon.Daemon, "_report", lambda _: None)
        patch(local_api, "request", self._consul_request)
        patch(replicas, "call", self._call)
        patch(replicas, "settings", lambda: {"managers": self.site})
        patch(replicas, "is_mounted", is_mounted)
        patch(replica, "AppPool", DirectoryPool)
        patch(pool, "run", run_program)
        patch(pool, "copy_tree", copy_tree)
        patch(pool, "problem", lambda: "")
        patch(pool, "is_busy", lambda: False)
        patch(space, "total_bytes", lambda: 1e9)
        patch(space, "free_bytes", lambda: self.current.free_bytes)
        patch(daemon.Daemon, "_manage_space", lambda _: None)
        patch(member, "_in_background", lambda ask, node, wait=0: ask(node))
        patch(fence, "is_mounted", is_mounted)
        patch(fence, "unmount", unmount)
        patch(fence, "BUNDLES", ())
        patch(App, "stop", fake_app.stop)
        patch(App, "remove", fake_app.remove)
        patch(host, "problem", lambda: self.current.problem)
        patch(node_health, "read", lambda: node_health.NodeHealth(self.current.verdicts))
        patch(host, "prepare", lambda *_: self.current.missing)
        patch(host, "take_label", lambda _: setattr(self, "label", self.current))
        patch(host, "is_pinned_here", lambda _: self.label and self.label is self.current)

    def run(self, seconds):
        """Advance the clock, and run the loops of each manager once in each `Timing.tick`."""
        end = self.now + seconds
        while self.now < end:
            self.now += TIMING.tick
            for manager in self.managers.values():
                if manager.daemon:
                    manager.tick()
                    self.writer()

    def seconds_until(self, condition):
        start = self.now
        while not condition():
            assert self.now - start < 1000, self.record()
            self.run(TIMING.tick)
        return self.now - start

    def writer(self):
        """Return the manager that has the app's data mounted, or None."""
        writers = [manager for manager in self.managers.values() if manager.folder.is_symlink()]
        assert len(writers) <= 1, "two writers"
        return next(iter(writers), None)

    def record(self):
        return records._decode(self.consul[records.PREFIX + APP])

    def _before_response(self, request):
        self.writer()
        if request in self.after:
            self.after.pop(request)()

    def _consul_request(self, _address, method, path, _timeout, body, _token):
        if "consul" in self.current.unreachable:
            return local_api.Response(500, "No cluster leader", None)
        url = urlsplit(path)
        key = url.path.removeprefix("/v1/kv/")
        query = parse_qs(url.query, keep_blank_values=True)
        if method == "GET":
            assert "consistent" in query
        elif int(query["cas"][0]) == self.consul.get(key, {}).get("ModifyIndex", 0):
            self.index += 1
            self.consul[key] = {
                "Key": key,
                "Value": base64.b64encode(json.dumps(body).encode()),
                "ModifyIndex": self.index,
            }
        entries = [entry for name, entry in self.consul.items() if name == key or "recurse" in query]
        self._before_response(method)
        return local_api.Response(200 if entries else 404, "", entries or None)

    def _call(self, node, operation, app, timeout=None, stream=(), **arguments):
        sender = self.current
        receiver = self.managers[node]
        if not receiver.daemon or node in sender.unreachable or sender.name in receiver.unreachable:
            raise ReplicationError("unreachable", f"{node} does not respond")
        blocks = b"".join(len(block).to_bytes(4, "big") + block for block in stream)
        with receiver.active():
            result = receiver.daemon.execute(sender.name, operation, app, arguments, io.BytesIO(blocks))
        self._before_response(operation)
        return result
