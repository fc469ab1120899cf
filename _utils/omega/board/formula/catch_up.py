"""
Applies what a node has missed while it was off or cut off. salt/catch_up has the units.

``catch_up keys`` runs before the SSH server starts, and ``catch_up states`` every two minutes. A node that was in
contact all the time was left out on purpose, as by `rpiomega apply OTHER`: it waits for the owner, or a boot.
"""

from __future__ import annotations

import json
import logging
import os
import socket
import sys
import time

from omega.board.formula import revisions
from omega.board.formula.revisions import MEMBERS, STATES, Applied
from omega.system import events, files, process
from omega.system.pillar import CATCHING_UP, OURS_ONLY
from omega.system.polling import until_clear

# All in seconds.
NETWORK_TIMEOUT = 25
KEYS_TIMEOUT = 120  # SSH stays closed for no longer: the repair of a dead master needs it
STATES_TIMEOUT = 4 * 3600
FIRST_PAUSE = 30
MAX_PAUSE = 1800
log = logging.getLogger(__name__)


def is_behind(own: Applied, peers: list[Applied]) -> bool:
    """Return whether a node should apply the states by itself."""
    if STATES not in own.revisions:  # its set-up or its restore has not finished
        return False
    if revisions.was_removed(own, peers):
        return False
    new_members = revisions.newest(MEMBERS, [own, *peers]).digests.keys() - own.of(MEMBERS).digests.keys()
    return revisions.has_missed_apply(own, peers) or bool(new_members)


def apply_keys() -> None:
    """Apply the admins' SSH keys if the node is behind."""
    own = revisions.read()
    until_clear(lambda: [address for address in own.peers if not _has_route(address)], NETWORK_TIMEOUT)
    if is_behind(own, revisions.ask_peers(own)):
        _apply(["rpiomega.modules,admins", f"pillar={json.dumps(OURS_ONLY)}"], KEYS_TIMEOUT)


def apply_states() -> None:
    """If the node has just returned, apply the highstate until it is no longer behind, or has failed too often."""
    pause = FIRST_PAUSE
    for _ in range(revisions.MAX_FAILURES):
        own = revisions.read()
        peers = revisions.ask_peers(own)
        # A new board of the master answers only once it is restored.
        if not peers or own.master not in [record.node for record in (own, *peers)]:
            files.remove(revisions.IN_CONTACT)
            return
        if os.path.exists(revisions.IN_CONTACT) or not is_behind(own, peers):
            break
        if _apply([f"pillar={json.dumps({CATCHING_UP: True})}"], STATES_TIMEOUT):
            events.record("applied the changes that it had missed")
            break
        time.sleep(pause)
        pause = min(2 * pause, MAX_PAUSE)
    files.write(revisions.IN_CONTACT, "")


def _has_route(address: str) -> bool:
    with socket.socket(type=socket.SOCK_DGRAM) as probe:
        return not probe.connect_ex((address, revisions.PORT))  # sends nothing


def _apply(arguments: list[str], timeout: float) -> bool:
    """Run `state.apply`, and return whether it succeeded. Its output is not logged: it may show the owner's secrets."""
    log.warning("this node has missed an apply: catching up")
    result = process.run(["salt-call", "--retcode-passthrough", "--out=quiet", "state.apply", *arguments], timeout)
    if result.returncode:
        log.error("salt-call ended with code %d; `rpiomega apply` shows the cause", result.returncode)
    return not result.returncode


if __name__ == "__main__":
    logging.basicConfig(format="%(message)s")
    {"keys": apply_keys, "states": apply_states}[sys.argv[1]]()
