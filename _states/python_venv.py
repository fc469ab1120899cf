"""Install a command-line tool in its own virtual environment, and link it into the PATH."""

import glob
import json
import os
import shutil

from packaging.requirements import Requirement

from omega.core import files, process

STAMP = "rpiomega.json"
CURRENT = "current"
SLOTS = ("a", "b")
PIP_TIMEOUT = 900
VENV_HINT = "install the packages python3 and python3-venv, and check the free disk space"


@files.disk_errors_returned
def installed(name, requirement, links=None, python="/usr/bin/python3"):
    """
    Ensure that a tool is installed in its own virtual environment.

    A new environment is built next to the active one, so the tool keeps working during the build and after a failure.
    The symlink `current` points to the active environment, ``a`` or ``b``; everything else in the directory is removed.
    An environment is rebuilt if its build was interrupted or the system's Python has changed.

    :param name: a directory that is used only for these environments
    :param requirement: a pip requirement, such as ``b2>=4``
    :param links: ``{link path: path inside the environment}``
    :param python: the base interpreter
    :return: a state result; ``changes`` maps the tool's name to its ``old`` and ``new`` version

    .. code-block:: yaml

        b2.cli:
          python_venv.installed:
            - name: /opt/rpiomega/b2
            - requirement: b2>=4
            - links: {/usr/local/bin/b2: bin/b2}
    """
    current = os.path.join(name, CURRENT)
    links = {link: os.path.join(current, target) for link, target in (links or {}).items()}
    ret = {"name": name, "result": True, "changes": {}, "comment": f"{requirement} is installed in {name}"}
    build = not _built(current, requirement)
    relink = [link for link, target in links.items() if not _links_to(link, target)]
    stale = [] if build else _stale(name)
    if not build and not relink and not stale:
        return ret
    parsed = Requirement(requirement)
    version = {"old": _version(current, parsed.name), "new": str(parsed.specifier).removeprefix("==")}
    ret["changes"] = {**({parsed.name: version} if build else {}), **{link: links[link] for link in relink}}
    ret["changes"].update(dict.fromkeys(stale, "removed"))
    if __opts__["test"]:
        return {**ret, "result": None, "comment": f"would install {requirement} in {name}"}
    if build:
        slot = next(slot for slot in SLOTS if not _links_to(current, slot))
        problem = _build(os.path.join(name, slot), requirement, python)
        if problem:
            return {**ret, "result": False, "changes": {}, "comment": problem}
        files.link(current, slot)
    for link in relink:
        files.link(link, links[link])
    for path in _stale(name):
        files.remove_tree(path)
    return {**ret, "comment": f"installed {requirement} in {name}"}


def _stale(name):
    """Return all entries of the directory except the active environment and its symlink."""
    current = os.path.join(name, CURRENT)
    used = {CURRENT, os.readlink(current)}
    return [os.path.join(name, entry) for entry in sorted(os.listdir(name)) if entry not in used]


def _built(path, requirement):
    try:
        with open(os.path.join(path, STAMP), encoding="utf-8") as file:
            stamp = json.load(file)
    except (OSError, ValueError):
        return False
    # The environment's python is a link to the system's: after an upgrade of the system it points elsewhere.
    python = os.path.realpath(os.path.join(path, "bin/python"))
    return (
        stamp.get("python") == python and os.path.exists(python) and _satisfies(path, stamp.get("version"), requirement)
    )


def _satisfies(path, version, requirement):
    parsed = Requirement(requirement)
    return version is not None and version in parsed.specifier and version == _version(path, parsed.name)


def _version(path, distribution):
    """Return the installed version from the environment's metadata, without starting its Python."""
    prefix = distribution.replace("-", "_").lower() + "-"
    for entry in map(os.path.basename, glob.glob(os.path.join(path, "lib/*/site-packages/*.dist-info"))):
        if entry.lower().startswith(prefix):
            return entry[len(prefix) : -len(".dist-info")]
    return None


def _build(path, requirement, python):
    """Build the environment. Return None, or an error message after removing the partial build."""
    shutil.rmtree(path, ignore_errors=True)
    problem = _create(path, requirement, python)
    if problem:
        shutil.rmtree(path, ignore_errors=True)
    return problem


def _create(path, requirement, python):
    # Installing pip into the environment takes as long as installing the tool. Since 22.3, the base interpreter's pip
    # can work on another environment (pip.pypa.io/en/stable/topics/python-option).
    if "--python " in process.run([python, "-m", "pip", "--help"], PIP_TIMEOUT).stdout:
        venv, pip = [python, "-m", "venv", "--without-pip", path], [python, "-m", "pip", "--python", path]
    else:
        venv, pip = [python, "-m", "venv", path], [os.path.join(path, "bin/pip")]
    pip += ["--disable-pip-version-check", "install", "--quiet", requirement]
    version = os.path.basename(os.path.realpath(python))
    # If a release requires another Python version, pip only reports that the release does not exist.
    pip_hint = f"check that this release exists for {version}, and that this node can reach the package index"
    for command, hint in ((venv, VENV_HINT), (pip, pip_hint)):
        result = process.run(command, PIP_TIMEOUT)
        if result.returncode:
            return f"{path}: `{' '.join(command)}` failed: {result.error}; {hint}"
    stamp = {
        "python": os.path.realpath(os.path.join(path, "bin/python")),
        "version": _version(path, Requirement(requirement).name),
    }
    os.sync()  # the stamp is written last, so that it never marks truncated files after a power failure
    with open(os.path.join(path, STAMP), "w", encoding="utf-8") as file:
        json.dump(stamp, file)
    return None


def _links_to(link, target):
    return os.path.islink(link) and os.readlink(link) == target
