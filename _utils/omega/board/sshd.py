"""Optionally disables SSH password logins, after key login has been verified."""

from __future__ import annotations

import os
from dataclasses import dataclass

from omega.agent.board import Board
from omega.agent.files import File
from omega.agent.step import Diff, Step
from omega.board.network import links
from omega.system import files, process, systemctl
from omega.system.errors import Failure

# sshd takes the first value it reads (sshd_config(5)), so this must sort before 50-cloud-init.conf.
PATH = "/etc/ssh/sshd_config.d/10-rpiomega.conf"
# Marker of a pending reload: `sshd -T` shows the files' settings, which the running sshd may not have read yet.
PENDING = "/var/lib/rpiomega/reload-ssh"
# Armbian's first-login wizard, which replaces root's published password, removes this file.
ARMBIAN_WIZARD = "/root/.not_logged_in_yet"
KEYWORDS = ("PasswordAuthentication", "KbdInteractiveAuthentication")
TEXT = "# Written by rpiomega (system.ssh_passwords of the site file).\n" + "".join(f"{key} no\n" for key in KEYWORDS)


def uses_dropbear(board: Board) -> bool:
    """Return whether Dropbear is enabled, or is the only SSH server, as on DietPi. It reads nothing in /etc/ssh."""
    enabled = board.glob("/etc/systemd/system/*.wants/dropbear.*")
    return bool(enabled) or (board.exists("/usr/sbin/dropbear") and not board.exists("/usr/sbin/sshd"))


@dataclass
class Sshd(Step[None]):
    """Switches password logins off, or removes our file that did so. The owner's Match blocks stay in effect.

    :param passwords: ``keep`` or ``off``
    :param proven: a key login over a new connection has worked
    """

    step_name = "sshd"

    passwords: str
    proven: bool = False

    def check(self) -> Diff:
        self.notes[:] = []
        if self.passwords == "off" and uses_dropbear(self.board):
            hint = (
                "switch to OpenSSH (DietPi: `dietpi-software`); or set system.ssh_passwords to keep, and add -s to "
                "DROPBEAR_EXTRA_ARGS in /etc/default/dropbear"
            )
            raise Failure("password logins stay on: the SSH server is Dropbear, and only OpenSSH is supported", hint)
        if self.passwords != "off" and self.board.exists(ARMBIAN_WIZARD):
            self.notes.append(
                "root may still accept Armbian's default password over SSH: log in as root and finish the first-login "
                "wizard, or set system.ssh_passwords to off"
            )
        diff = self._file().diff(self.board)
        if not diff and self.board.exists(PENDING):
            diff.add("reload sshd: an earlier run was interrupted")
        if not diff and self.passwords == "off" and self.board.live:
            self._check_effective()
        return diff

    def apply(self) -> None:
        if self.passwords == "off" and not self.proven:
            cause = "password logins stay on: key login could not be verified"
            raise Failure(
                cause, "install your key (`rpiomega help access admins`), or set system.ssh_passwords to keep"
            )
        before = self.board.read(PATH)
        files.rewrite(self.board.path(PENDING), "")
        self._file().apply(self.board)
        if self.board.live and not uses_dropbear(self.board):
            checked = process.logged(["sshd", "-t"], timeout=15)
            if checked.returncode:
                File(PATH, before, 0o644).apply(self.board)
                os.unlink(PENDING)
                raise Failure(f"sshd refuses its configuration: {checked.error}", "see `sshd -t` on the board")
            # A reload keeps existing sessions open.
            systemctl.must("reload-or-restart", "ssh", timeout=30)
        os.unlink(self.board.path(PENDING))

    def _check_effective(self) -> None:
        """Raise Failure if sshd does not read our file, or another file takes precedence; warn about `Match`."""
        effective = process.must(["sshd", "-T"], "see `sshd -t` on the board").stdout.splitlines()
        for keyword in KEYWORDS:
            if f"{keyword.lower()} no" not in effective:
                hint = (
                    f"remove the other setting (`sudo grep -ri {keyword} /etc/ssh`), and check that sshd_config begins "
                    "with `Include /etc/ssh/sshd_config.d/*.conf`"
                )
                raise Failure(f"`{keyword} no` of {PATH} has no effect", hint)
        client, _, server, port = links.ssh_connection() or ["127.0.0.1", "", "127.0.0.1", "22"]
        user = os.environ.get("SUDO_USER", "root")
        connection = f"user={user},host={client},addr={client},laddr={server},lport={port}"
        for_us = process.logged(["sshd", "-T", "-C", connection]).stdout.splitlines()
        if allowed := [keyword for keyword in KEYWORDS if f"{keyword.lower()} yes" in for_us]:
            self.notes.append(
                f"warning: {user} can still log in with a password, because a Match block sets {allowed[0]}: "
                "see `sudo grep -ri -A5 ^Match /etc/ssh`"
            )

    def _file(self) -> File:
        return File(PATH, TEXT if self.passwords == "off" else None, 0o644)
