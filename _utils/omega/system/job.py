"""The one way in which code on a node reports its progress, whoever has called it.

The agent and the master's channel name the `Caller`. Without one, events go to the folder of the Salt job that the
workstation has started (`omega.agent.salt_call`), or else to the log.
"""

from __future__ import annotations

import contextlib
import contextvars
import fcntl
import json
import logging
import os
import time
from collections.abc import Callable, Iterator, Mapping
from dataclasses import dataclass, replace
from typing import Any

FOLDER_VARIABLE = "RPIOMEGA_JOB"
Event = dict[str, Any]

logger = logging.getLogger(__name__)


def text_of(event: Event) -> str:
    """Return an event as one line, for a caller that shows only text."""
    return " ".join(str(event[key]) for key in ("text", "what", "group") if event.get(key))


def _store(event: Event) -> None:
    folder = os.environ.get(FOLDER_VARIABLE)
    if not folder:
        logger.info("%s", text_of(event))
        return
    # A full /run must not fail the function.
    with contextlib.suppress(OSError), open(os.path.join(folder, "events"), "a", encoding="utf-8") as file:
        file.write(json.dumps(event) + "\n")


def _has_left_job() -> bool:
    folder = os.environ.get(FOLDER_VARIABLE)
    if not folder:
        return False
    try:
        with open(os.path.join(folder, "caller"), encoding="ascii") as file:
            fcntl.flock(file, fcntl.LOCK_SH | fcntl.LOCK_NB)
    except (FileNotFoundError, BlockingIOError):
        return False
    return True


@dataclass(frozen=True)
class Caller:
    """
    The program that waits for a function.

    :param report: receives the events of `progress`, `waiting` and `note`
    :param sleep: waits for some seconds; raises Cancelled if the caller has disconnected
    :param show_log: shows it a line of an app's log. Salt gets none, because its job cache would keep the secrets
    :param is_gone: answers `disconnected`
    :param log: receives the lines of `log`; only the workstation keeps them
    :param environment: the variables of the programs that run for it, instead of those of this process
    """

    report: Callable[[Event], object] = _store
    sleep: Callable[[float], object] = time.sleep
    show_log: Callable[[str], object] | None = None
    is_gone: Callable[[], bool] = _has_left_job
    log: Callable[[str], object] | None = None
    environment: Mapping[str, str] | None = None


_caller: contextvars.ContextVar[Caller] = contextvars.ContextVar("caller")


def _current() -> Caller:
    return _caller.get(Caller())


@contextlib.contextmanager
def called_by(caller: Caller) -> Iterator[None]:
    """Report to a caller within this block. A new thread does so only if it runs in `contextvars.copy_context`."""
    token = _caller.set(caller)
    try:
        yield
    finally:
        _caller.reset(token)


def progress(what: str, **values: Any) -> None:
    """Report what the function is doing. Events are stored in memory (/run), so report changes only.

    :param values: JSON values for the caller's handler; a node's row shows ``group`` (text) and ``percent`` (0 to 100)
    """
    _current().report({**values, "event": "progress", "what": what})


def waiting(text: str) -> None:
    """Report what the function has been waiting for; `omega.system.polling.until` does so by itself."""
    _current().report({"event": "waiting", "text": text})


def note(text: str) -> None:
    """Report a remark that the user sees when the command ends."""
    _current().report({"event": "note", "text": text})


def log(line: str) -> None:
    """Write a line to this node's log on the workstation."""
    if write := _current().log:
        write(line)


def unlogged() -> contextlib.AbstractContextManager[None]:
    """Discard the lines of `log` within this block, because they may have secrets."""
    return called_by(replace(_current(), log=None))


def show_log(line: str) -> None:
    """Show a line of an app's log to the caller, if it may see one."""
    if show := _current().show_log:
        show(line)


def sleep(seconds: float) -> None:
    """Wait. In a listed function or a step, raise Cancelled if the caller has disconnected."""
    _current().sleep(seconds)


def environment() -> dict[str, str]:
    """Return the variables for a program whose output is parsed."""
    return {**(_current().environment or os.environ), "LC_ALL": "C.UTF-8"}


def disconnected() -> bool:
    """Return whether the caller has disconnected or pressed Ctrl-C; always False in a detached job."""
    return _current().is_gone()
