"""Reads Salt's effective configuration with Salt's own loader, and checks that our file is not overridden."""

from __future__ import annotations

import json
from typing import Any

from omega.core import layout
from rpiomega.node import salt_onedir
from rpiomega.node.board import Board
from rpiomega.node.errors import StepError

TIMEOUT = 120.0  # seconds; an old board needs about twenty to import Salt
PYTHONS = {"onedir": salt_onedir.PYTHON, "pip": f"{layout.SALT_VENV}/bin/python"}
# Runs in Salt's Python. Prints the values of our file and the effective values.
_QUERY = """
import json, sys
import salt.config, salt.utils.yaml
role, main, ours, *keys = sys.argv[1:]
with open(ours) as stream:
    desired = salt.utils.yaml.safe_load(stream)
options = getattr(salt.config, role + "_config")(main)
print(json.dumps({"desired": desired, "effective": {key: options.get(key) for key in keys}}, default=str))
"""


def check_effective(board: Board, kind: str, role: str, keys: list[str]) -> dict[str, Any]:
    """Return the effective values of `keys`; {} if Salt is not installed yet. Our file must exist.

    :param kind: of Salt, ``onedir`` or ``pip``
    :param role: ``minion`` or ``master``
    :raises StepError: if Salt cannot read its configuration, or our file sets one of `keys` to no effect
    """
    if not board.exists(PYTHONS[kind]):
        return {}
    main, ours = f"/etc/salt/{role}", f"/etc/salt/{role}.d/rpiomega.conf"
    command = [board.path(PYTHONS[kind]), "-W", "ignore", "-c", _QUERY, role, board.path(main), board.path(ours), *keys]
    result = board.shell.run(command, timeout=TIMEOUT)
    lines = [line for line in result.output.splitlines() if line.startswith('{"desired"')]
    if result.code or not lines:
        raise StepError(f"Salt cannot read {main}: {result.last}", f"see `salt-{role} -l debug` on the board")
    answer = json.loads(lines[-1])
    desired, effective = answer["desired"], answer["effective"]
    for key in keys:
        if key in desired and not _includes(effective[key], desired[key]):
            cause = f"{key} of {ours} is overridden: it is {effective[key]} instead of {desired[key]}"
            raise StepError(cause, remove_hint(role, key))
    return effective


def remove_hint(role: str, key: str) -> str:
    """Return the hint for a setting of the owner that conflicts with ours."""
    search = f"sudo grep -r '^{key}' /etc/salt/{role} /etc/salt/{role}.d"
    return f"remove the other setting (`{search}`), then run the bootstrap again"


def _includes(effective: Any, desired: Any) -> bool:
    """Return whether a setting has the desired value. A list may have extra trailing items, a mapping extra keys."""
    if isinstance(desired, dict):
        return isinstance(effective, dict) and all(_includes(effective.get(key), item) for key, item in desired.items())
    if isinstance(desired, list):
        return isinstance(effective, list) and effective[: len(desired)] == desired
    return effective == desired
