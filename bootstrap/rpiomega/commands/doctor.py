"""`rpiomega doctor`."""

from __future__ import annotations

import sys
import time
from typing import TYPE_CHECKING

import click

from rpiomega.commands.options import over_ssh, ready, waits
from rpiomega.health.doctor import report
from rpiomega.health.doctor.finding import Finding
from rpiomega.health.doctor.fix import Fixer
from rpiomega.health.doctor.run import Doctor
from rpiomega.remote.bulk import Bulk

if TYPE_CHECKING:
    from pathlib import Path

    from rpiomega.remote.ssh import Pool
    from rpiomega.site import Site


@click.command()
@waits(0)
@over_ssh
@click.option("--fix", is_flag=True, help="Repair what is safe to repair: clock, boot flags, kernel modules.")
@click.option("--strict", is_flag=True, help="Warnings count as errors.")
@click.option("--json", "as_json", is_flag=True, help="Findings and all facts as JSON on standard output.")
def doctor(
    site_file: Path,
    nodes: tuple[str, ...],
    ssh_config: Path | None,
    log_dir: Path | None,
    jobs: int,
    wait: float,
    fix: bool,
    strict: bool,
    as_json: bool,
) -> None:
    """Examine all nodes (or those named) side by side; name what is wrong, why it matters, and the hint.

    Changes nothing without --fix. Exit codes: 0 nothing worse than a warning, 1 an error was found (with --strict
    also a warning) or a node could not be examined, 2 bad input, 130 interrupted.
    """
    site, pool, bulk = ready(site_file, nodes, ssh_config, log_dir, jobs)
    out, bulk = bulk.console, bulk.aside()
    began = time.monotonic()
    fixed: dict[str, list[str]] = {}
    with pool:
        examined, finished = _examine(site, pool, bulk, wait)
        findings = examined.findings(bulk)
        fixer = Fixer(site, pool, findings)
        if finished and fix and fixer.wanted:
            repair = bulk.aside(fixer.wanted)
            finished = fixer.run(repair)
            fixed = fixer.done
            repair.close()
            if finished:
                bulk = bulk.aside()
                examined, finished = _examine(site, pool, bulk, wait)
                findings = examined.findings(bulk) + _not_fixed(repair)
    seconds = time.monotonic() - began
    bulk.close()
    if as_json:
        click.echo(report.as_json(findings, examined, fixed, seconds))
    else:
        for node, steps in fixed.items():
            out.print(f"fixed {node}: {' '.join(steps) or 'nothing'}", highlight=False)
        report.text(out, findings, len(examined.facts), seconds, finished)
    bad = ("error", "warning") if strict else ("error",)
    sys.exit(130 if not finished else int(any(found.severity in bad for found in findings)))


def _examine(site: Site, pool: Pool, bulk: Bulk, wait: float) -> tuple[Doctor, bool]:
    doctor = Doctor(site, pool, wait)
    return doctor, doctor.run(bulk)


def _not_fixed(repair: Bulk) -> list[Finding]:
    return [
        Finding(row.name, f"fix-{row.error.step}", "error", row.error.cause, "it could not be fixed", row.error.hint)
        for row in repair.failed()
        if row.error
    ]
