"""Configuration files that contain keys or passwords: redacted diffs, and private backup copies."""

from __future__ import annotations

import re

from omega.agent.board import Board
from omega.agent.files import File
from omega.agent.step import Diff
from omega.system.files import BACKUP_SUFFIX

# Secret keys in wpa_supplicant, netplan and NetworkManager; netplan calls WireGuard's `key`, `private` and `shared`.
# In a one-line mapping ({password: x}) the rest of the line is masked.
_NAMES = (
    r"psk|\w*(?:password|passphrase|passwd)(?:-raw)?|wep[-_]key\d?|sae_password|pin|secret|pac|"
    r"(?:private|preshared)[-_]key|key|private|shared"
)
_KEYS = re.compile(rf"((?:^|[\s#{{,\"'.-])\"?(?:[\w-]+-)?(?:{_NAMES})\"?\s*[=:]\s*)(\S.*)$", re.M | re.I)


def redact(text: str) -> str:
    """Return configuration text with all keys and passwords masked."""
    return _KEYS.sub(r"\1********", text)


class SecretFile(File):
    """A file whose diff masks keys and passwords."""

    def diff(self, board: Board) -> Diff:
        """Return the redacted difference from the file on the board."""
        old = board.read(self.path)
        if self.text is None or old == self.text:
            return super().diff(board)
        diff = Diff()
        before = None if old is None else redact(old)
        after = redact(self.text)
        if before == after:
            diff.add(f"write {self.path} (a key changes, not shown)")
        else:
            diff.add_text(self.path, before, after)
        return diff


def backup_copy(board: Board, path: str) -> list[File]:
    """Return the backup file to write next to `path`; [] if an identical backup exists.

    Backups are never overwritten: the second is named NAME.before-rpiomega.2, and so on.
    """
    text = board.read(path)
    if text is None:
        return []
    base = path + BACKUP_SUFFIX
    number = 1
    name = base
    while board.exists(name):
        if board.read(name) == text:
            return []
        number += 1
        name = f"{base}.{number}"
    return [SecretFile(name, text, mode=0o600)]
