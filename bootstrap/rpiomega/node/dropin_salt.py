"""Reads Salt's effective configuration with Salt's own loader, and finds the files that override ours."""

from __future__ import annotations

import json
import os
from typing import Any

from omega.core import files, layout
from omega.core.dropin import Override
from omega.core.files import BACKUP_SUFFIX
from rpiomega.node import salt_onedir
from rpiomega.node.board import Board
from rpiomega.node.errors import StepError

TIMEOUT = 120.0  # seconds; an old board needs about twenty to import Salt
# Keys that select a minion's master and how it is used. A file with only these keys is left over from an earlier setup.
LEFTOVER = {
    "append_domain",
    "file_client",
    "file_roots",
    "hash_type",
    "id",
    "master",
    "master_alive_interval",
    "master_failback",
    "master_failback_interval",
    "master_finger",
    "master_port",
    "master_shuffle",
    "master_tries",
    "master_type",
    "pillar_roots",
    "publish_port",
    "random_master",
    "startup_states",
    "use_master_when_local",
    "verify_master_pubkey_sign",
}
# Runs in Salt's Python and reads the configuration as Salt does, but with `text` as the content of our file, which may
# not exist yet. Salt reads the main file, default_include in the order of names, then `include`
# (salt/config/__init__.py, minion_config).
_QUERY = """
import fnmatch, glob, json, logging, os, sys
import salt.config as config
logging.disable(logging.CRITICAL)
for name in [name for name in os.environ if name.startswith("SALT_")]:
    del os.environ[name]
role, main, ours, text, keys = json.loads(sys.argv[1])
read, files, errors = config._read_conf_file, [], []
def reading(path):
    if path == ours and text is not None:
        found = config.salt.utils.yaml.safe_load(text) or {}
    elif path.endswith("_schedule.conf"):
        found = {}
    else:
        try:
            found = read(path)
        except Exception as error:
            errors.append([path, " ".join(str(error).split())])
            found = {}
    files.append([path, sorted(map(str, found)), {key: found[key] for key in keys if key in found}])
    return found
class Globs:
    @staticmethod
    def glob(pattern):
        found = glob.glob(pattern)
        return found + [ours] * (text is not None and fnmatch.fnmatch(ours, pattern) and ours not in found)
config._read_conf_file, config.glob = reading, Globs
opts = getattr(config, role + "_config")(main)
print(json.dumps({"files": files, "errors": errors, "values": {key: opts.get(key) for key in keys}}, default=str))
"""


def python(board: Board, kind: str) -> str:
    """Return the path of the Python that runs Salt, an empty string if Salt is not installed yet."""
    path = salt_onedir.PYTHON if kind == "onedir" else f"{layout.SALT_VENV}/bin/python"
    return board.path(path) if board.exists(path) else ""


def read(board: Board, program: str, role: str, ours: str, text: str | None, keys: list[str]) -> dict[str, Any]:
    """Return Salt's effective ``values``, and its ``files`` in read order, each as [path, all keys, {key: value}].

    :param role: minion or master
    :param ours: the path of our file; Salt reads `text` in its place unless `text` is None
    :param keys: the settings to return
    :raises StepError: if Salt cannot read a file, or does not include ours
    """
    asked = [role, board.path(f"/etc/salt/{role}"), board.path(ours), text, [*keys, "default_include"]]
    result = board.shell.run([program, "-W", "ignore", "-c", _QUERY, json.dumps(asked)], timeout=TIMEOUT)
    lines = [line for line in result.output.splitlines() if line.startswith('{"files"')]
    if result.code or not lines:
        raise StepError(f"Salt cannot read /etc/salt/{role}: {result.last}", f"see `salt-{role} -l debug` on the board")
    found = json.loads(lines[-1])
    cut = "" if board.live else board.root.rstrip("/")
    for item in found["files"]:
        item[0] = item[0][len(cut) :] if item[0].startswith(cut) else item[0]
    if found["errors"]:
        path, error = found["errors"][0]
        cause = f"Salt cannot read {path[len(cut) :] if path.startswith(cut) else path}: {error[:200]}"
        raise StepError(cause, "correct that file or move it away, then run the bootstrap again")
    if text is not None and ours not in [path for path, _, _ in found["files"]]:
        pattern = found["values"]["default_include"]
        cause = f"Salt does not read {ours}: default_include in /etc/salt/{role} is {pattern}"
        raise StepError(cause, f"remove default_include from /etc/salt/{role}, then run the bootstrap again")
    return found


def overrides(found: dict[str, Any], keys: list[str], ours: str) -> list[Override]:
    """Return the `keys` of our file that are overridden, each with the last other file that sets it."""
    desired: dict[str, Any] = next((values for path, _, values in found["files"] if path == ours), {})
    overridden = []
    for key in keys:
        now = found["values"].get(key)
        if key in desired and not _has(now, desired[key]):
            # Lists are concatenated across files, so the other file may be read before ours.
            by = [path for path, _, values in found["files"] if key in values and path != ours]
            overridden.append(Override(key, _shown(desired[key]), _shown(now), by[-1] if by else ""))
    return overridden


def leftovers(found: dict[str, Any], overridden: list[Override], ours: str) -> list[str]:
    """Return the drop-ins that are read after ours, set a key of `overridden`, and contain only LEFTOVER keys.

    The minion's main configuration file is never included.
    """
    paths = [path for path, _, _ in found["files"]]
    after = found["files"][paths.index(ours) + 1 :] if ours in paths else []
    keys, folder = {item.key for item in overridden}, os.path.dirname(ours)
    return [
        path
        for path, names, _ in after
        if os.path.dirname(path) == folder and keys & set(names) and set(names) <= LEFTOVER
    ]


def override_error(item: Override, ours: str) -> StepError:
    """Return the error for an overridden setting."""
    return StepError(item.message(ours), f"{item.hint(ours)}, then run the bootstrap again")


def retire(board: Board, path: str) -> str:
    """Rename a file so that Salt ignores it; return the new path."""
    kept = files.free_name(path + BACKUP_SUFFIX, exists=board.exists)
    os.rename(board.path(path), board.path(kept))
    return kept


def _has(now: Any, desired: Any) -> bool:
    """Return whether a setting has the desired value. A list may have extra trailing items, a mapping extra keys."""
    if isinstance(desired, dict):
        return isinstance(now, dict) and all(_has(now.get(key), value) for key, value in desired.items())
    if isinstance(desired, list):
        return isinstance(now, list) and now[: len(desired)] == desired
    return now == desired


def _shown(value: Any) -> str:
    return value if isinstance(value, str) else json.dumps(value)
