"""Cuts the power before each step of a restore and of a move, for an app with paths on its card and on a disk."""

import itertools

import pytest

from tests.search import owner
from tests.search.home import STORAGE, WORKER
from tests.search.household import Cut, household

MOUNTS = {f"{STORAGE}/photos": "own"}
# By default, the machine that makes the step.
VICTIMS = ["", *(pytest.param(victim, marks=pytest.mark.long) for victim in ("all", "workstation", "space"))]


@pytest.mark.parametrize("victim", VICTIMS)
def test_a_restore_is_finished_or_has_changed_nothing(victim):
    outcomes = set()
    for step in itertools.count():
        with household() as home:
            home.deploy("photos", MOUNTS)
            saved = home.last_write("photos")
            home.run("backup now pi1")
            home.update("photos")
            if not home.run("restore app photos", cut=Cut(step, victim)).cut_at:
                break
            home.repair()
            is_finished = home.started_on("photos") == saved
            outcomes.add(is_finished)
            if not is_finished:
                assert not home.run("restore app photos").error, step
                assert home.started_on("photos") == saved, step
    assert outcomes == {False, True}


@pytest.mark.parametrize("victim", VICTIMS)
def test_a_move_ends_on_one_node_and_the_same_command_completes_it(victim):
    outcomes = set()
    for step in itertools.count():
        with household() as home:
            home.deploy("photos", MOUNTS)
            if not home.run("move photos --to pi2", cut=Cut(step, victim)).cut_at:
                break
            home.repair()
            outcomes.add(home.node_of("photos"))
            assert not home.run("move photos --to pi2").error, step
            assert home.node_of("photos") == WORKER, step
            assert not owner.status(home.world), step
    assert len(outcomes) == 2
