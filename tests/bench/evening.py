"""The section `evening` of `make bench`: the tutorial's commands on slow nodes."""

from __future__ import annotations

import json
import os
import subprocess
from typing import TYPE_CHECKING

from rpiomega_lab import state
from tests.bench.meter import SLOW_CPUS

if TYPE_CHECKING:
    from tests.bench.sections import Section


def evening(section: Section) -> None:
    """Run the test of the tutorial with a CPU quota, and keep the time of each command."""
    command = ["make", "test-long", "WORKERS=0", "TESTS=tests/lab/test_first_evening.py"]
    subprocess.run(command, env=os.environ | {"RPIOMEGA_CPUS": str(SLOW_CPUS)}, check=True)
    section.data["values"] = json.loads((state.Lab("evening").results / "seconds.json").read_text())
