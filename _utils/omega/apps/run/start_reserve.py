"""
Space that lets the apps start on a full card.

Docker writes a few small files to start a container. Under plain Compose, the containers get the blocks that their stop
has just freed. Ours start later, when the logs have taken those.
"""

from __future__ import annotations

import os

from omega.apps.run import journal
from omega.system import files, layout

NAME = "_start"  # for `journal.reserve_space`; no app has this name
PLENTY = 10  # times the reserve


def refill() -> None:
    """Occupy the reserve, unless the card is nearly full."""
    if os.path.isdir(layout.APP_RELEASES) and files.free_bytes(layout.APP_RELEASES) > PLENTY * journal.RESERVE:
        journal.reserve_space(NAME)


def release_if_full() -> None:
    """Free the reserve if the card has less than that left. Raise OSError."""
    if files.free_bytes(layout.APP_RELEASES) < journal.RESERVE:
        journal.free_reserve(NAME)
