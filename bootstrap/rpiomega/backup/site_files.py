"""The site file and the files that it names, for a workstation that has lost them.

The master has a copy of each, so they are in its backup. The private key of `users.identity` never leaves the
workstation.
"""

from __future__ import annotations

import base64
import json
import os
from collections.abc import Callable
from pathlib import Path
from typing import Any

import yaml

from rpiomega.backup import master
from rpiomega.backup.reading import Reader
from rpiomega.node.steps.formula import CA_BUNDLE, SITE_FILES, WIFI_SECRET
from rpiomega.node.steps.inventory import SERVED
from rpiomega.node.steps.master_restore import MasterFile
from rpiomega.site.document import TOP

ARCHIVE = "consul.archive"
RESTORED = "restored"  # a folder beside the site file, for files whose former place was outside of that one


def saved_copies(files: list[MasterFile]) -> Callable[[str, str], bytes | None]:
    """Return a function (key of the site file, file name) -> the content of the master's copy, None if it has none."""
    contents = {item.path: item.content for item in files}
    return lambda key, name: base64.b64decode(contents.get(f"{SITE_FILES}/{key}") or "") or None


def from_backup(reader: Reader, found: master.Found) -> Callable[[str, str], bytes | None]:
    """Return a function as `saved_copies` does, which also reads Consul's archive from the master's snapshot."""

    def content(key: str, name: str) -> bytes | None:
        if key != ARCHIVE:
            return saved_copies(found.files)(key, name)
        place = (found.row["id"], f"{SERVED}/{name}")
        return reader.read(found.name, "dump", *place) if reader.listing(found.name, *place) else None

    return content


def restore(
    text: str, base: Path, content: Callable[[str, str], bytes | None], own: bool, say: Callable[[str], object]
) -> str:
    """Write the missing files that a site file names; return its text, with the paths that had to change.

    :param base: the folder of the site file
    :param content: of `saved_copies` or `from_backup`
    :param own: the site file is the workstation's, and stays as it is. One from a backup is not trusted to name places
        outside `base`
    :param say: gets a line for each file and each change
    """
    for key in (ARCHIVE, CA_BUNDLE, WIFI_SECRET):
        value = _value(text, key)
        if not value or os.path.exists(path := base / os.path.expanduser(value)):
            continue
        if (data := content(key, path.name)) is None:
            say(f"{key}: the backup has no copy of this file: put it there, or change the site file")
            continue
        if not own and (os.path.isabs(value) or any(part.startswith((".", "~")) for part in Path(value).parts)):
            path = base / RESTORED / path.name
            text = _changed(text, key, f"{RESTORED}/{path.name}")
        path.parent.mkdir(parents=True, exist_ok=True)
        part = path.with_name(f"{path.name}.part")
        part.touch(0o600)
        part.write_bytes(data)
        part.replace(path)
        say(f"{key}: {path} written from the backup")
    if own:
        return text
    identity, known_hosts = (_value(text, f"users.{name}") for name in ("identity", "known_hosts"))
    if identity and not os.path.exists(base / os.path.expanduser(identity)):
        text = _changed(text, "users.identity", "")
        say(f"users.identity: there is no {identity} here, so ssh uses your default keys; or name your key there")
    if known_hosts and not os.path.isdir((base / os.path.expanduser(known_hosts)).parent):
        text = _changed(text, "users.known_hosts", f"{RESTORED}/known_hosts")
        (base / RESTORED).mkdir(parents=True, exist_ok=True)
        say(f"users.known_hosts: there is no {known_hosts} here, so host keys are kept in {base / RESTORED}")
    return text


def _node(text: str, key: str) -> Any:
    node = yaml.compose(text, yaml.SafeLoader)
    for name in (TOP, *key.split(".")):
        pairs = node.value if isinstance(node, yaml.MappingNode) else ()
        node = next((value for label, value in pairs if label.value == name), None)
    return node


def _value(text: str, key: str) -> str:
    node = _node(text, key)
    return str(node.value) if node is not None and node.tag.endswith(":str") else ""


def _changed(text: str, key: str, value: str) -> str:
    """Return a site file with another value for a key that it has; comments and layout stay."""
    node = _node(text, key)
    end = len(text[: node.end_mark.index].rstrip())
    return text[: node.start_mark.index] + json.dumps(value) + text[end:]
