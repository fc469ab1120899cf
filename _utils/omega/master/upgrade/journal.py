"""The upgrade lock, and the journal from which an interrupted upgrade is resumed. Both are files on the Salt master."""

from __future__ import annotations

import contextlib
import os
from collections.abc import Iterator
from typing import Any

from omega.master.upgrade.errors import RETRY, UpgradeError
from omega.system import files, formats, layout


class UpgradeJournal:
    """
    The state of an upgrade. The keys of `content`:

    - ``by``, ``components``, ``step``: shown to a second run, which is refused
    - ``nodes``: the unfinished nodes by name, each with ``drained``, ``boot_id`` (before a planned reboot) and
      ``ports`` (``{port: service}`` that were open before the upgrade)
    - ``rebalance``: tasks have been moved, and not moved back yet
    - ``node_finished_at``: when an incomplete upgrade last finished a node, in seconds since the epoch; otherwise 0
    """

    def __init__(self, content: dict[str, Any]):
        self.content = content

    @property
    def nodes(self) -> dict[str, dict[str, Any]]:
        """The entries of the unfinished nodes."""
        return self.content.get("nodes") or {}

    def update(self, **changes: Any) -> None:
        """Change keys of the journal, and write it to disk. Raise UpgradeError if that fails."""
        self.content = {**self.content, **changes}
        try:
            files.write(layout.UPGRADE_JOURNAL, formats.UPGRADE_JOURNAL.dumps(self.content), 0o600)
        except OSError as error:
            cause = f"cannot write {layout.UPGRADE_JOURNAL} on the master: {error.strerror}"
            raise UpgradeError("disk_space", cause, f"see `df -h` and `dmesg` there, then {RETRY}") from None

    def update_node(self, name: str, **changes: Any) -> None:
        """Create or change a node's entry."""
        self.update(nodes={**self.nodes, name: {**self.nodes.get(name, {}), **changes}})

    def remove_node(self, name: str) -> None:
        """Remove the entry of a finished node."""
        self.update(nodes={other: entry for other, entry in self.nodes.items() if other != name})


def read() -> dict[str, Any]:
    """Return the journal's content; empty if this master has never run an upgrade."""
    text = files.read(layout.UPGRADE_JOURNAL)
    return {} if text is None else formats.UPGRADE_JOURNAL.loads(text, layout.UPGRADE_JOURNAL)


@contextlib.contextmanager
def upgrade_lock(by: str, components: str) -> Iterator[UpgradeJournal]:
    """
    Hold the upgrade lock, and yield the journal. The kernel releases the lock if the process is killed.

    :param by: the user who runs the upgrade
    :param components: the components to upgrade, separated by commas
    :raises UpgradeError: kind ``locked``, another upgrade is running
    """
    os.makedirs(os.path.dirname(layout.UPGRADE_LOCK), mode=0o700, exist_ok=True)
    with open(layout.UPGRADE_LOCK, "a", encoding="utf-8") as file:
        files.lock(file, 0, lambda _: _locked_error())
        journal = UpgradeJournal(read())
        journal.update(by=by, components=components, step="plan")
        yield journal


def _locked_error() -> UpgradeError:
    cause = "another upgrade is running"
    if content := read():
        cause += f" ({content['components']}), started by {content['by']}, now at `{content['step']}`"
    return UpgradeError("locked", cause, f"wait until it has ended, then {RETRY}")
