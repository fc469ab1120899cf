"""Clear the cache of the Salt master's file server (salt/fileserver/roots.py)."""

from __future__ import annotations

import glob
import os

from omega.system import files


def clear_cache(cache: str) -> None:
    """
    Clear the cache after the formula has switched to another revision.

    The master caches its file list for 20 s (fileserver_list_cache_time), during which minions would miss new modules.
    It also caches each file's hash with an mtime that it reads after the content: a request during the switch can pair
    the old hash with the new mtime, and minions would then keep the old file permanently.

    :param cache: the master's `cachedir`
    """
    files.discard_tree(os.path.join(cache, "roots", "hash"))
    for path in glob.glob(f"{glob.escape(cache)}/file_lists/roots/*.p"):  # keep the lock file in that directory
        files.remove(path)
