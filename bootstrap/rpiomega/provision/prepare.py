"""A board before Salt: disk, identity, swap, time zone, locale, SSH. The steps are on the board, the order is here."""

from __future__ import annotations

import subprocess
import threading
from collections.abc import Callable
from typing import Any

from rpiomega.errors import NodeError, Stopped
from rpiomega.node import answers, job_steps
from rpiomega.node.job_steps import JobStep
from rpiomega.remote import agent, known_hosts, reach
from rpiomega.remote.ssh import CONNECT_TIMEOUT, Pool, Remote, SshError
from rpiomega.site import Node, Site

# Seconds to wait for the identity of each node that is not part of the run: it may be off.
OTHERS_TIMEOUT = 15.0
RENAMED_TIMEOUT = 30.0  # until a board's new name is known on the network
Job = Callable[[list[JobStep]], dict[str, dict[str, Any]]]


def steps(site: Site) -> list[JobStep]:
    """Return the steps for every board; a step whose setting the site file leaves as it is changes nothing."""
    system = site.system
    found = [job_steps.Rootfs(), job_steps.Swap(system.swap), job_steps.Timezone(system.timezone)]
    if system.ssh_passwords == "keep":
        found.append(job_steps.Sshd("keep", site.users.admin))
    return [*found, job_steps.Locale(system.locale)]


class Identities:
    """Who has which machine-id and SSH host keys. The first to claim one keeps it; the next is the copy."""

    def __init__(self) -> None:
        self._lock = threading.Lock()
        self._held: dict[str, answers.Identity] = {}
        self._asked: list[threading.Thread] = []

    def ask(self, pool: Pool, site: Site, nodes: list[Node]) -> None:
        """Ask nodes that are not part of this run, in the background; one that does not answer is left out."""
        for node in nodes:
            thread = threading.Thread(target=self._ask, args=(pool, site, node), daemon=True)
            thread.start()
            self._asked.append(thread)

    def _ask(self, pool: Pool, site: Site, node: Node) -> None:
        try:
            remote = reach.board(pool, site, node, any_mark=True)
            remote.connect(0)
            data = agent.ask(remote, job_steps.Identity(), lambda event: None, dry_run=True)
        except (NodeError, Stopped):
            return
        with self._lock:
            self._held[node.name] = job_steps.answer(answers.Identity, data)

    def claim(self, name: str, own: answers.Identity) -> dict[str, str]:
        """Return what `name` must renew: ``machine_id`` and ``host_keys`` -> the node that has the same.

        Raise NodeError where the copy is a member of a swarm and the other one is not: then that one must renew.
        """
        for thread in self._asked:
            thread.join(timeout=OTHERS_TIMEOUT)
        with self._lock:
            found = {}
            for other, held in self._held.items():
                if own.machine_id and held.machine_id == own.machine_id:
                    found["machine_id"] = other
                if set(held.host_keys.values()) & set(own.host_keys.values()):
                    found["host_keys"] = other
            for other in found.values():
                if own.swarm and not self._held[other].swarm:
                    cause = f"its card and that of {other} are copies, and this one is a member of a swarm"
                    hint = f"`rpiomega bootstrap {other}` first, which gives {other} an identity of its own"
                    raise NodeError(cause, hint, "machineid")
            if not found:
                self._held[name] = own
            return found


def renew(job: Job, remote: Remote, same: dict[str, str], force: bool) -> dict[str, Any]:
    """Give a copied board an identity of its own, and remember its new host keys here. Return the step's event."""
    done = job([job_steps.MachineId(**same, force=force)])["machineid"]
    keys = done["data"].get("public_keys")
    if keys:
        known_hosts.replace(remote, keys)
    return done


def harden(job: Job, remote: Remote, user: str) -> None:
    """Switch password logins off; test key login over a new connection before and after.

    If it fails after the change, undo that over the connection that is still open, and raise NodeError.
    """
    proven = prove_key(remote)
    done = job([job_steps.Sshd("off", user, proven)])["sshd"]
    if done["status"] != "changed":
        return
    try:
        if prove_key(remote):
            return
    except SshError as error:
        remote.log(f"the new login failed: {error}")
    job([job_steps.Sshd("keep", user)])
    cause = "key login did not work once password logins were off; they are on again"
    raise NodeError(cause, "see `journalctl -u ssh` on the board", "sshd")


def renamed(remote: Remote, name: str) -> Remote:
    """Return a connection to a renamed board that does not need its old mDNS name, such as raspberrypi.local.

    The old name no longer resolves: the shared connection still works, but no new one does. Return `remote` itself if
    the board cannot be reached in another way.
    """
    if not remote.at.endswith(".local"):
        return remote
    # Client's address and port, then the board's (sshd(8), ENVIRONMENT).
    here = remote.run("echo $SSH_CONNECTION").stdout.decode(errors="replace").split()[2:3]
    new = remote.moved(*(address for address in here if "%" not in address), f"{name}.local")
    try:
        new.connect(RENAMED_TIMEOUT)
    except SshError as error:
        remote.log(f"no new connection since the board is called {name}: {error.cause}")
        return remote
    return new


def prove_key(remote: Remote) -> bool:
    """Return whether a login over a new connection works with a public key alone."""
    line = remote.argv("true")
    # ssh takes the first value of an option.
    line[1:1] = [
        "-o",
        "ControlPath=none",
        "-o",
        "PreferredAuthentications=publickey",
        "-o",
        "PasswordAuthentication=no",
    ]
    try:
        done = subprocess.run(
            line, stdin=subprocess.DEVNULL, capture_output=True, timeout=CONNECT_TIMEOUT * 3, check=False
        )
    except subprocess.TimeoutExpired:
        raise SshError("timeout", f"{remote.at} did not answer within {CONNECT_TIMEOUT * 3} s", "again later") from None
    return done.returncode == 0
