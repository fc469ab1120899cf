"""Restores the files that a site file names, on a workstation that has lost them.

The master has a copy of each. The exception is the private key `users.identity`, which never leaves the workstation.
"""

from __future__ import annotations

import os
from collections.abc import Callable
from pathlib import Path

from omega.board.formula.installation import WIFI_SECRET
from omega.system import files
from rpiomega.site import app_list, selection
from rpiomega.site.document import APPS, IDENTITY, KNOWN_HOSTS, flatten, named_files, settings, with_values

RESTORED = "restored"  # a folder beside the site file, for files that used to be outside the site file's folder

# (key in the site file, file name) -> the content of the master's copy; empty if there is no copy
ReadCopy = Callable[[str, str], bytes]


def restore(text: str, folder: Path, read_copy: ReadCopy, trusted: bool, say: Callable[[str], object]) -> str:
    """Write the missing files that a site file names. Return its text, with any paths that had to change.

    :param folder: the folder of the site file
    :param trusted: the site file is the workstation's own, and stays unchanged. A site file from an archive must not
        choose paths outside `folder`
    :param say: receives a line for each file and each change
    """
    for key, value in named_files(text).items():
        path = folder / os.path.expanduser(value)
        # Also if the file exists: the bootstrap would send it to the master.
        if not trusted and (os.path.isabs(value) or any(part.startswith((".", "~")) for part in Path(value).parts)):
            path = folder / RESTORED / path.name
            text = with_values(text, {key: f"{RESTORED}/{path.name}"})
        if os.path.exists(path):
            continue
        data = read_copy(key, path.name)
        if not data:
            say(f"{key}: there is no saved copy of {value}: provide {path}, or change the site file")
            continue
        write_private(path, data)
        if key == WIFI_SECRET and path.resolve().is_relative_to(folder.resolve()):
            selection.ignore_in_git(folder, (f"/{path.resolve().relative_to(folder.resolve())}",))
        say(f"{key}: restored {path}")
    if trusted:
        return text
    if names := list(settings(text).get(APPS, {})):  # outdated, and their permissions may name files of this machine
        for name in names:
            text = app_list.without_entry(text, name)
        say("apps: when the master runs again, `rpiomega site add --from MASTER` returns the list and the projects")
    values = flatten(settings(text))
    identity = values.get(IDENTITY)
    known_hosts = values.get(KNOWN_HOSTS)
    if identity and not os.path.exists(folder / os.path.expanduser(identity)):
        text = with_values(text, {IDENTITY: ""})
        say(f"users.identity: {identity} does not exist on this machine; ssh uses your default keys")
    if known_hosts and not os.path.isdir((folder / os.path.expanduser(known_hosts)).parent):
        text = with_values(text, {KNOWN_HOSTS: f"{RESTORED}/known_hosts"})
        (folder / RESTORED).mkdir(parents=True, exist_ok=True)
        say(f"users.known_hosts: {known_hosts} does not exist on this machine; host keys go to {folder / RESTORED}")
    return text


def with_disk(text: str, node: str, disk: str) -> str:
    """Return a site file's text with the backup disk at the path `disk` on `node`."""
    return with_values(text, {"backup.disk": disk, "backup.node": node})


def set_disk(site_file: Path, node: str, disk: str) -> None:
    """Change a site file as `with_disk` does."""
    path = str(site_file.resolve())
    files.write(path, with_disk(site_file.read_text(encoding="utf-8"), node, disk), files.mode_of(path) or 0o644)


def write_private(path: Path, data: bytes) -> None:
    """Write a file atomically with mode 0600, and create its folder."""
    path.parent.mkdir(parents=True, exist_ok=True)
    with files.replacing(str(path.absolute())) as stream:
        stream.write(data)
