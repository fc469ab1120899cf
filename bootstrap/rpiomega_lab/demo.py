"""The demo: turn virtual Pis into a cluster, with the commands that an owner would type."""

from __future__ import annotations

import contextlib
import subprocess
import sys
from collections.abc import Callable
from pathlib import Path

import click

from rpiomega_lab import household, remote, smoke
from rpiomega_lab.engine import LabError
from rpiomega_lab.phases import Phases
from rpiomega_lab.state import Lab

ROOT = Path(__file__).resolve().parents[2]
APPLY_TIMEOUT = 1500
STATE_APPLY = "sudo salt '*' state.apply"
ACCEPT_ALL = "sudo salt-key -A -y"


def run(bring_up: Callable[[], Lab], phases: Phases) -> Lab:
    """Run the demo on the lab that `bring_up` returns. Raise LabError at the first failure."""
    log = phases.log
    with phases.phase("Start the virtual Pis (a first run builds images)"):
        lab = bring_up()
        for feature, effect in sorted(lab.limits.items()):
            phases.write(f"limitation of this host: {feature}: {effect}")
    with phases.phase("rpiomega bootstrap"):
        bootstrap(lab, log)
    with phases.phase(ACCEPT_ALL):
        _on_master(lab, ACCEPT_ALL, 120, log)
        accept(lab, log)  # verifies the fingerprints, and waits until the minions are connected
    with phases.phase(STATE_APPLY):
        _on_master(lab, STATE_APPLY, APPLY_TIMEOUT, log)
    with phases.phase("rpiomega verify"):
        _rpiomega(lab, "verify", 600, log)
    with phases.phase("Test published ports and the overlay network"), smoke.service(lab):
        smoke.answers(lab)
        smoke.overlay_traffic(lab)
    with phases.phase("rpiomega apply (deploys examples/household)"):
        household.add(lab)
        _rpiomega(lab, "apply", APPLY_TIMEOUT, log)
    with phases.phase("Test the household stack"):
        url = household.check(lab)
    phases.print_total()
    click.echo()
    _rpiomega(lab, "status", 120)
    click.echo(f"\nHousehold app:  {url}")
    return lab


def bootstrap(lab: Lab, log: Path | None = None) -> None:
    """Run `rpiomega bootstrap` on all nodes. `log`: the file for its output, in place of standard output."""
    _rpiomega(lab, "bootstrap", 1800, log)


def accept(lab: Lab, log: Path | None = None) -> None:
    """Run `rpiomega accept` on all nodes. `log`: as for `bootstrap`."""
    _rpiomega(lab, "accept", 300, log)


def _on_master(lab: Lab, command: str, timeout: float, log: Path) -> None:
    master = lab.node_names()[0]
    _run(remote.argv(lab, master, command), f"`{command}` on {master}", lab.timeout(timeout), log)


def _rpiomega(lab: Lab, command: str, timeout: float, log: Path | None = None) -> None:
    argv = [sys.executable, "-m", "rpiomega", command, "--site", str(lab.site_file)]
    _run(argv, f"`rpiomega {command}`", lab.timeout(timeout), log)


def _run(argv: list[str], description: str, timeout: float, log: Path | None) -> None:
    sys.stdout.flush()
    with log.open("a") if log else contextlib.nullcontext() as output:
        try:
            done = subprocess.run(argv, stdout=output, stderr=output, timeout=timeout, check=False, cwd=ROOT)
        except subprocess.TimeoutExpired:
            raise LabError(f"{description} timed out after {timeout:.0f} s") from None
    if done.returncode:
        raise LabError(f"{description} failed with exit code {done.returncode}")
