"""`make bench`: run the benchmarks on new labs, merge the results into results.json, and update the documentation."""

from __future__ import annotations

import json
import os
import platform
import shutil
import subprocess
import sys
import time
from pathlib import Path

import click

from rpiomega_lab import state
from tests.bench import report
from tests.bench.meter import Meter, temporary_lab
from tests.bench.sections import SECTIONS, Section

# The other sections need blank nodes.
ON_ANY_LAB = ("apps", "computing", "compose", "throughput", "update", "monitoring", "idle")


@click.command()
@click.option("--only", default=",".join(SECTIONS), show_default=True, help="The sections to run.")
@click.option("--nodes", type=click.IntRange(1), help="For a trial: the size of every lab. Needs --output.")
@click.option("--output", type=click.Path(path_type=Path), help="For a trial: a folder for results, page and plots.")
def main(only: str, nodes: int | None, output: Path | None) -> None:
    """Run the benchmarks. A section that fails does not stop the others; the exit code is then 1."""
    names = only.split(",")
    if unknown := set(names) - set(SECTIONS):
        raise click.UsageError(f"unknown section {', '.join(unknown)}: choose from {', '.join(SECTIONS)}")
    if nodes and not output:
        raise click.UsageError("--nodes needs --output, so that a trial does not replace the published results")
    if os.environ.get("RPIOMEGA_LAB") and not set(names) <= set(ON_ANY_LAB):
        raise click.UsageError(f"RPIOMEGA_LAB needs --only, with some of {', '.join(ON_ANY_LAB)}")
    results_file, page = report.RESULTS, report.PAGE
    if output:
        output.mkdir(parents=True, exist_ok=True)
        results_file, page = output / results_file.name, Path(shutil.copy(page, output))
    results = json.loads(results_file.read_text()) if results_file.exists() else {}
    run = max((data["run"] for data in results.values()), default=0) + 1
    failed = []
    for name in (name for name in SECTIONS if name in names):
        results[name] = {"run": run, **run_section(name, nodes)}
        failed += [f"{name}: {measurement}" for measurement in results[name]["failed"]]
        results_file.write_text(json.dumps(results, indent=1) + "\n")
    report.write(results, page)
    click.echo(f"\n{report.goals_table(results)}\n\nAll results: {page}")
    if failed:
        sys.exit(f"Failed: {'; '.join(failed)}")


def run_section(name: str, nodes: int | None) -> dict:
    """Run a section and return its data. The lab is the one that RPIOMEGA_LAB names, or a temporary one."""
    function, default_nodes = SECTIONS[name]
    existing = os.environ.get("RPIOMEGA_LAB")
    if existing:
        lab = state.existing(existing)
    else:
        lab = state.Lab(
            f"bench{name}",
            nodes=nodes or default_nodes,
            salt=state.Lab.salt if name == "disk" else "pip",
            ingress=name in ("apps", "compose", "throughput", "replication", "idle"),
        )
    section = Section(
        date=time.strftime("%Y-%m-%d"),
        commit=subprocess.check_output(["git", "rev-parse", "--short", "HEAD"], text=True).strip(),
        host=f"{os.cpu_count()} {platform.machine()} cores",
        nodes=lab.nodes,
    )
    click.echo(f"{time.strftime('%H:%M:%S')} {name}: {function.__doc__} Logs: {lab.results}")
    with section.attempt("setup"):
        if existing:
            function(Meter(lab), section)
        elif not default_nodes:
            function(section)
        else:
            with temporary_lab(lab) as meter:
                function(meter, section)
    return section.data


if __name__ == "__main__":
    main()
