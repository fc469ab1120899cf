"""STAND-IN for SSH, for Salt's loader, and for a manager's transaction. The Salt module `backup` is real."""

import contextlib
import functools
import importlib.util
import os
from unittest import mock

from omega.agent import rpc
from omega.apps.migrate import rsync
from omega.apps.records import in_progress, record_store
from omega.plans.transport import Transport
from omega.system import execution, job, layout
from omega.system.errors import Cancelled, Failure, NodeError, Refused
from rpiomega.errors import CallError
from tests.search import power, stand_in_copies
from tests.search.home import MASTER
from tests.search.machines import CHECKOUT


@functools.cache
def salt_functions():
    """Return the functions of the module `backup`, by their names in Salt."""
    spec = importlib.util.spec_from_file_location("search_backup", CHECKOUT / "_modules/backup.py")
    module = importlib.util.module_from_spec(spec)
    vars(module).update(__opts__={"id": "node"}, __context__={})
    spec.loader.exec_module(module)
    return {f"backup.{key}": value for key, value in vars(module).items()}


class WorldTransport(Transport):
    """
    The workstation's connections. The nodes' daemons get a turn after each change.

    :param say: shows a node's notes
    :param between_calls: is called after each change
    """

    def __init__(self, world, say, between_calls):
        self._world = world
        self._say = say
        self._between_calls = between_calls

    def send(self, node, request, read_only):
        return self.run(node, request.function, lambda: rpc.execute(request, self._caller()), read_only)

    def call_salt(self, node, call):
        if call.function == "swarm.deploy_stack":
            function = functools.partial(self._deploy_stack, call.on_commit, **call.arguments)
        elif call.function == "swarm.remove_stack":
            function = functools.partial(self._remove_stack, call.on_commit, **call.arguments)
        else:
            function = functools.partial(execution.call, salt_functions(), call.function, rpc.to_json(call.arguments))
        return rpc.to_json(self.run(node, call.function, function, call.read_only))

    def copy(self, source, target, copy_pass):
        """Run `rsync.run` on both nodes, with the stand-in in place of the two ends of the program."""
        stream = {}

        def send(directory, *_):
            stream.update(stand_in_copies.read_tree(directory))

        def receive(directory, *_):
            stand_in_copies.mirror(directory, stream)

        with mock.patch.multiple(rsync, send=send, receive=receive):
            self.run(source, "send", lambda: rsync.run(rsync.SEND, copy_pass, 0, 1), read_only=True)
            self.run(target, "receive", lambda: rsync.run(rsync.RECEIVE, copy_pass, 0, 1), read_only=False)
        return len(stream)

    @contextlib.contextmanager
    def lock(self, name, timeout):
        with contextlib.ExitStack() as stack:
            self.run(MASTER, "lock", lambda: stack.enter_context(in_progress.hold(name, timeout)), read_only=True)
            yield

    def run(self, node, description, function, read_only):
        """Return the result of a function on a node."""
        power.step(f"call {description} on {node}", counts=not read_only)
        try:
            with self._world.nodes[node].entered(), job.called_by(self._caller()):
                power.step(f"begin {description}", counts=False)
                result = function()
                power.step(f"answer {description}", counts=not read_only)
                return result
        except (power.PowerCut, Cancelled):
            raise Refused("unreachable", "the connection was lost", "", node) from None
        except OSError as error:
            raise NodeError(str(error), subject=node) from None
        finally:
            if not read_only:
                self._world.run_daemons()
                self._between_calls()
            power.step(f"return from {description}", counts=False)

    def _caller(self):
        def report(event):
            if event["event"] == "note" and self._world.workstation.is_on:
                self._say(event["text"])

        def sleep(seconds):
            if not self._world.workstation.is_on:
                raise Cancelled
            self._world.sleep(seconds)

        return job.Caller(report, sleep)

    def _deploy_stack(self, commit, name, record, test, wait):
        """As `omega.stacks.deployed.Transaction`: deploy, wait, commit; or else return to the master's record."""
        world = self._world
        existed = name in world.swarm.supervisors
        power.step(f"deploy the supervisor of {name}")
        world.swarm.supervisors[name] = record_store.parse(record)
        world.run_daemons()
        try:
            if wait and not world.tasks.get((world.swarm.holder(name), name)):
                raise Failure("the supervisor does not run")
            self._commit(commit)
        except Failure as error:
            power.step(f"roll the supervisor of {name} back")
            recorded = record_store.parse_all(record_store.read_all(layout.SECRETS)).get(name)
            if not existed:
                del world.swarm.supervisors[name]
            elif recorded:
                world.swarm.supervisors[name] = recorded
            return {"error": str(error), "outcome": "rolled back", "logs": {}}
        return {"changes": {}, "warnings": [], "services": {}}

    def _remove_stack(self, commit, name, timeout=0, test=False):
        supervisors = self._world.swarm.supervisors
        if name not in supervisors and not os.path.exists(record_store.path(layout.SECRETS, name)):
            raise CallError("not_found", f"there is no stack {name}")
        if not test:
            self._commit(commit)
            power.step(f"remove the supervisor of {name}")
            supervisors.pop(name, None)
        return {"removed": [], "kept": {}}

    def _commit(self, commit):
        try:
            with self._world.workstation.entered():
                commit()
        except power.PowerCut:
            raise Failure("the master's record was not updated") from None
