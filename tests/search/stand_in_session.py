"""STAND-INS for what `rebuild` and `export` do beside their plans: SSH, Salt's states, and the two ends of rsync."""

import contextlib
import inspect
import os
from dataclasses import replace
from types import SimpleNamespace
from unittest import mock

from omega.agent.board import Board
from omega.apps.migrate import directory, rsync
from omega.apps.migrate.export_folder import ExportFolder
from omega.apps.records import record_store
from omega.system import files, layout
from omega.system.errors import NodeError
from rpiomega.repair.rebuild import Rebuild
from tests.search import power, stand_in_copies
from tests.search.home import MASTER, within


class Connection:
    """Replaces `rpiomega.remote.node.Node`."""

    def __init__(self, transport, node):
        self._transport = transport
        self._node = node

    def query(self, function, *args):
        return self._run(function, args, read_only=True)

    def invoke(self, function, *args):
        return self._run(function, args, read_only=False)

    def _run(self, function, args, read_only):
        if "board" in inspect.signature(function).parameters:
            args = (Board("/"), *args)
        return self._transport.run(self._node, function.__name__, lambda: function(*args), read_only)


def run_on_each(names, function, **_):
    """Replaces `Session.run`."""
    for name in names:
        function(SimpleNamespace(name=name, notes=[]))
    return SimpleNamespace(check=lambda: None, notes=list)


class WorldRebuild(Rebuild):
    """The real decisions and plans, in a world without Consul."""

    def __init__(self, world, *args):
        super().__init__(*args)
        self._world = world

    def _set_aside(self, row):
        world = self._world

        def restart_docker():
            power.step("set the swarm aside")
            world.swarm.labels.clear()
            world.swarm.supervisors.clear()
            world.restart_docker(row.name)

        self.session.node(row.name).invoke(restart_docker)

    def _apply(self):
        """As salt/apps and the state `swarm.stack`."""
        apps = record_store.parse_all(self.session.node(MASTER).query(record_store.read_all, layout.SECRETS))
        for record in apps.values():
            self.session.node(record.node).invoke(_install_unless_present, record.version)
        self.session.node(MASTER).invoke(lambda: self._world.swarm.supervisors.update(apps))

    def _skip(self, *_):
        pass

    _export_keys = _create_consul = _create_swarm = _wait_for_services = _skip


def _install_unless_present(version):
    path = f"{layout.APP_VERSIONS}/{version.name}/compose.json"
    if not os.path.exists(path):
        files.write(path, version.to_text(), 0o600)


class ExportWriter:
    """Replaces `rpiomega.migrate.export_transfer.Writer`, with the real folder on the workstation."""

    def __init__(self, transport, folder):
        self._transport = transport
        self._folder = folder
        self.finish = folder.finish

    @classmethod
    @contextlib.contextmanager
    def opened(cls, transport, path):
        files.write("/etc/passwd", "root:x:0:0::/:/bin/sh\n")
        folder = ExportFolder(path)
        try:
            with folder.opened():
                yield cls(transport, folder)
        except OSError as error:  # the real one is another process, which answers with the cause
            raise NodeError(str(error)) from None

    def receive(self, sender, copy_pass):
        def is_excluded(name):
            return any(within(name, f"/{path}") for path in copy_pass.excluded)

        def read():
            return stand_in_copies.read_tree(os.path.realpath(copy_pass.path), is_excluded)

        tree = self._transport.run(sender.node, "send", read, read_only=True)
        copy_pass = replace(copy_pass, staging=self._folder.directory_of(copy_pass.staging))
        with mock.patch.object(rsync, "receive", lambda target, *_: stand_in_copies.mirror(target, tree)):
            rsync.run(rsync.RECEIVE, copy_pass, 0, 1)

    def checksum(self, copy, changes):
        return directory.checksum_copy(self._folder.directory_of(copy), changes)
