"""The whole path on virtual Pis, with the commands a person would type, from `lab up` to `status`."""

from __future__ import annotations

import os
import subprocess
import sys
from pathlib import Path
from typing import TYPE_CHECKING

import click

from rpiomega_lab import household, remote, smoke
from rpiomega_lab.engine import LabError
from rpiomega_lab.phases import Phases
from rpiomega_lab.state import Lab

if TYPE_CHECKING:
    from collections.abc import Callable

ROOT = Path(__file__).resolve().parents[2]
APPLY_TIMEOUT = 1500


def run(bring_up: Callable[[], Lab], phases: Phases) -> Lab:
    """Run the demo on the lab that `bring_up` returns; raise LabError at the first thing that does not work."""
    with phases.phase("virtual Pis"):
        lab = bring_up()
        for what, meaning in sorted(lab.limits.items()):
            click.echo(f"limit of this host: {what}: {meaning}")
    with phases.phase("bootstrap"):
        bootstrap(lab)
    with phases.phase("accept keys"):
        accept(lab)
    with phases.phase("apply states"):
        apply(lab)
    with phases.phase("verify"):
        verify(lab)
    with phases.phase("smoke service"):
        check_service(lab)
    with phases.phase("household stack"):
        deploy_household(lab)
    click.echo()
    _rpiomega(lab, "status", 120)
    return lab


def bootstrap(lab: Lab) -> None:
    """Run `rpiomega bootstrap` on all nodes."""
    _rpiomega(lab, "bootstrap", 1800)


def accept(lab: Lab) -> None:
    """Run `rpiomega accept` on all nodes."""
    _rpiomega(lab, "accept", 300)


def apply(lab: Lab) -> None:
    """Apply all states on all nodes at once."""
    _on_master(lab, "sudo salt '*' state.apply", APPLY_TIMEOUT)


def verify(lab: Lab) -> None:
    """Run every check of `rpiomega verify` on every node."""
    _rpiomega(lab, "verify", 600)


def check_service(lab: Lab) -> None:
    """Run the smoke service: its port on every node, the overlay network between all of them."""
    with smoke.service(lab):
        for node in smoke.answers(lab):
            click.echo(f"{node} answers at http://{lab.node_address(node)}:{smoke.PORT}/")
        if lab.nodes > 1:
            pairs = smoke.overlay_traffic(lab)
            click.echo(f"overlay network: {len(pairs)} of {lab.nodes * (lab.nodes - 1)} directions carry traffic")


def deploy_household(lab: Lab) -> None:
    """Deploy the household stack as a stack of the site file, and check it. It stays for the owner to try things."""
    master = lab.node_names()[0]
    household.add(lab)
    _rpiomega(lab, f"bootstrap {master}", 1800)
    _on_master(lab, f"sudo salt {master} state.apply swarm", APPLY_TIMEOUT)
    click.echo(f"the household stack (examples/household) answers at {household.check(lab)}")


def _on_master(lab: Lab, command: str, timeout: float) -> None:
    master = lab.node_names()[0]
    click.secho(f"{master}$ {command}", fg="cyan")
    _stream(remote.argv(lab, master, command), f"`{command}` on {master}", timeout)


def _rpiomega(lab: Lab, command: str, timeout: float) -> None:
    """Run a command of `rpiomega` on the lab's site file, as a person would."""
    arguments = [*command.split(), "--site", str(lab.site_file)]
    click.secho(f"$ {remote.quote('rpiomega', *arguments)}", fg="cyan")
    _stream([sys.executable, "-m", "rpiomega", *arguments], f"`rpiomega {command}`", timeout)


def _stream(command: list[str], what: str, timeout: float) -> None:
    sys.stdout.flush()
    try:
        code = subprocess.run(command, timeout=timeout, check=False, cwd=ROOT, env=dict(os.environ)).returncode
    except subprocess.TimeoutExpired:
        raise LabError(f"{what} took more than {timeout:.0f} s") from None
    if code:
        raise LabError(f"{what} failed with exit code {code}: see above")
