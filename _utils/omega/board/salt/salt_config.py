"""Reads Salt's effective configuration with Salt's own loader, and refuses overridden or unsafe settings."""

from __future__ import annotations

import json
from typing import Any

from omega.agent.board import Board
from omega.board.salt import salt_onedir
from omega.system import layout, process
from omega.system.errors import Failure

TIMEOUT = 120.0  # seconds; an old board needs about twenty to import Salt
PYTHONS = {"onedir": salt_onedir.PYTHON, "pip": f"{layout.SALT_VENV}/bin/python"}
# Master options that must not be set, with what each allows (docs.saltproject.io, "Configuring the Salt Master").
_ACCEPTS_KEYS = "accepts minion keys that nobody has verified"
UNSAFE = {
    "auto_accept": _ACCEPTS_KEYS,
    "autosign_file": _ACCEPTS_KEYS,
    "autosign_grains_dir": _ACCEPTS_KEYS,
    "open_mode": "gives any machine the secrets of any node",
    "file_recv": "lets every minion write files on the master",
    "pillar_opts": "gives every minion the master's configuration",
    "peer": "lets minions run functions on other nodes",
    "peer_run": "lets minions run functions on the master",
    "on_demand_ext_pillar": "lets every minion run external pillars with its own arguments",
}
_DEFAULT_ON_DEMAND = {"libvirt", "virtkey"}  # salt/config/__init__.py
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
    :raises Failure: if Salt cannot read its configuration, or our file sets one of `keys` to no effect; if one of
        `keys` is in UNSAFE and is set
    """
    if not board.exists(PYTHONS[kind]):
        return {}
    desired, effective = _read(board, kind, role, keys)
    for key in keys:
        if key in desired and not _includes(effective[key], desired[key]):
            cause = f"{key} of {_own_file(role)} is overridden: it is {effective[key]} instead of {desired[key]}"
            raise Failure(cause, remove_hint(role, key))
    if unsafe := _unsafe(desired, effective):
        raise Failure(*describe_unsafe(unsafe))
    return effective


def unsafe_master_settings(board: Board) -> list[str]:
    """Return the keys of UNSAFE that are in effect; [] if the board is not a master, or Salt cannot read its files."""
    kind = next((kind for kind, python in PYTHONS.items() if board.exists(python)), "")
    if not kind or not board.exists(layout.MASTER_CONFIG):
        return []
    try:
        return _unsafe(*_read(board, kind, "master", list(UNSAFE)))
    except Failure:  # the master cannot start either, which `rpiomega status` reports
        return []


def describe_unsafe(keys: list[str]) -> tuple[str, str]:
    """Return (message, hint) for these keys of UNSAFE."""
    effects = "; ".join(f"{key} {UNSAFE.get(key, 'is set')}" for key in keys)
    search = f"sudo grep -rE '^({'|'.join(keys)}):' /etc/salt/master /etc/salt/master.d"
    hint = (
        f"on the master, remove each setting that is not in rpiomega.conf (`{search}`), run `sudo systemctl restart "
        "salt-master`, and delete the keys in `sudo salt-key -L` that you do not know"
    )
    return f"the Salt master's configuration is unsafe: {effects}", hint


def _unsafe(desired: dict[str, Any], effective: dict[str, Any]) -> list[str]:
    """Return the keys of UNSAFE that have a value other than Salt's default or the one in our file."""
    values = {
        **effective,
        "on_demand_ext_pillar": set(effective.get("on_demand_ext_pillar") or ()) - _DEFAULT_ON_DEMAND,
    }
    return [key for key in UNSAFE if values.get(key) and values[key] != desired.get(key)]


def _own_file(role: str) -> str:
    return f"/etc/salt/{role}.d/rpiomega.conf"


def _read(board: Board, kind: str, role: str, keys: list[str]) -> tuple[dict[str, Any], dict[str, Any]]:
    """Return (the values in our file, the effective values of `keys`). Raise Failure if Salt cannot read them."""
    main = f"/etc/salt/{role}"
    files = [board.path(main), board.path(_own_file(role))]
    command = [board.path(PYTHONS[kind]), "-I", "-W", "ignore", "-c", _QUERY, role, *files, *keys]
    result = process.logged(command, timeout=TIMEOUT)
    lines = [line for line in result.stdout.splitlines() if line.startswith('{"desired"')]
    if result.returncode or not lines:
        raise Failure(f"Salt cannot read {main}: {result.error}", f"see `salt-{role} -l debug` on the board")
    answer = json.loads(lines[-1])
    return answer["desired"], answer["effective"]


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
