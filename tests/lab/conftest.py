"""
Labs for the tests: `make_lab` makes bare virtual Pis, `finished` is a cluster of three.

A file takes its labs down as it ends; files run side by side, so each names its labs for itself.
"""

import functools
import logging
import os
from pathlib import Path

import pytest
from lab_cluster import Cluster, poll

from rpiomega_lab import engine, lifecycle, remote, state
from tests import restic_program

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
        more.setdefault("release", os.environ.get("RPIOMEGA_RELEASE", "trixie"))
        more.setdefault("cpus", float(os.environ.get("RPIOMEGA_CPUS") or 0))
        return lifecycle.up(docker, state.Lab(name, nodes=nodes, **more), print)

    yield make
    for name in [] if os.environ.get("RPIOMEGA_KEEP_LAB") else made:
        lifecycle.down(docker, name)
        assert lifecycle.leftovers(docker, name) == []


@pytest.fixture(scope="session")
def wait():
    """`wait(what, timeout, look)`: poll until `look()` is true; fail naming what was waited for."""
    return poll


@pytest.fixture(scope="session")
def minions_answer():
    """`minions_answer(lab)`: wait until the master gets an answer from every node's minion."""

    def wait(lab):
        command = "sudo salt --out=txt --timeout=5 '*' test.ping"
        wanted = {f"{name}: True" for name in lab.node_names()}
        ping = functools.partial(remote.run, lab, lab.node_names()[0], command, check=False)
        poll("all minions to answer their master", lab.timeout(90), lambda: wanted <= set(ping().splitlines()))

    return wait


@pytest.fixture(scope="module")
def finished(make_lab):
    """The lab of a finished cluster: the one `RPIOMEGA_LAB` names, which stays, or a new one of three nodes."""
    if name := os.environ.get("RPIOMEGA_LAB"):
        return state.existing(name)
    return Cluster(make_lab("finished", 3)).set_up().lab


@pytest.fixture
def restic(monkeypatch):
    """A restic on this machine's PATH: the restore of a master reads with it, and would download one otherwise."""
    monkeypatch.setenv("PATH", str(Path(restic_program.path()).parent), prepend=os.pathsep)
