"""A connected node, and the only ways to run code on it: steps, listed functions and Salt functions."""

from __future__ import annotations

import contextlib
import time
import uuid
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass, replace
from typing import Any, Concatenate, Generic, ParamSpec, TypeVar, overload

from omega.agent import rpc
from omega.agent.board import Board
from omega.agent.call import Call
from omega.agent.rpc_functions import CLEANUP, IN_SALT_PYTHON
from omega.agent.salt_call import CallResult, SaltJob, SaltRequest
from omega.agent.step import Step
from omega.system import mask
from rpiomega.errors import CallError, NodeError, about_node
from rpiomega.remote import agent
from rpiomega.remote.boundary import decode, invalid
from rpiomega.remote.ssh import Remote, SshError

Result = TypeVar("Result")
P = ParamSpec("P")
Event = dict[str, Any]
MAX_RECONNECTS = 5  # in a row, without progress in between
# Seconds until the workstation gives up on a node that keeps its connection open. Steps and functions have their own,
# shorter timeouts, so these only end the wait for a node that is stuck or hostile.
QUERY_TIMEOUT = 300.0  # of a dry run
JOB_TIMEOUT = 12 * 3600.0
CALL_TIMEOUT = 7 * 86400.0  # of a call without a timeout, such as a restore
READ_TIMEOUT = 3600.0  # until a query in Salt's Python is killed; it may have to read a repository over a slow line


@dataclass(frozen=True)
class Outcome(Generic[Result]):
    """How a step ended.

    :param status: ``ok``, ``changed`` or ``would change``
    :param diff: the changes, as lines to print
    :param reboot: why the board needs a reboot, or ""
    """

    status: str
    diff: list[str]
    reboot: str
    result: Result


def key_of(step: Step[Any]) -> Callable[..., Any]:
    """Return the function of a call, or the class of another step."""
    return step.function if isinstance(step, Call) else type(step)


class Outcomes:
    """The outcomes of a batch, by the step's class or the function: ``outcomes[Hostname].status``. The last wins."""

    def __init__(self, outcomes: Iterable[tuple[Step[Any], Outcome[Any]]]):
        self._by_key = {key_of(step): outcome for step, outcome in outcomes}

    @overload
    def __getitem__(self, key: type[Step[Result]]) -> Outcome[Result]: ...

    @overload
    def __getitem__(self, key: Callable[..., Result]) -> Outcome[Result]: ...

    def __getitem__(self, key: Any) -> Outcome[Any]:
        return self._by_key[key]

    def __iter__(self) -> Iterator[Outcome[Any]]:
        return iter(self._by_key.values())


class Node:
    """A node that the workstation is connected to; see `Session.node`.

    Its methods raise SshError if the connection fails, and Stopped after Ctrl-C.

    :param remote: the SSH connection
    :param on_event: receives the events of steps and calls, such as `Row.event`; by default they are discarded
    :param wait: seconds to wait for SSH after the connection was lost
    """

    def __init__(self, remote: Remote, on_event: Callable[[Event], None] | None = None, wait: float = 60.0):
        self.remote = remote
        self.on_event = on_event or (lambda event: None)
        self.wait = wait

    def step(self, step: Step[Result], dry_run: bool = False) -> Result:
        """Run one step and return its result; see `steps`."""
        outcome: Outcome[Result] = self.steps([step], dry_run)[key_of(step)]
        return outcome.result

    def steps(self, steps: Sequence[Step[Any]], dry_run: bool = False) -> Outcomes:
        """Run steps in order, in one SSH job. They need Python on the board, but not Salt.

        :param dry_run: change nothing: apply no step, do not take the board's lock, do not install Python
        :raises NodeError: a step failed, or its result is invalid
        """
        with self._attributed():
            events = self._run(steps, dry_run)
            return Outcomes((step, _outcome(step, event)) for step, event in zip(steps, events))

    def _run(self, steps: Sequence[Step[Any]], dry_run: bool) -> list[Event]:
        events = agent.run(self.remote, steps, self.on_event, _timeout(steps, dry_run), dry_run)
        if len(events) != len(steps):
            raise invalid(f"{len(events)} results for {len(steps)} steps")
        return events

    @overload
    def query(
        self, function: Callable[Concatenate[Board, P], Result], /, *args: P.args, **kwargs: P.kwargs
    ) -> Result: ...

    @overload
    def query(self, function: Callable[P, Result], /, *args: P.args, **kwargs: P.kwargs) -> Result: ...

    def query(self, function: Callable[..., Any], /, *args: Any, **kwargs: Any) -> Any:
        """Return the validated result of a listed function that changes nothing. Ctrl-C does not wait for it.

        A function of IN_SALT_PYTHON is detached, and raises CallError, as `call` describes.
        """
        return self._result_of(Call.of(function, *args, **kwargs), read_only=True)

    @overload
    def invoke(
        self, function: Callable[Concatenate[Board, P], Result], /, *args: P.args, **kwargs: P.kwargs
    ) -> Result: ...

    @overload
    def invoke(self, function: Callable[P, Result], /, *args: P.args, **kwargs: P.kwargs) -> Result: ...

    def invoke(self, function: Callable[..., Any], /, *args: Any, **kwargs: Any) -> Any:
        """Like `query`, for a function that makes changes or takes long. It does not get the board's lock."""
        return self._result_of(replace(Call.of(function, *args, **kwargs), locks=False), read_only=False)

    def _result_of(self, call: Call[Any], read_only: bool) -> Any:
        if call.request.function not in IN_SALT_PYTHON:
            return self.step(call, dry_run=read_only)
        value = self.send(call.request, read_only)
        with self._attributed():
            return decode(call.result_type(), value, call.step_name)

    def send(self, request: rpc.Request, read_only: bool) -> Any:
        """Like `query` or `invoke`, but return the untrusted JSON value, which a `Cluster` validates."""
        if request.function in IN_SALT_PYTHON:
            timeout = READ_TIMEOUT if read_only else 0
            cleanup = "" if read_only else CLEANUP.get(request.function, "")
            job = SaltRequest(request, local=True, detach=True, timeout=timeout, cleanup=cleanup)
            return self.run_job(job, read_only)
        with self._attributed():
            return self._run([Call(request, locks=False)], read_only)[0]["data"]

    def follow(self, call: Call[Result], timeout: float) -> Result:
        """Run a read-only call that waits for up to `timeout` seconds; run it again if the connection is lost."""
        step = replace(call, wait_timeout=timeout)
        return self._reconnecting(
            lambda on_event: Node(self.remote, on_event).step(step, dry_run=True), _timeout([step], dry_run=True)
        )

    def call(
        self,
        function: str,
        arguments: Mapping[str, Any] | None = None,
        /,
        *,
        local: bool = False,
        detach: bool = False,
        timeout: float = 0,
        read_only: bool = False,
        **keywords: Any,
    ) -> Any:
        """Call a Salt function that runs states or reads the pillar. Starting Salt takes seconds on a board.

        The function reports `progress` and `note` events through `omega.system.job`. Its arguments and its return value
        are in no event, log or job cache.

        :param function: ``module.function``
        :param arguments: keyword arguments whose names clash with the options below, such as ``{"timeout": 5}``
        :param local: use ``salt-call --local``, which needs no master and has no pillar
        :param detach: run in a transient systemd unit, which continues after Ctrl-C or a lost connection. The call
            reconnects by itself, and an identical call reattaches while the unit runs. Otherwise
            `omega.system.job.disconnected` tells the function, and after Ctrl-C the call waits until it returns.
        :param timeout: seconds until the function is killed; 0: no limit
        :param read_only: the function changes nothing, so after Ctrl-C the call does not wait for it
        :param keywords: the function's arguments, as JSON values
        :return: the function's return value as JSON, whatever ``retcode`` it has set. It is untrusted input: pass
            that of a worker to `rpiomega.remote.boundary.decode`.
        :raises CallError: the function did not return
        """
        call = rpc.Request(function, {**(arguments or {}), **keywords})
        return self.run_job(SaltRequest(call, local, detach, timeout), read_only)

    def run_job(self, request: SaltRequest, read_only: bool = False) -> Any:
        """Run a job in Salt's Python, and return its untrusted result. Raise CallError."""
        job = _Job(self.remote, request, read_only)
        self.on_event({"event": "start", "step": job.name})
        with self._attributed():
            result = self._reconnecting(job.run, job.timeout) if request.detach else job.run(self.on_event)
            if result.failure:
                raise CallError(result.failure.kind, result.failure.message, result.failure.hint)
        return result.value

    @contextlib.contextmanager
    def _attributed(self) -> Iterator[None]:
        """Name the node in an invalid answer and in any error of a worker, whose text must not pass for another's."""
        try:
            yield
        except NodeError as error:
            if not self.remote.is_worker and error.kind != "invalid_answer":
                raise
            with about_node(self.remote.name):
                raise

    def _reconnecting(self, attempt: Callable[[Callable[[Event], None]], Result], timeout: float) -> Result:
        """Return ``attempt(on_event)``; after a lost connection within `timeout` seconds, reconnect and try again."""
        reconnects = 0
        deadline = time.monotonic() + timeout

        def on_event(event: Event) -> None:
            nonlocal reconnects
            if event["event"] in ("progress", "state"):
                reconnects = 0
            self.on_event(event)

        while True:
            try:
                return attempt(on_event)
            except SshError as error:
                reconnects += 1
                if not error.transient or reconnects > MAX_RECONNECTS or time.monotonic() > deadline:
                    raise
                self.remote.log(f"connection lost ({error.message}): the job continues on the node, reconnecting")
                self.remote.end_master()
                self.remote.connect(self.wait)


class _Job:
    """The workstation's state of one call, which outlives a connection."""

    def __init__(self, remote: Remote, request: SaltRequest, read_only: bool):
        function = request.call.function
        self.name = function.rpartition(".")[2] if function in IN_SALT_PYTHON else function
        self.timeout = request.timeout + QUERY_TIMEOUT if request.timeout else CALL_TIMEOUT
        self._remote = remote
        self._read_only = read_only
        self._step = SaltJob(request, uuid.uuid4().hex)
        self._result: CallResult | None = None

    def run(self, on_event: Callable[[Event], None]) -> CallResult:
        """Start the job or resume following it; return its result."""
        try:
            agent.run(
                self._remote,
                [self._step],
                lambda event: self._handle(event, on_event),
                self.timeout,
                read_only=self._read_only,
            )
        except SshError:
            if self._result is None:
                raise
        if self._result is None:
            raise invalid(f"no result of {self.name}")
        return self._result

    def _handle(self, event: Event, on_event: Callable[[Event], None]) -> None:
        kind = event["event"]
        function = self.name
        if kind == "job":
            self._step = replace(self._step, job_id=event["id"], started=True)
            if event.get("attached"):
                on_event({"event": "note", "step": function, "text": f"{function} was already running: reattached"})
        elif kind == "result":
            self._result = decode(CallResult, event["result"], function)
        elif kind in ("progress", "note", "waiting", "state", "state_failed"):
            self._step = replace(self._step, offset=decode(int, event.pop("offset", None), "offset"))
            if kind == "state_failed":
                event["message"] = mask.masked(event["message"])
            on_event({"step": function, **event})
        elif kind == "log":
            on_event(event)


def _timeout(steps: Sequence[Step[Any]], dry_run: bool) -> float:
    return (QUERY_TIMEOUT if dry_run else JOB_TIMEOUT) + sum(step.wait_timeout for step in steps)


def _outcome(step: Step[Result], event: Event) -> Outcome[Result]:
    result = decode(step.result_type(), event["data"], step.step_name)
    return Outcome(event["status"], event["diff"], event["reboot"], result)
