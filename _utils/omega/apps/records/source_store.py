"""
The source files of the last successful `rpiomega deploy` of each app and stack, on the master.

They are among its earlier records: private, in the master's backups, in no pillar, and deleted by `rm --volumes`.
"""

from __future__ import annotations

import contextlib
import glob
import os
from dataclasses import asdict, dataclass, field, replace
from typing import Optional

from omega.apps.records import record_store
from omega.system import files, formats, schema

MAX_TOTAL = 16 << 20  # bytes, of all projects; the master's archive holds 32 MiB
_FILES = "sources.json"
_SUMMARY = "sources-summary.json"
_OUTLINE = "outline.json"


@dataclass(frozen=True)
class SourceSummary:
    """
    What a workstation compares its copy of a project with.

    :param digest: of the files and the owner's answers; "" from the start of a deployment until its success
    :param required: the paths in the site folder without which the project would deploy with something empty
    :param variables: likewise, the variables of the shell
    :param files: {name: digest} of the files of the last deployment, from its start; {} if they are not known
    :param author: of that deployment, as in `history.HistoryEntry`
    """

    digest: str = ""
    required: list[str] = field(default_factory=list)
    variables: list[str] = field(default_factory=list)
    files: dict[str, str] = field(default_factory=dict)
    author: str = ""


def save(secrets: str, name: str, text: str, summary: SourceSummary) -> bool:
    """Replace the source files of a project, which are opaque `text`. Return False if there is no room for them."""
    path = record_store.history_path(secrets, name, _FILES)
    others = set(glob.glob(record_store.history_path(secrets, "*", _FILES))) - {path}
    has_room = sum(map(os.path.getsize, others)) + len(text) <= MAX_TOTAL
    record_store.create_history(secrets, name)
    if has_room:
        files.write(path, text, 0o600, secrets)
    else:
        files.remove(path)
    _write_summary(secrets, name, summary)
    return has_room


def read(secrets: str, name: str) -> Optional[str]:
    """Return the text that `save` has stored; None if there is none."""
    return files.read(record_store.history_path(secrets, name, _FILES))


def read_names(secrets: str) -> list[str]:
    """Return the deployed apps and stacks."""
    return list(record_store.read_all(secrets))


def read_summary(secrets: str, name: str) -> SourceSummary:
    """Return the summary of a project; an empty one if it has none. Raise `record_store.DamagedRecord`."""
    path = record_store.history_path(secrets, name, _SUMMARY)
    text = files.read(path)
    if text is None:
        return SourceSummary()
    try:
        summary: SourceSummary = schema.decode(SourceSummary, formats.SOURCES_SUMMARY.loads(text, path), "summary")
    except ValueError:
        hint = "make sure that this checkout has the project's newest files, then delete it"
        raise record_store.DamagedRecord(path, hint) from None
    return summary


def clear_digest(secrets: str, name: str, digests: Optional[dict[str, str]] = None, author: str = "") -> None:
    """
    Make every copy of a project count as changed. A deployment that fails may still leave its version running.

    :param digests: like `author`, the `SourceSummary.files` of the deployment that begins
    """
    record_store.create_history(secrets, name)
    summary = replace(read_summary(secrets, name), digest="", files=digests or {}, author=author)
    _write_summary(secrets, name, summary)


def save_outline(secrets: str, name: str, text: str) -> None:
    """Keep a record that has only a project's source and the names of its images. It outlasts `rm`."""
    record_store.create_history(secrets, name)
    files.write(record_store.history_path(secrets, name, _OUTLINE), text, 0o600, secrets)


def read_outline(secrets: str, name: str) -> Optional[record_store.StackRecord]:
    """Return the record of `save_outline`, or None. A damaged one has no `source`, so it matches no project."""
    text = files.read(record_store.history_path(secrets, name, _OUTLINE))
    if text is None:
        return None
    with contextlib.suppress(record_store.DamagedRecord):
        if isinstance(record := record_store.parse(text, name), record_store.StackRecord):
            return record
    return record_store.StackRecord(0.0, 0)


def _write_summary(secrets: str, name: str, summary: SourceSummary) -> None:
    text = formats.SOURCES_SUMMARY.dumps(asdict(summary))
    files.write(record_store.history_path(secrets, name, _SUMMARY), text, 0o600, secrets)
