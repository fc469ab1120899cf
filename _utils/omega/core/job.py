"""Report to the workstation from a Salt function that `Node.call` has started. Outside such a job, nothing happens.

`rpiomega.node.steps.call` describes the job's folder.
"""

from __future__ import annotations

import contextlib
import contextvars
import fcntl
import json
import os
from collections.abc import Callable, Iterator
from typing import Any

FOLDER_VARIABLE = "RPIOMEGA_JOB"
_on_event: contextvars.ContextVar[Callable[[dict[str, Any]], object]] = contextvars.ContextVar("on_event")
_is_closed: contextvars.ContextVar[Callable[[], bool]] = contextvars.ContextVar("is_closed")


@contextlib.contextmanager
def redirected(on_event: Callable[[dict[str, Any]], object], is_closed: Callable[[], bool]) -> Iterator[None]:
    """Report to a connection of this process, in place of a job's folder."""
    with contextlib.ExitStack() as stack:
        stack.callback(_on_event.reset, _on_event.set(on_event))
        stack.callback(_is_closed.reset, _is_closed.set(is_closed))
        yield


def progress(what: str, **values: Any) -> None:
    """Report what the function is doing. Events are stored in memory (/run), so report changes only.

    :param values: JSON values for the caller's handler; a node's row shows ``group`` (text) and ``percent`` (0 to 100)
    """
    _append({**values, "event": "progress", "what": what})


def waiting(text: str) -> None:
    """Report what the function has been waiting for; `omega.core.polling.until` does so by itself."""
    _append({"event": "waiting", "text": text})


def note(text: str) -> None:
    """Report a remark that the user sees when the command ends."""
    _append({"event": "note", "text": text})


def disconnected() -> bool:
    """Return whether the caller has disconnected or pressed Ctrl-C; always False in a detached job."""
    if is_closed := _is_closed.get(None):
        return is_closed()
    folder = os.environ.get(FOLDER_VARIABLE)
    if not folder:
        return False
    try:
        with open(os.path.join(folder, "caller"), encoding="ascii") as file:
            fcntl.flock(file, fcntl.LOCK_SH | fcntl.LOCK_NB)
    except (FileNotFoundError, BlockingIOError):
        return False
    return True


def _append(event: dict[str, Any]) -> None:
    if on_event := _on_event.get(None):
        on_event(event)
        return
    folder = os.environ.get(FOLDER_VARIABLE)
    if folder:
        # A full /run must not fail the function.
        with contextlib.suppress(OSError), open(os.path.join(folder, "events"), "a", encoding="utf-8") as file:
            file.write(json.dumps(event) + "\n")
