"""Open sockets in another network namespace, such as a container's."""

from __future__ import annotations

import contextlib
import ctypes
from collections.abc import Iterator

_CLONE_NEWNET = 0x40000000  # setns(2)


def of_process(pid: int) -> str:
    """Return the path of the network namespace of a process."""
    return f"/proc/{pid}/ns/net"


@contextlib.contextmanager
def entered(path: str) -> Iterator[None]:
    """
    Run the block in the network namespace at a path, in this thread only. The sockets that it opens stay there.

    :raises OSError: the namespace is gone, or this process lacks CAP_SYS_ADMIN
    """
    with open("/proc/thread-self/ns/net", "rb") as own, open(path, "rb") as other:
        _enter(other.fileno())
        try:
            yield
        finally:
            _enter(own.fileno())


def _enter(descriptor: int) -> None:
    if ctypes.CDLL(None, use_errno=True).setns(descriptor, _CLONE_NEWNET):  # os.setns needs Python 3.12
        raise OSError(ctypes.get_errno(), "cannot enter a network namespace")
