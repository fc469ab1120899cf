"""Configures and starts the Salt minion, with the master's key fingerprint pinned."""

from __future__ import annotations

import os
from dataclasses import dataclass

from omega.agent.files import File, apply_all
from omega.agent.step import Diff, Step
from omega.board import mark
from omega.board.salt import salt_config, saltkeys, service
from omega.system import systemctl
from omega.system.errors import Failure

CONF = mark.MINION
UNIT = "salt-minion.service"
KEY_TIMEOUT = 90.0
# Settings that bind the minion to this master; the user may override the others in our file.
ESSENTIAL = [
    "id",
    "append_domain",
    "master",
    "master_finger",
    "master_type",
    "master_port",
    "publish_port",
    "verify_master_pubkey_sign",
    "file_client",
    "hash_type",
]
UNKNOWN = "(known once the master has its key)"
# After a power cut, a slow master needs minutes to start. It still serves each request that a minion has given up on,
# so with Salt's defaults (5 s, and 60 s for the pillar) the retries keep it too busy to serve any in time.
TIMEOUTS = """\
# Wait for a busy master instead of repeating requests; timeouts are in seconds.
auth_timeout: 60
auth_tries: 1
# salt-call then gives up; since Salt 3008 it would wait forever. The minion starts over.
master_tries: 3
request_channel_timeout: 180
request_channel_tries: 2
return_retry_timer: 20
return_retry_timer_max: 40
# The master drops a minion that is silent for 30 s. By default the minion would miss all jobs for five minutes.
tcp_keepalive_idle: 20
tcp_keepalive_intvl: 10
"""


@dataclass
class Minion(Step[str]):
    """Configures and starts the minion; returns the fingerprint of its key, empty before there is one.

    :param master: the master's address
    :param kind: of Salt, ``onedir`` or ``pip``
    :param master_finger: fingerprint of the master's key; empty in a dry run before the master has one
    :param new_master: replace the stored key of another master
    """

    step_name = "minion"
    _overrides_checked = False

    id: str
    master: str
    kind: str
    master_finger: str = ""
    new_master: bool = False

    def check(self) -> Diff:
        diff = Diff()
        for file in self._files():
            diff += file.diff(self.board)
        if self._other_master():
            self._check_master_change()
            diff.add(f"forget the key of another master ({self._other_master()[:23]}...)")
        for path in saltkeys.damaged(self.board):
            diff.add(f"remove {path}: a key file is empty, so Salt must regenerate its keys")
        if not diff:
            self._check_overrides()
        diff += service.check(self.board, UNIT)
        if not diff:
            service.check_program(self.board, UNIT, service.PROGRAMS[self.kind].format("salt-minion"))
        return diff

    def apply(self) -> None:
        damaged = saltkeys.damaged(self.board)
        if any(file.diff(self.board) for file in self._files()) or self._other_master() or damaged:
            service.restart_later(self.board, UNIT)
            apply_all(self.board, self._files())
        self._check_overrides()
        for path in damaged:
            os.unlink(self.board.path(path))
        if saltkeys.MINION_KEY in damaged:
            self.notes.append("the minion's key was empty, probably after a power cut: generating a new key")
        if self._other_master():
            os.unlink(saltkeys.CACHED_MASTER)
        service.ensure(self.board, UNIT)

        def key() -> tuple[str, str]:
            return self.result(), "no key yet"

        self.board.wait("the minion to generate its key", key, KEY_TIMEOUT, f"see `journalctl -u {UNIT}` on the board")
        os.sync()  # Salt does not sync its key files

    def _other_master(self) -> str:
        """Return the fingerprint of a cached master key that is not the one expected."""
        cached = saltkeys.fingerprint(self.board.read(saltkeys.CACHED_MASTER))
        return cached if self.master_finger and cached != self.master_finger else ""

    def _check_master_change(self) -> None:
        if self.new_master:
            return
        cause = f"this minion belongs to another master (key {self._other_master()}, ours is {self.master_finger})"
        raise Failure(cause, "to move it to this master, run the bootstrap with --new-master")

    def _check_overrides(self) -> None:
        """
        Raise Failure if another file overrides ours, which must be up to date. Asks Salt once: it takes seconds.
        """
        if not self._overrides_checked:
            salt_config.check_effective(self.board, self.kind, "minion", ESSENTIAL)
            self._overrides_checked = True

    def _files(self) -> list[File]:
        text = (
            "# Written by rpiomega's bootstrap.\n"
            f"id: '{self.id}'\n"  # YAML takes a name such as 010 or no for something else
            f"master: {self.master}\n"
            # Refuse a master at that address that has another key.
            f"master_finger: '{self.master_finger or UNKNOWN}'\n"
            # /etc/salt/minion may have other values from an earlier setup.
            "master_type: str\nmaster_port: 4506\npublish_port: 4505\nfile_client: remote\n"
            # Salt appends this to the id above as well.
            "append_domain: ''\nverify_master_pubkey_sign: False\n"
            # The algorithm of the fingerprint above.
            "hash_type: sha256\n"
            "# Retry often until the key is accepted.\n"
            "acceptance_wait_time: 3\n"
            "# Keep retrying while the master still has this node's old key; by default Salt exits.\n"
            "rejected_retry: True\n"
            "# The state rpiomega.modules syncs them, and only when they differ.\n"
            "autoload_dynamic_modules: False\n"
            "# Search only the files that have a module's name in theirs; otherwise a miss imports all of Salt.\n"
            "lazy_loader_strict_matching: True\n"
        )
        desired = [File(CONF, text + TIMEOUTS)]
        return desired + service.unit_files(self.board, self.kind, UNIT, "Salt minion", "salt-minion")

    def verify(self) -> None:
        super().verify()
        if not self.result():
            raise Failure("the minion has no key", f"see `journalctl -u {UNIT}` on the board")

    def result(self) -> str:
        return saltkeys.fingerprint(self.board.read(saltkeys.MINION_PUB))


@dataclass
class RestartMinion(Step[None]):
    """Restarts the minion, so that it authenticates with the master again."""

    step_name = "restart_minion"

    def check(self) -> Diff:
        return Diff([f"restart {UNIT}"])

    def apply(self) -> None:
        systemctl.run("restart", UNIT, timeout=service.START_TIMEOUT)

    def verify(self) -> None:
        """Do nothing: only the master can tell whether the minion responds."""
