"""Names many nodes in one line."""

from __future__ import annotations

from collections.abc import Collection, Iterable

MAX_LISTED_NODES = 12  # for more nodes, a command prints a summary with the exceptions
_SAMPLE = 3  # names that stand for a longer list


def node_list(names: Iterable[str], among: Collection[str] = ()) -> str:
    """Return ``a, b, c``; for many names ``a, b, c and 17 more``.

    :param among: all nodes in question, for ``all nodes`` and ``all nodes but d``
    """
    names = list(names)
    left_out = sorted(set(among) - set(names))
    if len(among) > 1 and not left_out:
        return "all nodes"
    if len(names) <= MAX_LISTED_NODES:
        return ", ".join(names)
    if 0 < len(left_out) <= MAX_LISTED_NODES:
        return f"all nodes but {', '.join(left_out)}"
    return f"{', '.join(names[:_SAMPLE])} and {len(names) - _SAMPLE} more"
