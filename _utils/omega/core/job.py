"""Report to the workstation from a Salt function that `Node.call` has started. Outside such a job, nothing happens.

`rpiomega.node.steps.call` describes the job's folder.
"""

from __future__ import annotations

import contextlib
import fcntl
import json
import os
from typing import Any

FOLDER_VARIABLE = "RPIOMEGA_JOB"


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
    folder = os.environ.get(FOLDER_VARIABLE)
    if folder:
        # A full /run must not fail the function.
        with contextlib.suppress(OSError), open(os.path.join(folder, "events"), "a", encoding="utf-8") as file:
            file.write(json.dumps(event) + "\n")
