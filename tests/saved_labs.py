"""Starts the labs of tests from saves, which are built when they are missing or outdated.

A restored lab has rebooted, so it cannot show a fault of a cluster's first hour: tests of the set-up use `make_lab`.
"""

import contextlib
import hashlib
import os
import time
from pathlib import Path

import rpiomega_lab
from rpiomega_lab import engine, folders, lifecycle, saves, state

# A cluster reports its backups as late after a day, so an older save would not be healthy.
MAX_AGE = 20 * 3600  # seconds
LOCK_TIMEOUT = 4 * 3600  # seconds
LAB_CODE = Path(rpiomega_lab.__file__).parent
# What a save keeps from the time of its build, of the lab's code. The product's code is applied after each restore.
BAKED_IN = ("files/*", "b2/*.py", "pi.py", "network.py", "saves.py")


def defaults():
    """Return the fields of `state.Lab` that the environment chooses for all tests."""
    return {
        "release": os.environ.get("RPIOMEGA_RELEASE", "trixie"),
        "cpus": float(os.environ.get("RPIOMEGA_CPUS") or 0),
    }


def blank(name, number, **settings):
    """Return a lab that does not exist yet, and prefers the subnet `number`, from 0 to 9, of those for saves.

    A save cannot change its subnet, so it must not take one of the first, which other labs get.
    """
    return state.Lab(name, subnet=f"192.168.{230 + number}.0/24", **defaults() | settings)


def recipe_of(lab, *files):
    """Return a digest of all that a save depends on: the blank lab, the lab's code, and the `files` that set it up."""
    digest = hashlib.sha256(f"{lab!r} {lab.folder}".encode())
    lab_code = [path for pattern in BAKED_IN for path in sorted(LAB_CODE.glob(pattern)) if path.is_file()]
    for path in [*lab_code, *files]:
        digest.update(Path(path).read_bytes())
    return digest.hexdigest()


def is_expired(save):
    """Return whether a test has made this save too long ago. Those of `rpiomega lab save` never expire."""
    return bool(save.recipe) and time.time() - save.time > MAX_AGE


def start(name, recipe, build, report=print):
    """Replace the lab `name` by a copy of its save; return it, with all nodes booted.

    :param recipe: from `recipe_of`
    :param build: creates the lab, sets it up, and returns it; called only if there is no current save
    """
    client = engine.connect()
    lifecycle.down(client, name)
    for save in filter(None, map(saves.load, saves.names())):
        if is_expired(save):
            saves.remove(client, save.name)
    save = saves.load(name)
    if save and save.recipe == recipe:
        return saves.restore(name, report)
    report(f"lab {name} has no current save: it is set up and saved first")
    saves.remove(client, name)
    return saves.save(build(), report, recipe)


@contextlib.contextmanager
def reserved(name):
    """Keep other test processes from the lab `name` during the block, and remove the lab at its end."""
    with folders.cache_lock(print, LOCK_TIMEOUT, f"{name}.lock", f"test on lab {name}"):
        try:
            yield
        finally:
            tear_down(name)


def tear_down(name):
    """Remove a lab, which must leave nothing behind, unless RPIOMEGA_KEEP_LAB is set."""
    if not os.environ.get("RPIOMEGA_KEEP_LAB"):
        client = engine.connect()
        lifecycle.down(client, name)
        assert lifecycle.leftovers(client, name) == []
