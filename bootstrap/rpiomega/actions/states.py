"""Apply Salt states on one node, with that node's own `salt-call`."""

from __future__ import annotations

from collections.abc import Sequence

from rpiomega.errors import NodeError
from rpiomega.remote.node import Node
from rpiomega.remote.report import printable

TIMEOUT = 3600.0
# A number makes Salt wait for up to that many other state runs. With True, Salt 3008 queues the job and returns.
QUEUE = 10


def apply_states(node: Node, names: Sequence[str] = ()) -> None:
    """Apply the named states, by default the highstate. Raise NodeError if one fails or Salt cannot compile them."""
    mods = ",".join(names)
    states = node.call("state.apply", mods=mods or None, queue=QUEUE, detach=True, timeout=TIMEOUT)
    if isinstance(states, dict) and states:
        failed = [state for state in states.values() if state["result"] is False]
        errors = [f"{state.get('__id__', state.get('name'))}: {state['comment']}" for state in failed]
    elif isinstance(states, list) and states:  # errors of rendering
        errors = [str(error) for error in states]
    else:
        errors = [f"state.apply returned {states!r}"]
    for error in errors:
        node.on_event({"event": "log", "text": error})
    if errors:
        more = f" (and {len(errors) - 1} more)" if len(errors) > 1 else ""
        hint = f"on the node: sudo salt-call state.apply {mods}".strip()
        raise NodeError(printable(" ".join(errors[0].split())) + more, hint)
