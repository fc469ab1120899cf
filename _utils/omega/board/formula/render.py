"""
Render a revision of the formula for every node of the site, as the node's minion would.

This runs as a script, so that no module of the active revision is loaded. It reads a JSON request (``tree``,
``candidate``, ``master_config``) from standard input and writes a JSON list of errors to standard output. Secrets are
generated in a temporary directory; the cluster's real secrets are not touched.
"""

from __future__ import annotations

import ast
import copy
import importlib.machinery
import json
import logging
import os
import pathlib
import sys
import tempfile
import types
from typing import TYPE_CHECKING, Any

if TYPE_CHECKING:
    from salt.loader.lazy import LazyLoader
    from salt.state import HighState

MODULE_FOLDERS = ("_modules", "_states", "_utils", "_pillar", "_runners", "_grains")
# The top file, and SLS files that only the master renders.
NOT_FOR_MINIONS = ("reactor", "orch", "top", "site-top")
SITE_FOLDER = "/srv/rpiomega/site/"  # as in omega.system.layout, which this script cannot import


def main() -> None:
    """Handle the request on standard input."""
    request = json.load(sys.stdin)
    logging.disable(logging.CRITICAL)
    os.nice(10)
    out = sys.stdout
    sys.stdout = sys.stderr
    errors = problems(request["tree"], request["candidate"], request["master_config"])
    json.dump(errors, out)


def problems(tree: str, candidate: str, master_config: str) -> list[str]:
    """Return one message per rendering error, in the order of the nodes in the site file."""
    import salt.config

    errors = _syntax_errors(candidate)
    if errors:
        return errors
    path = list(sys.path)
    master = salt.config.master_config(master_config)
    with tempfile.TemporaryDirectory(prefix="rpiomega-render-") as scratch:
        opts = _options(master, tree, candidate, scratch)
        # Reading a configuration adds Salt's synced module directories to sys.path; undo that.
        sys.path[:] = [os.path.join(candidate, "_utils"), *path]
        errors = _import_errors(candidate)
        if errors:
            return errors
        names, errors = _nodes(opts)
        for name in names:
            errors += [f"{name}: {problem}" for problem in _render(opts, name, candidate)]
    return errors


def _syntax_errors(candidate: str) -> list[str]:
    errors = []
    for folder in MODULE_FOLDERS:
        for path in sorted(pathlib.Path(candidate, folder).rglob("*.py")):
            try:
                ast.parse(path.read_text(encoding="utf-8"))
            except (SyntaxError, ValueError) as error:
                errors.append(f"{path.relative_to(candidate)}: {error}")
    return errors


def _import_errors(candidate: str) -> list[str]:
    """Return the minions' modules that cannot be imported. Salt would skip them, and backups would stop unnoticed."""
    errors = []
    for folder in ("_modules", "_states"):
        for path in sorted(pathlib.Path(candidate, folder).glob("*.py")):
            loader = importlib.machinery.SourceFileLoader(f"candidate{folder}_{path.stem}", str(path))
            try:
                loader.exec_module(types.ModuleType(loader.name))
            except Exception as error:  # noqa: BLE001 - a module of the revision may raise anything
                # A third-party package that is missing here is not the revision's fault.
                if not (isinstance(error, ModuleNotFoundError) and str(error.name).partition(".")[0] != "omega"):
                    errors.append(f"{path.relative_to(candidate)}: {type(error).__name__}: {error}")
    return errors


def _options(master: dict[str, Any], tree: str, candidate: str, scratch: str) -> dict[str, Any]:
    """Return minion options with the master's paths, rebased from ``tree`` to ``candidate``."""
    import salt.config

    opts = salt.config.minion_config(None)
    for key in ("file_roots", "pillar_roots", "module_dirs", "pillar_dirs", "ext_pillar", "renderer", "state_top"):
        if key in master:
            opts[key] = _rebase_paths(copy.deepcopy(master[key]), tree.rstrip("/"), candidate)
    if not any(str(path).startswith(candidate) for path in opts["file_roots"].get("base", [])):
        sys.exit(f"the master's file_roots have no path below {tree}")
    # An error in the owner's states or pillar is not the revision's, and must not hold it up.
    opts["file_roots"]["base"] = [root for root in opts["file_roots"]["base"] if not root.startswith(SITE_FOLDER)]
    ext_pillars = [entry for entry in opts.get("ext_pillar") or [] if "rpiomega_site" not in entry]
    opts["ext_pillar"] = [_without_secrets(entry, scratch) for entry in ext_pillars]
    opts.update(
        root_dir=scratch,
        cachedir=os.path.join(scratch, "cache"),
        # Modules of an earlier sync would hide that the revision lacks one.
        extension_modules=os.path.join(scratch, "none"),
        utils_dirs=[],
        file_client="local",
        master_type="disable",
        local=True,
        test=True,
    )
    return opts


def _rebase_paths(value: Any, tree: str, candidate: str) -> Any:
    if isinstance(value, dict):
        return {key: _rebase_paths(item, tree, candidate) for key, item in value.items()}
    if isinstance(value, (list, tuple)):
        return [_rebase_paths(item, tree, candidate) for item in value]
    if isinstance(value, str) and (value == tree or value.startswith(f"{tree}/")):
        return candidate + value[len(tree) :]
    return value


def _without_secrets(entry: Any, scratch: str) -> Any:
    if isinstance(entry, dict) and isinstance(entry.get("rpiomega"), dict):
        # No archive either: the candidate's would replace that of the active revision.
        return {"rpiomega": {**entry["rpiomega"], "secrets": os.path.join(scratch, "secrets"), "archives": ""}}
    return entry


def _nodes(opts: dict[str, Any]) -> tuple[list[str], list[str]]:
    """Return (names of the site's nodes, problems), from the pillar of an unknown minion: it contains the site."""
    import salt.loader
    import salt.pillar

    grains = salt.loader.grains(opts)
    opts["grains"] = grains
    pillar = salt.pillar.get_pillar(
        {**opts, "id": "rpiomega-render"}, grains, "rpiomega-render", "base"
    ).compile_pillar()
    problems = [f"pillar: {error}" for error in pillar.get("_errors") or []]
    names = list((pillar.get("rpiomega") or {}).get("nodes") or [])
    return names, problems or ([] if names else ["the pillar names no nodes (rpiomega:nodes)"])


def _render(opts: dict[str, Any], name: str, candidate: str) -> list[str]:
    import salt.state
    from salt.exceptions import SaltException

    # The master's own grains: with those that a node reports, it could fail this check, or run Jinja here.
    grains = opts["grains"] | dict.fromkeys(("id", "host", "nodename", "localhost", "fqdn"), name)
    opts = {**copy.deepcopy(opts), "id": name, "grains": grains}
    try:
        high = salt.state.HighState(opts)
        high.push_active()
        errors = list((high.state.opts["pillar"] or {}).get("_errors") or [])
        chunks = high.compile_low_chunks()
        errors += [error for error in chunks if isinstance(error, str)]
        chunks = [chunk for chunk in chunks if isinstance(chunk, dict)]
        if not chunks and not errors:
            errors.append("the top file assigns no states to this node")
        errors += _unknown_functions(high.state.states, chunks, candidate)
        unused = sorted(set(_all_states(high)) - {chunk["__sls__"] for chunk in chunks})
        for sls in unused:
            # Otherwise Salt reports duplicate IDs: once from the highstate, once from this SLS.
            high.building_highstate = type(high.building_highstate)()
            errors += high.render_highstate({"base": [sls]})[1]
    except SaltException as error:
        errors = [str(error)]
    except Exception as error:  # noqa: BLE001 - a module of the revision may raise anything
        errors = [f"{type(error).__name__}: {error}"]
    return [" ".join(str(error).split()) for error in errors]


def _all_states(high: HighState) -> list[str]:
    names = high.client.list_states("base")
    return [name for name in names if name.split(".")[0] not in NOT_FOR_MINIONS]


def _unknown_functions(states: LazyLoader, chunks: list[dict[str, Any]], candidate: str) -> list[str]:
    folder = os.path.join(candidate, "_states")
    custom = {name[:-3] for name in os.listdir(folder) if name.endswith(".py")} if os.path.isdir(folder) else set()
    called = sorted(
        {(f"{chunk['state']}.{chunk['fun']}", chunk["__sls__"]) for chunk in chunks if chunk["state"] in custom}
    )
    return [f"{sls}: {states.missing_fun_string(fun)}" for fun, sls in called if fun not in states]


if __name__ == "__main__":
    main()
