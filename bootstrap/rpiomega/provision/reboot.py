"""Reboots a board and waits until it is back, under its own name and at its own address."""

from __future__ import annotations

import time

from omega.core.polling import NotYet, until
from rpiomega.errors import NodeError
from rpiomega.node.steps.network import ReadNetworkStatus
from rpiomega.remote.node import Node
from rpiomega.remote.ssh import Remote, SshError
from rpiomega.site import Node as SiteNode

TIMEOUT = 300.0
PAUSE = 1.0
# The boot ID and the start time of process 1: a container has its host's boot ID, and on a board process 1 starts
# equally long after each boot.
IDENTITY = "cat /proc/sys/kernel/random/boot_id; cut -d' ' -f22 /proc/1/stat"


def reboot(remote: Remote, node: SiteNode, managed: bool = True, timeout: float = TIMEOUT) -> Remote:
    """Reboot a board and wait until it is back, at most `timeout` seconds; return the new connection.

    Raise NodeError if it does not come back, or under another name, or (`managed`: the bootstrap sets addresses)
    without the address of the site file.
    """
    before = identity(remote)
    done = remote.run(remote.as_root("systemd-run --quiet --collect --on-active=1 systemctl reboot"), timeout=30)
    if done.returncode:
        last = done.stderr.decode(errors="replace").strip() or "no reason given"
        raise NodeError(f"it does not reboot: {last}", "run `sudo systemctl reboot` on the board", "reboot")
    remote.end_master()
    began = time.monotonic()
    new = remote.moved(*([node.address] if managed else [remote.at, *node.destinations]))
    wait_back(new, before, timeout)
    remote.log(f"back {time.monotonic() - began:.0f} s after its reboot")
    status = ReadNetworkStatus(address=node.address, interface=node.interface)
    found = Node(new).step(status)
    if managed and node.address not in found.addresses:
        have = ", ".join(found.addresses) or "none"
        raise NodeError(f"after its reboot it has {have}, not {node.address}", "run the bootstrap again", "reboot")
    if found.hostname != node.name:
        cause = f"after its reboot it is called {found.hostname}"
        raise NodeError(cause, "something restores the old name at boot: see `journalctl -b` on the board", "reboot")
    return new


def wait_back(remote: Remote, before: bytes, timeout: float) -> None:
    """Wait until a board answers after a reboot; `before`: its `identity` before. Raise NodeError, Stopped."""
    deadline = time.monotonic() + timeout

    def back() -> bool:
        remote.connect(max(deadline - time.monotonic(), 1.0))
        if identity(remote) == before:
            raise NotYet("it has not rebooted yet")
        return True

    def rest(seconds: float) -> None:
        remote.end_master()
        remote.pool.rest(seconds)

    late = NodeError(
        f"not back {timeout:.0f} s after its reboot", "look at its screen, or switch it off and on", "reboot"
    )
    until(back, timeout, retry_on=SshError, pause=PAUSE, failure=late, sleep=rest)


def identity(remote: Remote) -> bytes:
    """Return bytes that differ after each boot of the board."""
    return remote.run(IDENTITY, timeout=30).stdout
