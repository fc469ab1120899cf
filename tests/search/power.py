"""
Cuts the power before any step: a change of a file, the start of a program, a change in Docker, a call or its answer.

Python's audit events (PEP 578) report the first two, so the product needs no hooks. A machine that is off fails every
further step, so its `finally` and `except` blocks change nothing. What was written before the cut stays: the search
does not find a missing fsync.
"""

import contextlib
import functools
import os
import re
import sys
from collections.abc import Callable
from dataclasses import dataclass

from tests.search.machines import Machine

_CHANGES = {"os.rename", "os.remove", "os.rmdir", "os.mkdir", "os.link", "os.symlink", "os.truncate", "open"}
_ATTRIBUTES = {"os.chmod", "os.chown", "os.utime", "os.setxattr"}
_EVENTS = {*_CHANGES, *_ATTRIBUTES, "subprocess.Popen"}
_VOLATILE = ("/run/", "/tmp/", "/dev/")


class PowerCut(BaseException):
    """Ends the code of a machine that is off."""


@dataclass
class Fuse:
    """Calls `blow` before a step: the one with the number `at`, or the first whose description matches it."""

    at: object
    blow: Callable
    count: int = 0
    blown_at: str = ""


_fuses = [None]


@contextlib.contextmanager
def through(fuse):
    """Count the steps of a block. With None, the block is not cut."""
    _install_hook()
    _fuses.append(fuse)
    try:
        yield fuse
    finally:
        _fuses.pop()


def step(description, counts=True):
    """Announce a step of the current machine. Raise PowerCut if it is off."""
    fuse = _fuses[-1]
    if not fuse or not Machine.current:
        return
    if counts and not fuse.blown_at:
        if fuse.count == fuse.at or (isinstance(fuse.at, str) and re.match(fuse.at, description)):
            fuse.blown_at = f"{Machine.current.name}: {description}"
            fuse.blow()
        fuse.count += 1
    if not Machine.current.is_on:
        raise PowerCut


@functools.cache
def _install_hook():
    sys.addaudithook(_audit)


def _audit(event, arguments):
    if event not in _EVENTS or not _fuses[-1]:
        return
    if event == "open" and not arguments[2] & (os.O_WRONLY | os.O_RDWR):
        return
    path = arguments[1] if event == "os.rename" else arguments[0]
    step(f"{event} {path}", counts=_leaves_a_trace(event, path))


def _leaves_a_trace(event, path):
    """Return whether a cut after this event would leave other files than one before it."""
    if isinstance(path, int):  # a file that was just opened
        return False
    path = os.fsdecode(path)
    if path.startswith(_VOLATILE) or "__pycache__" in path:
        return False
    if event == "os.mkdir":
        return not os.path.lexists(path)
    if event == "os.remove":
        return not os.path.isabs(path) or os.path.lexists(path)
    return not path.endswith(".rpiomega")  # the cut before its rename leaves this temporary file
