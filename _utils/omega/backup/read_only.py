"""
Paths of a node that containers only read, such as photos that people copy there. Performs no I/O.

The owner decides about each one at its deployment. A path about which nobody has decided is a finding.
"""

from __future__ import annotations

from collections.abc import Iterator

from omega.backup.facts import remote_reason
from omega.backup.groups import NODE_PATHS, PlanDraft, SkippedItem
from omega.system.service_data import within


def left_out(draft: PlanDraft) -> Iterator[SkippedItem]:
    """Yield the read-only paths that are in no other part of the plan."""
    facts = draft.facts
    binds = [volume.name for volume in facts.volumes]
    elsewhere = [*binds, *draft.separate, *draft.opted_out, *draft.settings.paths, facts.docker_root, *NODE_PATHS]
    for path, is_saved in sorted(facts.read_only.items()):
        if any(within(path, other) for other in elsewhere):
            continue
        if reason := remote_reason(facts.file_system_type(path)):
            yield SkippedItem(path, reason)
        elif is_saved is False:
            yield SkippedItem(path, "mounted read-only, and left out at your wish")
        else:
            hint = f'set `backup.volumes` to {{{path}: hot}} to save it, or to {{{path}: "no"}}'
            yield SkippedItem(path, "it is mounted read-only, and you have not said whether to save it", hint)
