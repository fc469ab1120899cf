"""
Digests of Salt modules. A node's modules are up to date if its digest equals the master's.

This module must not import other omega modules: it runs before a sync, and Python would keep using the old versions.
"""

from __future__ import annotations

import hashlib
import os
from collections.abc import Iterable, Iterator

# The files that `saltutil.sync_all` copies (salt/utils/extmods.py).
SUFFIXES = (".py", ".pyx", ".so", ".zip")


def served(roots: list[str]) -> str:
    """
    Return the digest of the modules on the master's file server.

    :param roots: the ``file_roots`` of one environment; as in Salt, the first root that has a file wins
    :return: a hexadecimal string; empty if a file cannot be read or is being replaced
    """
    return _digest((name[1:], path) for root in roots for name, path in _folders(root) if name.startswith("_"))


def synced(folder: str) -> str:
    """
    Return the digest of a minion's synced modules.

    :param folder: the minion's ``extension_modules`` option
    :return: hexadecimal string, the same as `served` for the same modules; empty if a file cannot be read
    """
    return _digest(_folders(folder))


def _folders(path: str) -> Iterator[tuple[str, str]]:
    if os.path.isdir(path):
        yield from ((entry.name, entry.path) for entry in os.scandir(path) if entry.is_dir())


def _digest(folders: Iterable[tuple[str, str]]) -> str:
    digest, files = hashlib.sha256(), dict[tuple[str, str], str]()
    try:
        for kind, folder in folders:
            for parent, _, names in os.walk(folder, followlinks=True):
                for name in names:
                    if name.endswith(SUFFIXES):
                        path = os.path.join(parent, name)
                        files.setdefault((kind, os.path.relpath(path, folder)), path)
        for kind, name in sorted(files):
            with open(files[kind, name], "rb") as file:
                content = file.read()
            digest.update(f"{kind}/{name}\0{len(content)}\0".encode() + content)
    except OSError:
        return ""
    return digest.hexdigest()
