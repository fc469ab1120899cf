"""
Store the unlock key of an autolocked swarm in a file on each manager.

An autolocked manager stays locked after a restart until it receives the key, so a power cut would lock the entire
swarm. Each manager therefore stores the key from its own engine in KEY_FILE, and `swarm.member` unlocks with it. The
previous key is kept in a second file, because an engine that restarts during a rotation may still need it.
"""

from __future__ import annotations

import contextlib
import os
from typing import Any

from omega.core import files, layout
from omega.core import pillar as salt_pillar
from omega.swarm.api import MANAGER, Engine, SwarmError

KEY_FILE = f"{layout.SECRETS}/swarm/unlock-key"
PREVIOUS = ".previous"


def path_of(opts: dict[str, Any], pillar: dict[str, Any], path: str | None = None) -> str:
    """Return the key file's path: the argument, minion configuration `swarm.unlock_key_file`, or KEY_FILE."""
    return path or salt_pillar.setting(opts, pillar, "swarm.unlock_key_file") or KEY_FILE


class Keyring:
    """The unlock key file at `path`. Only root can read it, and its directory if this class creates that."""

    def __init__(self, path: str = KEY_FILE) -> None:
        self.path = path

    def keys(self) -> list[str]:
        """Return the stored keys, the current one first."""
        found = (files.read(path) for path in (self.path, self.path + PREVIOUS))
        return [text.strip() for text in found if text and text.strip()]

    def problem(self, key: str) -> str:
        """Return why the file needs to be rewritten ("absent", "outdated", "readable by others"), or ""."""
        kept = (files.read(self.path) or "").strip()
        if not kept:
            return "absent"
        if kept != key:
            return "outdated"
        return "readable by others" if (files.mode_of(self.path) or 0) & 0o077 else ""

    def keep(self, key: str) -> None:
        """
        Store `key`, and keep the file's former content as the previous key.

        :raises SwarmError: "refused" if the file cannot be written
        """
        try:
            self._write(key)
        except OSError as error:
            cause = f"cannot write the unlock key to {self.path}: {error.strerror}"
            hint = (
                "correct that and run `sudo salt NODE swarm.keep_unlock_key` on the master, or this manager will "
                "stay locked after a restart"
            )
            raise SwarmError("refused", f"{cause}; {hint}") from None

    def _write(self, key: str) -> None:
        folder = os.path.dirname(self.path)
        if not os.path.isdir(folder):
            os.makedirs(os.path.dirname(folder), mode=0o700, exist_ok=True)
            os.mkdir(folder, 0o700)
        kept = (files.read(self.path) or "").strip()
        if kept and kept != key:
            files.write(self.path + PREVIOUS, kept + "\n", 0o600)
        files.write(self.path, key + "\n", 0o600)

    def exists(self) -> bool:
        """Return whether any key is stored."""
        return any(os.path.exists(path) for path in (self.path, self.path + PREVIOUS))

    def forget(self) -> None:
        """Delete the stored keys."""
        for path in (self.path, self.path + PREVIOUS):
            with contextlib.suppress(FileNotFoundError):
                os.unlink(path)


def rotate(engine: Engine, keyring: Keyring | None = None) -> list[str]:
    """
    Rotate the swarm's unlock key, and store the new key in `keyring` if one is given.

    :return: hostnames of the other managers, which have the old key until `keep` runs there
    :raises SwarmError: "refused" if autolock is disabled
    """
    _require_autolock(engine)
    engine.update_swarm(lambda spec: spec, what="rotating the unlock key", rotateManagerUnlockKey=True)
    if keyring:
        keyring.keep(engine.unlock_key())
    own = engine.local().node_id
    return sorted(node.hostname or node.id for node in engine.nodes() if node.role == MANAGER and node.id != own)


def keep(engine: Engine, keyring: Keyring) -> str:
    """Update this manager's key file; return why that was necessary, or "" if it was current."""
    _require_autolock(engine)
    key = engine.unlock_key()
    problem = keyring.problem(key)
    if problem:
        keyring.keep(key)
    return problem


def _require_autolock(engine: Engine) -> None:
    spec = engine.cluster()["Spec"]
    if not (spec.get("EncryptionConfig") or {}).get("AutoLockManagers"):
        raise SwarmError("refused", "the swarm is not autolocked, so there is no unlock key: set swarm.spec.autolock")
