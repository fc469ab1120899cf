"""
The unlock key of an autolocked swarm, as a file on each manager.

An autolocked manager that restarts stays locked until it is given the key, so a power cut would lock the whole
swarm. Each manager therefore keeps the key it reads from its own engine (the engine gives it to managers only)
in KEY_FILE, and `swarm.member` unlocks the manager with it. The key before the last rotation stays in a second
file: an engine that restarts during a rotation may still be locked with it.
"""

from __future__ import annotations

import contextlib
import os
from typing import Any

from omega.core import files
from omega.core import pillar as salt_pillar
from omega.swarm.api import MANAGER, Engine, SwarmError

KEY_FILE = "/etc/rpiomega/secrets/swarm/unlock-key"
PREVIOUS = ".previous"


def path_of(opts: dict[str, Any], pillar: dict[str, Any], path: str | None = None) -> str:
    """Return the key file's path: the argument, minion configuration `swarm.unlock_key_file`, or KEY_FILE."""
    return path or salt_pillar.setting(opts, pillar, "swarm.unlock_key_file") or KEY_FILE


class Keyring:
    """The key file at `path`, which only root can read; so is its folder, if this class has to make it."""

    def __init__(self, path: str = KEY_FILE) -> None:
        self.path = path

    def keys(self) -> list[str]:
        """Return the keys to try when the engine is locked, the likeliest first; often just one, or none."""
        found = (files.read(path) for path in (self.path, self.path + PREVIOUS))
        return [text.strip() for text in found if text and text.strip()]

    def problem(self, key: str) -> str:
        """Return why the file is not what it should be ("absent", "outdated", "readable by others"), or ""."""
        kept = (files.read(self.path) or "").strip()
        if not kept:
            return "absent"
        if kept != key:
            return "outdated"
        return "readable by others" if (files.mode_of(self.path) or 0) & 0o077 else ""

    def keep(self, key: str) -> None:
        """
        Write `key`; what the file held before becomes the previous key.

        :raises SwarmError: "refused" if it cannot be written
        """
        try:
            self._write(key)
        except OSError as error:
            cause = f"the unlock key is not kept in {self.path}: {error.strerror}"
            hint = (
                "correct that, then run `sudo salt NODE swarm.keep_unlock_key` on the master, else this manager stays "
            )
            hint += "locked after a restart"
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
        """Whether any key is kept."""
        return any(os.path.exists(path) for path in (self.path, self.path + PREVIOUS))

    def forget(self) -> None:
        """Delete what is kept."""
        for path in (self.path, self.path + PREVIOUS):
            with contextlib.suppress(FileNotFoundError):
                os.unlink(path)


def rotate(engine: Engine, keyring: Keyring | None = None) -> list[str]:
    """
    Rotate the swarm's unlock key; if there is a keyring, keep the new key on this node.

    :return: hostnames of the other managers, whose files have the old key until `keep` has run there
    :raises SwarmError: "refused" without autolock
    """
    _locked(engine)
    engine.update_swarm(lambda spec: spec, what="rotating the unlock key", rotateManagerUnlockKey=True)
    if keyring:
        keyring.keep(engine.unlock_key())
    own = engine.local().node_id
    return sorted(node.hostname or node.id for node in engine.nodes() if node.role == MANAGER and node.id != own)


def keep(engine: Engine, keyring: Keyring) -> str:
    """Bring the key file of this manager up to date; returns why that was needed, "" if it was not."""
    _locked(engine)
    key = engine.unlock_key()
    problem = keyring.problem(key)
    if problem:
        keyring.keep(key)
    return problem


def _locked(engine: Engine) -> None:
    spec = engine.cluster()["Spec"]
    if not (spec.get("EncryptionConfig") or {}).get("AutoLockManagers"):
        raise SwarmError("refused", "the swarm is not autolocked, so there is no unlock key: set swarm.spec.autolock")
