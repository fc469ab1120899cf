"""Findings about the stored files that a node can no longer read, for `rpiomega status` and `rpiomega doctor`."""

from __future__ import annotations

from collections.abc import Iterator

from omega.health.facts.stored_files import JOURNAL, KEPT, LIST, RECORD, STATE, DamagedFile
from rpiomega.output.finding import Finding

GUIDE = "`rpiomega help formats damaged-files`"
_CONSEQUENCES = {
    RECORD: "no command changes its app or stack",
    LIST: "what it lists is unknown",
    KEPT: "`rpiomega kept ls` lacks its data",
    JOURNAL: "an interrupted operation cannot finish",
    STATE: "its stopped services and finished jobs will start again",
}


def check(node: str, damaged: list[DamagedFile]) -> Iterator[Finding]:
    """Yield a finding for each file."""
    for file in damaged:
        message = f"{file.path} is damaged, so {_CONSEQUENCES[file.kind]}"
        yield Finding(node, "damaged-file", "error", message, _hint(node, file))


def _hint(node: str, file: DamagedFile) -> str:
    if file.copy:
        return f"rpiomega ssh {node} -- sudo cp -p {file.copy} {file.path}"
    if file.kind in (RECORD, LIST):
        return f"rpiomega restore file {node}:{file.path}; without a backup, see {GUIDE}"
    if file.kind == STATE:
        return f"rpiomega restart {file.path.split('/')[-2]}"
    return f"see {GUIDE}"
