"""Reads and writes the owner's ``salt/`` and ``pillar/`` beside the site file."""

from __future__ import annotations

import time
from collections.abc import Collection, Mapping
from pathlib import Path

from omega.board.formula import site_tree
from omega.system import files
from rpiomega import paths
from rpiomega.errors import BadInput

STATE = ".rpiomega"  # beside the site file: what belongs to this copy of the site, and not into git


def read(folder: Path) -> dict[str, bytes]:
    """Return name -> content for the owner's files in a site's folder. Raise BadInput for a link that leaves them."""
    if _is_formula(folder):
        return {}
    found, unusable = site_tree.scan(folder)
    for path in unusable:
        raise BadInput(f"{path} is not a file or folder within salt/ or pillar/", "replace the link with a copy")
    return {name: path.read_bytes() for name, path in found.items()}


def read_checked(folder: Path) -> dict[str, bytes]:
    """Like `read`; also raise BadInput for files that the master cannot take, or would not use."""
    contents = read(folder)
    for name, content in contents.items():
        if len(content) > site_tree.MAX_FILE_BYTES:
            hint = "let the state download it: give `source` a URL, and add `source_hash`"
            raise BadInput(f"{folder / name} is larger than {site_tree.MAX_FILE_BYTES >> 20} MiB", hint)
    if sum(map(len, contents.values())) > site_tree.MAX_BYTES:
        cause = f"salt/ and pillar/ in {folder} are larger than {site_tree.MAX_BYTES >> 20} MiB"
        raise BadInput(cause, "let the states download large files")
    for formula in (folder / site_tree.FORMULAS).glob("*/"):
        # Otherwise a clone without its submodules would remove them from the master.
        if not any(formula.iterdir()):
            raise BadInput(f"{formula} is empty", "run `git submodule update --init`, or remove the folder")
    _require_own_names(contents)
    return contents


def formula_states() -> set[str]:
    """Return the names of the folders with rpiomega's own states."""
    return {path.name for path in (paths.FORMULA / "salt").glob("[!_]*/")}


def _is_formula(folder: Path) -> bool:
    """In a checkout of rpiomega, the two folders are the formula's."""
    return (folder / "salt/rpiomega/map.jinja").exists()


def _require_own_names(names: Collection[str]) -> None:
    """Raise BadInput for a state or module that one of rpiomega would hide, because its root comes first."""
    states = formula_states()
    for name in names:
        root, *parts = name.split("/")
        if name.startswith(f"{site_tree.FORMULAS}/"):
            parts = parts[2:]
        if root != "salt" or not parts:
            continue
        state = parts[0].removesuffix(".sls")
        if state in states:
            raise BadInput(f"{name}: rpiomega has a state {state} too", f"rename yours, for example to my_{state}")
        if state.startswith("_") and paths.FORMULA.joinpath(*parts).is_file():
            raise BadInput(f"{name}: rpiomega has a module of that name", "rename yours")


def write(folder: Path, contents: Mapping[str, bytes | None]) -> Path | None:
    """Write files, or remove them for None. Return the folder with copies of those replaced, if there were any.

    :param contents: by names that have passed `site_tree.is_name`
    :raises BadInput: the folder is a checkout of rpiomega; see also `read`
    """
    if contents and _is_formula(folder):
        raise BadInput(f"salt/ and pillar/ in {folder} are rpiomega's own", "move the site file to a folder of its own")
    present = read(folder)
    copies = keep(folder, {name: present[name] for name in contents if name in present})
    for name in contents:
        if contents[name] is None:
            site_tree.remove(folder, name)
    for name, content in contents.items():
        if content is not None:
            default_mode = 0o600 if name.startswith("pillar/") else 0o644
            _write_file(folder / name, content, files.mode_of(str(folder / name)) or default_mode)
    return copies


def keep(folder: Path, contents: Mapping[str, bytes]) -> Path | None:
    """Store files in a new folder that git ignores, and return it; None if there are no files."""
    if not contents:
        return None
    copies = Path(files.free_name(str(state_folder(folder) / time.strftime("kept-%Y%m%dT%H%M%S"))))
    for name, content in contents.items():
        _write_file(copies / name, content, 0o600)
    return copies


def state_folder(folder: Path) -> Path:
    """Create a site's folder STATE, and return it. Raise OSError."""
    state = folder / STATE
    state.mkdir(mode=0o700, exist_ok=True)
    (state / ".gitignore").write_text("*\n", encoding="utf-8")
    return state


def _write_file(path: Path, content: bytes, mode: int) -> None:
    path.parent.mkdir(parents=True, exist_ok=True)
    with files.replacing(str(path.absolute())) as stream:
        stream.write(content)
    path.chmod(mode)
