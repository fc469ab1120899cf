"""Finds the newest generation of a node's repository on a target; see `omega.repository.generations`."""

from __future__ import annotations

from omega.backup.disk import list_disk_repositories
from omega.repository.generations import prefix
from rpiomega.backup.account import Account
from rpiomega.errors import about_node
from rpiomega.remote.session import Session

MAX_GENERATION = 100  # a node can create any number of folders below its own prefix


def newest_generation(account: Account, bucket: str, node: str, known: int = 1) -> int:
    """Return the newest generation that has files, hidden files included; at least `known`. Raise B2Error."""
    generation = known
    while generation < MAX_GENERATION and account.call(
        "has_files", f"bucket {bucket}", name=bucket, prefix=prefix(node, generation + 1)
    ):
        generation += 1
    return generation


def list_disk(session: Session) -> list[str]:
    """Return the names of the repositories on the site's backup disk. Raise NodeError if the disk is unavailable."""
    site = session.site
    with about_node(site.backup_node):
        return session.node(site.backup_node).query(list_disk_repositories, site.backup.disk, site.cluster)
