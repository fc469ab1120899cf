"""A minute of the search, with the same sequences in each run."""

import os
import subprocess
import sys

from tests.search.machines import CHECKOUT


def test_no_sequence_breaks_an_invariant():
    # In a new process, because Hypothesis draws from the constants of all modules that have been imported.
    command = [sys.executable, "-m", "tests.search", "--fast", "--seed=1", "--steps=800"]
    environment = {**os.environ, "PYTHONHASHSEED": "0", "PYTHONPATH": "tests"}
    result = subprocess.run(command, cwd=CHECKOUT, env=environment, capture_output=True, text=True, check=False)
    assert result.returncode == 0, result.stdout + result.stderr
