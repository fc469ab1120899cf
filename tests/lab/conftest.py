"""
Labs for the tests: `restore_lab` starts a cluster from a save, and `make_lab` blank boards for a test of the set-up.

A file takes its labs down as it ends.
"""

import contextlib
import logging
import os
from pathlib import Path

import pytest
import shapes
from lab_cluster import poll

from rpiomega_lab import engine, lifecycle, state
from tests import restic_program, saved_labs

logging.getLogger("urllib3").setLevel(logging.WARNING)


@pytest.fixture(scope="session")
def docker():
    """The Docker daemon that runs the labs."""
    return engine.connect()


@pytest.fixture(scope="module")
def make_lab(docker):
    """Bring a lab up from nothing: `make_lab(name, nodes)`, with more of `state.Lab` by its name.

    They go as the file ends, and must leave nothing.
    """
    made = []

    def make(name, nodes, **more):
        lifecycle.down(docker, name)
        made.append(name)
        return lifecycle.up(docker, state.Lab(name, nodes=nodes, **saved_labs.defaults() | more), print)

    yield make
    for name in made:
        saved_labs.tear_down(name)


@pytest.fixture(scope="module")
def restore_lab():
    """`restore_lab(shape)`: a new copy of a cluster of shapes.py, or the lab that RPIOMEGA_LAB names, which stays.

    It replaces the copy of an earlier call. A file that runs at the same time waits for its turn.
    """
    reserved = set()

    def restore(shape):
        if name := os.environ.get("RPIOMEGA_LAB"):
            return state.existing(name)
        if shape not in reserved:
            reservations.enter_context(saved_labs.reserved(shape))
            reserved.add(shape)
        return shapes.start(shape)

    with contextlib.ExitStack() as reservations:
        yield restore


@pytest.fixture(scope="session")
def wait():
    """`wait(what, timeout, look)`: poll until `look()` is true; fail naming what was waited for."""
    return poll


@pytest.fixture
def restic(monkeypatch):
    """A restic on this machine's PATH: the restore of a master reads with it, and would download one otherwise."""
    monkeypatch.setenv("PATH", str(Path(restic_program.path()).parent), prepend=os.pathsep)
