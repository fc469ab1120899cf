"""Preserves the current authorized SSH keys when a home directory is restored.

The backup may predate the key of the current workstation, so restoring it unchanged could lock the owner out.
"""

from __future__ import annotations

import os

from omega.system import files

FOLDER = ".ssh"
KEYS = "authorized_keys"


def merge(current: str, restored: str) -> list[str]:
    """Add the current `authorized_keys` lines to the restored files. Return one action line per changed file.

    :param current: the path about to be replaced: a home directory, its `.ssh`, the parent of all homes, or a key file
    :param restored: the restored copy, before it is moved into place
    """
    if os.path.basename(current) == KEYS and os.path.basename(os.path.dirname(current)) == FOLDER:
        added = _merge_file(os.path.dirname(current), os.path.dirname(restored), (KEYS,))
        return [_action(added, current)] if added else []
    restored = _link_target(current, restored)
    if not os.path.isdir(restored):
        return []
    locations: list[tuple[str, ...]] = [_keys_location(current)]
    if not os.path.isdir(current) or os.path.islink(current):
        return []
    locations += [
        (name, FOLDER, KEYS) for name in sorted(os.listdir(current)) if os.path.isdir(os.path.join(restored, name))
    ]
    actions = []
    for names in locations:
        if added := _merge_file(current, restored, names):
            actions.append(_action(added, os.path.join(current, *names)))
    return actions


def lockout_risk(current: str, restored: str) -> str:
    """Return why SSH logins would fail if a restored symlink replaced a directory with SSH keys, or "" if not.

    :param current: the directory about to be replaced
    :param restored: the restored copy, before it is moved into place
    """
    if not os.path.islink(restored) or not os.path.isdir(current) or os.path.islink(current):
        return ""
    target = _link_target(current, restored)
    users = [name for name in sorted(os.listdir(current)) if os.path.isfile(os.path.join(current, name, FOLDER, KEYS))]
    keys_file = os.path.join(current, *_keys_location(current))
    linked = f"the backup contains a symlink to {target}"
    if not os.path.isdir(target):
        return f"{linked}, which does not exist on this node" if users or os.path.isfile(keys_file) else ""
    missing = [name for name in users if not os.path.isdir(os.path.join(target, name))]
    return f"{linked}, which has no {', '.join(missing)} on this node" if missing else ""


def _keys_location(current: str) -> tuple[str, ...]:
    """Return the path components of `authorized_keys`, relative to a home directory or its `.ssh`."""
    return (KEYS,) if os.path.basename(current) == FOLDER else (FOLDER, KEYS)


def _link_target(current: str, restored: str) -> str:
    """Return where the symlink `restored` will point once it replaces `current`; `restored` if it is not a symlink."""
    return os.path.join(os.path.dirname(current), os.readlink(restored)) if os.path.islink(restored) else restored


def _action(count: int, path: str) -> str:
    return f"keep {count} current SSH key(s) in {path}"


def _merge_file(current: str, restored: str, names: tuple[str, ...]) -> int:
    """Add the missing lines to one key file below `restored`, and return how many were added."""
    old = os.path.join(current, *names)
    new = os.path.join(restored, *names)
    # A symlink could point to a file that the user is not allowed to read or write.
    prefixes = [(top, *names[:depth]) for top in (current, restored) for depth in range(1, len(names) + 1)]
    if not os.path.isfile(old) or any(os.path.islink(os.path.join(*prefix)) for prefix in prefixes):
        return 0
    before = files.read(old) or ""
    saved = files.read(new) or ""
    missing = [line for line in before.splitlines() if line.strip() and line not in saved.splitlines()]
    if missing:
        folder = os.path.dirname(new)
        if not os.path.isdir(folder):
            parent = os.stat(os.path.dirname(old))
            os.mkdir(folder, 0o700)
            os.chown(folder, parent.st_uid, parent.st_gid)
        owner = os.stat(old)
        files.write(new, "\n".join([*saved.splitlines(), *missing]) + "\n", 0o600)
        os.chown(new, owner.st_uid, owner.st_gid)
    return len(missing)
