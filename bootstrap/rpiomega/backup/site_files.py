"""Restores the files that a site file names, on a workstation that has lost them.

The master has a copy of each. The exception is the private key `users.identity`, which never leaves the workstation.
"""

from __future__ import annotations

import json
import os
from collections.abc import Callable
from pathlib import Path
from typing import Any, get_args

import yaml

from omega.core.files import replacing
from rpiomega.node.steps.formula import CA_BUNDLE, WIFI_SECRET
from rpiomega.site import selection
from rpiomega.site.document import TOP
from rpiomega.site.values import Architecture

CONSUL_IMAGE = "consul.archive"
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
    archives = [f"{CONSUL_IMAGE}.{architecture}" for architecture in get_args(Architecture)]
    for key in (CONSUL_IMAGE, *archives, CA_BUNDLE, WIFI_SECRET):
        value = _get(text, key)
        path = folder / os.path.expanduser(value)
        if not value or os.path.exists(path):
            continue
        data = read_copy(key, path.name)
        if not data:
            say(f"{key}: there is no saved copy of {value}: provide the file, or change the site file")
            continue
        if not trusted and (os.path.isabs(value) or any(part.startswith((".", "~")) for part in Path(value).parts)):
            path = folder / RESTORED / path.name
            text = _set(text, key, f"{RESTORED}/{path.name}")
        write_private(path, data)
        if key == WIFI_SECRET and path.resolve().is_relative_to(folder.resolve()):
            selection.ignore_in_git(folder, (f"/{path.resolve().relative_to(folder.resolve())}",))
        say(f"{key}: restored {path}")
    if trusted:
        return text
    identity, known_hosts = _get(text, "users.identity"), _get(text, "users.known_hosts")
    if identity and not os.path.exists(folder / os.path.expanduser(identity)):
        text = _set(text, "users.identity", "")
        say(f"users.identity: {identity} does not exist on this machine; ssh uses your default keys")
    if known_hosts and not os.path.isdir((folder / os.path.expanduser(known_hosts)).parent):
        text = _set(text, "users.known_hosts", f"{RESTORED}/known_hosts")
        (folder / RESTORED).mkdir(parents=True, exist_ok=True)
        say(f"users.known_hosts: {known_hosts} does not exist on this machine; host keys go to {folder / RESTORED}")
    return text


def write_private(path: Path, data: bytes) -> None:
    """Write a file atomically with mode 0600, and create its folder."""
    path.parent.mkdir(parents=True, exist_ok=True)
    with replacing(str(path.absolute())) as stream:
        stream.write(data)


def _yaml_node(text: str, key: str) -> Any:
    node = yaml.compose(text, yaml.SafeLoader)
    for name in (TOP, *key.split(".")):
        pairs = node.value if isinstance(node, yaml.MappingNode) else ()
        node = next((value for label, value in pairs if label.value == name), None)
    return node


def _get(text: str, key: str) -> str:
    node = _yaml_node(text, key)
    return str(node.value) if node is not None and node.tag.endswith(":str") else ""


def _set(text: str, key: str, value: str) -> str:
    """Return the text with a new value for an existing key. Comments and layout are preserved."""
    node = _yaml_node(text, key)
    end = len(text[: node.end_mark.index].rstrip())
    return text[: node.start_mark.index] + json.dumps(value) + text[end:]
