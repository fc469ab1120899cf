"""The kept snapshots in this node's pool: data that a replicated app no longer has. Only the owner deletes them."""

from __future__ import annotations

import glob
import os
import re
import time
from dataclasses import dataclass

from omega.apps.node import runtime
from omega.core import layout
from omega.core.schema import Name

NAME_FORMAT = "kept-%Y%m%d-%H%M%S"


@dataclass(frozen=True)
class KeptSnapshot:
    """
    A kept snapshot.

    :param time: the Unix time at which it was set aside
    :param version: the ID of the version that wrote it. It is from the app's folder, and so untrusted
    :param node: "" in a node's own answer
    """

    app: Name
    name: Name
    time: float
    version: str = ""
    node: Name = ""

    @property
    def path(self) -> str:
        """The read-only directory on its node."""
        return f"{layout.POOL}/{self.app}/{self.name}"


def read_all() -> list[KeptSnapshot]:
    """Return the kept snapshots of all apps, also of removed ones."""
    snapshots = []
    for path in glob.glob(f"{layout.POOL}/*/kept-*"):
        app, name = path.split("/")[-2:]
        dated = re.match(r"kept-\d{8}-\d{6}", name)
        kept_at = time.mktime(time.strptime(dated[0], NAME_FORMAT)) if dated else os.path.getmtime(path)
        snapshots.append(KeptSnapshot(app, name, kept_at, runtime.read_data_state(path).version))
    return snapshots
