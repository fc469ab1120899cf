"""Reboots a board and checks that it comes back with the right name and address."""

from __future__ import annotations

import time

from omega.agent.call import Call
from omega.board.network.static_address import read_network_status
from omega.system import systemctl
from omega.system.polling import NotYet, until
from omega.system.process import last_line
from rpiomega.errors import NodeError
from rpiomega.remote.node import Node
from rpiomega.remote.ssh import Remote, SshError
from rpiomega.site import SiteNode

TIMEOUT = 900.0  # seconds: Docker may take 11 minutes to stop (salt/docker/service.sls), and a slow board two to boot
PAUSE = 1.0
# The boot ID and the start time of process 1. Both are needed: a container shares its host's boot ID, and on a board
# process 1 has the same start time after each boot.
IDENTITY = "cat /proc/sys/kernel/random/boot_id; cut -d' ' -f22 /proc/1/stat"


def reboot(remote: Remote, node: SiteNode, managed: bool = True, timeout: float = TIMEOUT) -> Remote:
    """Reboot a board and wait until it is back, at most `timeout` seconds; return the new connection.

    Raise NodeError if it does not come back, has a different name, or lacks its static address (only if `managed`).
    """
    before = identity(remote)
    done = remote.run(remote.as_root(systemctl.REBOOT))
    if done.returncode:
        cause = f"cannot reboot {node.name}: {last_line(done.stderr)}"
        raise NodeError(cause, "run `sudo systemctl reboot` on the board", "reboot")
    remote.end_master()
    began = time.monotonic()
    destinations = [node.address] if managed else [remote.at, *node.destinations]
    new = remote.moved(*destinations)
    wait_back(new, before, timeout)
    remote.log(f"back {time.monotonic() - began:.0f} s after its reboot")
    status = Call.of(read_network_status, address=node.address, interface=node.interface)
    found = Node(new).step(status)
    if managed and node.address not in found.addresses:
        have = ", ".join(found.addresses) or "none"
        raise NodeError(
            f"after the reboot {node.name} has {have}, not {node.address}", "run the bootstrap again", "reboot"
        )
    if found.hostname != node.name:
        cause = f"after the reboot the host name is {found.hostname}"
        raise NodeError(cause, "something restores the old name at boot: see `journalctl -b` on the board", "reboot")
    return new


def wait_back(remote: Remote, before: bytes, timeout: float) -> None:
    """Wait until a board is reachable with an `identity` other than `before`. Raise NodeError or Stopped."""
    deadline = time.monotonic() + timeout

    def back() -> bool:
        remote.connect(max(deadline - time.monotonic(), 1.0))
        if identity(remote) == before:
            raise NotYet("it has not rebooted yet")
        return True

    def rest(seconds: float) -> None:
        remote.end_master()
        remote.pool.rest(seconds)

    late = NodeError(f"not back {timeout:.0f} s after its reboot", "check its console, or power-cycle it", "reboot")
    until(back, timeout, retry_on=SshError, pause=PAUSE, failure=late, sleep=rest, extend=False)


def identity(remote: Remote) -> bytes:
    """Return bytes that differ after each boot of the board."""
    return remote.run(IDENTITY, timeout=30).stdout
