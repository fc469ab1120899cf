"""Finds the newest generation of a node's repository in the bucket; see `omega.core.generations`."""

from __future__ import annotations

from omega.core.generations import prefix
from rpiomega.backup.account import Account

MAX_GENERATION = 100  # a node can create any number of folders below its own prefix


def newest_generation(account: Account, bucket: str, node: str, known: int = 1) -> int:
    """Return the newest generation that has files, hidden files included; at least `known`. Raise B2Error."""
    generation = known
    while generation < MAX_GENERATION and account.call(
        "has_files", f"bucket {bucket}", name=bucket, prefix=prefix(node, generation + 1)
    ):
        generation += 1
    return generation
