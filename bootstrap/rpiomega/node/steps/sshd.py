"""Optionally disables SSH password logins, after key login has been verified."""

from __future__ import annotations

import os
import pwd
from dataclasses import dataclass

from rpiomega.node import dropin_sshd, files
from rpiomega.node.errors import StepError
from rpiomega.node.files import File
from rpiomega.node.step import Diff, Step

MAIN = "/etc/ssh/sshd_config"
# sshd takes the first value it reads (sshd_config(5)), so this must sort before 50-cloud-init.conf.
PATH = "/etc/ssh/sshd_config.d/10-rpiomega.conf"
# Marker of a pending reload: `sshd -T` shows the files' settings, which the running sshd may not have read yet.
PENDING = "/var/lib/rpiomega/reload-ssh"
ROOT = "PermitRootLogin prohibit-password\n"
TEXT = f"""# Written by rpiomega (system.ssh_passwords of the site file).
PasswordAuthentication no
KbdInteractiveAuthentication no
{ROOT}"""
# Values of PermitRootLogin that are stricter than ours, and are therefore not overridden.
STRICT = ("no", "forced-commands-only")


@dataclass
class Sshd(Step[None]):
    """Switches password logins off, or removes our file that did so.

    :param passwords: ``keep`` or ``off``
    :param user: who logs in
    :param proven: a key login over a new connection has worked
    """

    step_name = "sshd"

    passwords: str
    user: str
    proven: bool = False

    def check(self) -> Diff:
        diff, off = Diff(), self.passwords == "off"
        # With `keep`, only our own drop-in is removed.
        if not off and not self.board.exists(PATH):
            if self.board.exists(PENDING):
                diff.add("reload sshd: an earlier run was interrupted")
            return diff
        if off and not dropin_sshd.includes(self.board.path(MAIN), os.path.dirname(PATH)):
            hint = f"put `Include /etc/ssh/sshd_config.d/*.conf` at the top of {MAIN}"
            raise StepError(f"{MAIN} does not include {os.path.dirname(PATH)}", hint)
        diff += self._file(off).diff(self.board)
        if not diff and self.board.exists(PENDING):
            diff.add("reload sshd: an earlier run was interrupted")
        if off and not diff:
            self._check_overrides()
        return diff

    def apply(self) -> None:
        off = self.passwords == "off"
        if off:
            self._check_key_login()
        before = self.board.read(PATH)
        files.write(self.board.path(PENDING), "")
        self._file(off).apply(self.board)
        if self.board.live:
            checked = self.board.shell.run(["sshd", "-t"], timeout=15)
            if checked.code:
                File(PATH, before, 0o644).apply(self.board)
                os.unlink(PENDING)
                raise StepError(f"sshd refuses its configuration: {checked.last}", "see `sshd -t` on the board")
            # A reload keeps existing sessions open.
            self.board.shell.must(["systemctl", "reload-or-restart", "ssh"], "see `journalctl -u ssh`", timeout=30)
        os.unlink(self.board.path(PENDING))

    def _check_key_login(self) -> None:
        user = self.user
        if not self.proven:
            cause = "password logins stay on: key login could not be verified"
            raise StepError(cause, f"log in as {user} with a key first (`ssh-copy-id {user}@BOARD`)")
        if self.board.live and not self._keys(user):
            cause = f"password logins stay on: {user} has no key in ~/.ssh/authorized_keys"
            raise StepError(cause, f"`ssh-copy-id {user}@BOARD`, or set system.ssh_passwords to keep")

    def _keys(self, user: str) -> int:
        home = pwd.getpwnam(user).pw_dir
        text = self.board.read(os.path.join(home, ".ssh", "authorized_keys")) or ""
        return sum(line.strip()[:1] not in ("", "#") for line in text.splitlines())

    def _check_overrides(self) -> None:
        """Raise StepError if another file or a Match block overrides our settings."""
        if not self.board.live:
            return
        desired = dict(line.split(" ", 1) for line in self._text().splitlines() if not line.startswith("#"))
        try:
            overrides = dropin_sshd.overrides(MAIN, PATH, self.board.ask, self.user, desired)
        except ValueError as error:
            raise StepError(f"sshd refuses its configuration: {error}", "see `sshd -t` on the board") from None
        if overrides:
            hint = f"{overrides[0].hint(PATH)}, or set system.ssh_passwords to keep"
            raise StepError(overrides[0].message(PATH), hint)

    def _file(self, off: bool) -> File:
        return File(PATH, self._text() if off else None, 0o644)

    def _text(self) -> str:
        """Return our file's text, without PermitRootLogin if the owner's is stricter: sshd takes the first value."""
        found = (line.value.lower() for line in dropin_sshd.lines(self.board.path(MAIN))
                 if line.keyword == "permitrootlogin" and not line.match and line.file != PATH)  # fmt: skip
        return TEXT.replace(ROOT, "") if next(found, "") in STRICT else TEXT
