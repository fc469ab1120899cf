"""Runs the commands of each lesson in docs/learn, and compares their output.

A lesson commits, so they run in a clone of the checkout. Their lab must be called `demo`: after `make demo`, set
RPIOMEGA_LAB=demo.
"""

import os
import subprocess
import sys
from pathlib import Path

import pytest
import transcript
from lab_cluster import Cluster

from omega.system import polling
from rpiomega_lab import lifecycle, remote, state

pytestmark = pytest.mark.long
ROOT = Path(__file__).parents[2]
LESSONS = ["salt-state", "election", "quorum", "partition", "scaling", "salt-function"]
TIMEOUT = 600  # seconds for one block
# Each block gets a new shell, which keeps the variables and functions of the former one in this file.
SESSION = "/tmp/rpiomega-lesson-{}.sh"


@pytest.fixture(scope="module")
def cluster(make_lab, docker):
    if name := os.environ.get("RPIOMEGA_LAB"):
        return Cluster(state.existing(name))
    if lifecycle.leftovers(docker, "demo"):
        pytest.fail("the lessons need the name of the running demo: set RPIOMEGA_LAB=demo, or run `make demo-down`")
    return Cluster(make_lab("demo", 3, ingress=True)).set_up()


@pytest.fixture(scope="module")
def clone(cluster, tmp_path_factory):
    folder = tmp_path_factory.mktemp("learner") / "rpiomega"
    identity = ["--config=user.name=Learner", "--config=user.email=learner@example.org"]
    subprocess.run(["git", "clone", "--quiet", *identity, ROOT, folder], check=True)
    subprocess.run(["git", "-C", folder, "switch", "--quiet", "--force-create", "start"], check=True)
    (folder / ".venv").symlink_to(sys.prefix)
    (folder / ".lab").symlink_to(cluster.lab.folder.parent)
    return folder


class Learner:
    """Runs the steps of one lesson."""

    def __init__(self, cluster, clone):
        self.cluster = cluster
        self.clone = clone
        self.session = SESSION.format(os.urandom(8).hex())

    def take(self, step):
        def shows_the_output():
            text = self.run(step)
            if missing := step.missing(text):
                raise polling.NotYet(f"{missing} in:\n{text}")
            return True

        if step.is_repeated:
            polling.until(shows_the_output, self.cluster.lab.timeout(180), step.script, pause=3)
        else:
            shows_the_output()

    def run(self, step):
        """Return the output of a step. Its commands may fail only if the lesson shows their output."""
        script = "\n".join(
            [
                f"exec 2>&1; umask 077; touch {self.session}; umask 022; . {self.session}",
                "" if step.output else "set -e",
                step.script,
                f"{{ export -p; declare -f; }} > {self.session}",
            ]
        )
        if step.place == transcript.WORKSTATION:
            text = self.run_here(script)
        else:
            text = remote.run(self.cluster.lab, step.place, remote.quote("bash", "-c", script), TIMEOUT)
        print(f"{step.script}{text}\n")
        return text

    def run_here(self, script):
        code = os.pathsep.join([f"{self.clone}/bootstrap", f"{self.clone}/_utils"])  # not that of the checkout
        done = subprocess.run(
            ["bash", "-c", script],
            cwd=self.clone,
            env=os.environ | {"PYTHONPATH": code, "COLUMNS": "200"},
            stdin=subprocess.DEVNULL,
            stdout=subprocess.PIPE,
            text=True,
            timeout=self.cluster.lab.timeout(TIMEOUT),
            check=False,
        )
        assert done.returncode == 0, script + done.stdout
        return done.stdout


@pytest.mark.parametrize("lesson", LESSONS)
def test_a_lesson_shows_what_it_promises_and_leaves_a_healthy_cluster(cluster, clone, lesson):
    learner = Learner(cluster, clone)
    for page in ("lessons", lesson):
        for step in transcript.steps((ROOT / f"docs/learn/{page}.md").read_text()):
            learner.take(step)
    cluster.wait_healthy()
