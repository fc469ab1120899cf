"""Install a command-line tool in its own virtual environment, and link it into the PATH."""

import glob
import json
import os
import re

from packaging.requirements import Requirement

from omega.system import files, process

STAMP = "rpiomega.json"
CURRENT = "current"
SLOTS = ("a", "b")
PIP_TIMEOUT = 900
VENV_HINT = "install the packages python3 and python3-venv, and check the free disk space"
PIP_HINT = "check this node's network, sources.pip_index of the site file, and any proxy"


@files.disk_errors_returned
def installed(name, tool, lock, links=None, python="/usr/bin/python3", bytecode=True):
    """
    Ensure that a tool is installed in its own virtual environment, from a lock file.

    A new environment is built next to the active one, so the tool keeps working during the build and after a failure.
    The symlink `current` points to the active environment, ``a`` or ``b``; everything else in the directory is removed.
    An environment is rebuilt if its build was interrupted, or the lock file or the system's Python has changed.

    :param name: a directory that is used only for these environments
    :param tool: the name of the tool's package
    :param lock: source (``salt://…``) of a requirements file with the version and hashes of every package. Only wheels
        are installed, because pip does not check the hashes of build requirements
    :param links: ``{link path: path inside the environment}``
    :param python: the base interpreter
    :param bytecode: compile the modules during a build, which takes as long as the rest of it. Otherwise the tool
        starts slowly until root has run it once
    :return: a state result; ``changes`` maps the tool's name to its ``old`` and ``new`` version

    .. code-block:: yaml

        b2.cli:
          python_venv.installed:
            - name: /opt/rpiomega/b2
            - tool: b2
            - lock: salt://rpiomega/locks/b2.txt
            - links: {/usr/local/bin/b2: bin/b2}
    """
    current = os.path.join(name, CURRENT)
    links = {link: os.path.join(current, target) for link, target in (links or {}).items()}
    ret = {"name": name, "result": True, "changes": {}, "comment": f"{tool} is installed in {name}"}
    lock_file = __salt__["cp.cache_file"](lock)
    if not lock_file or not os.path.exists(lock_file):
        return {**ret, "result": False, "comment": f"the lock file {lock} was not found: check the formula's checkout"}
    build = not _built(current, tool, lock_file)
    relink = [link for link, target in links.items() if not _links_to(link, target)]
    stale = [] if build else _stale(name)
    if not build and not relink and not stale:
        return ret
    if build:
        ret["changes"][tool] = {"old": _version(current, tool), "new": _locked_version(lock_file, tool, python)}
    ret["changes"].update({link: links[link] for link in relink})
    ret["changes"].update(dict.fromkeys(stale, "removed"))
    if __opts__["test"]:
        return {**ret, "result": None, "comment": f"would install {tool} in {name}"}
    if build:
        slot = next(slot for slot in SLOTS if not _links_to(current, slot))
        problem = _build(os.path.join(name, slot), tool, lock_file, python, bytecode)
        if problem:
            return {**ret, "result": False, "changes": {}, "comment": problem}
        files.link(current, slot)
    for link in relink:
        files.link(link, links[link])
    for path in _stale(name):
        files.remove_tree(path)
    return {**ret, "comment": f"installed {tool} in {name}"}


def _stale(name):
    """Return all entries of the directory except the active environment and its symlink."""
    current = os.path.join(name, CURRENT)
    used = {CURRENT, os.readlink(current)}
    return [os.path.join(name, entry) for entry in sorted(os.listdir(name)) if entry not in used]


def _built(path, tool, lock_file):
    try:
        with open(os.path.join(path, STAMP), encoding="utf-8") as file:
            stamp = json.load(file)
    except (OSError, ValueError):
        return False
    return stamp == _stamp(path, tool, lock_file) and os.path.exists(stamp["python"])


def _stamp(path, tool, lock_file):
    """Return the facts that must not have changed since an environment was built."""
    return {
        # The environment's python is a link to the system's: after an upgrade of the system it points elsewhere.
        "python": os.path.realpath(os.path.join(path, "bin/python")),
        "version": _version(path, tool),
        "lock": files.sha256(lock_file),
    }


def _locked_version(lock_file, tool, python):
    """Return the tool's version in the lock file, which may depend on the version of `python`; None if unknown."""
    result = process.run([python, "-I", "-c", "import platform; print(platform.python_version())"], PIP_TIMEOUT)
    if result.returncode:
        return None
    for line in re.findall(rf"(?m)^{re.escape(tool)}==[^\\\n]+", files.read(lock_file)):
        pin = Requirement(line)
        if not pin.marker or pin.marker.evaluate({"python_full_version": result.stdout.strip()}):
            return str(pin.specifier).removeprefix("==")
    return None


def _version(path, distribution):
    """Return the installed version from the environment's metadata, without starting its Python."""
    prefix = distribution.replace("-", "_").lower() + "-"
    for entry in map(os.path.basename, glob.glob(os.path.join(path, "lib/*/site-packages/*.dist-info"))):
        if entry.lower().startswith(prefix):
            return entry[len(prefix) : -len(".dist-info")]
    return None


def _build(path, tool, lock_file, python, bytecode):
    """Build the environment. Return None, or an error message after removing the partial build."""
    files.discard_tree(path)
    problem = _create(path, tool, lock_file, python, bytecode)
    if problem:
        files.discard_tree(path)
    return problem


def _create(path, tool, lock_file, python, bytecode):
    # Installing pip into the environment takes as long as installing the tool. Since 22.3, the base interpreter's pip
    # can work on another environment (pip.pypa.io/en/stable/topics/python-option).
    if "--python " in process.run([python, "-I", "-m", "pip", "--help"], PIP_TIMEOUT).stdout:
        venv = [python, "-I", "-m", "venv", "--without-pip", path]
        pip = [python, "-I", "-m", "pip", "--python", path]
    else:
        venv = [python, "-I", "-m", "venv", path]
        pip = [os.path.join(path, "bin/python"), "-I", "-m", "pip"]
    pip += ["--disable-pip-version-check", "install", "--quiet", "--require-hashes", "--only-binary=:all:"]
    pip += ["--compile" if bytecode else "--no-compile"]
    pip += ["--no-deps", "-r", lock_file]  # the lock file has every dependency
    for command, hint in ((venv, VENV_HINT), (pip, PIP_HINT)):
        result = process.run(command, PIP_TIMEOUT)
        if "DO NOT MATCH THE HASHES" in result.stderr:
            return f"{path}: a downloaded package does not match its hash in the lock file; {PIP_HINT}"
        if result.returncode:
            return f"{path}: `{' '.join(command)}` failed: {result.error}; {hint}"
    os.sync()  # the stamp is written last, so that it never marks truncated files after a power failure
    with open(os.path.join(path, STAMP), "w", encoding="utf-8") as file:
        json.dump(_stamp(path, tool, lock_file), file)
    return None


def _links_to(link, target):
    return os.path.islink(link) and os.readlink(link) == target
