"""`make bench`: run the benchmarks on new labs, merge the results into results.json, and update the documentation."""

from __future__ import annotations

import contextlib
import functools
import json
import os
import platform
import shutil
import subprocess
import sys
import time
import traceback
from collections.abc import Callable, Iterator
from pathlib import Path

import click

from rpiomega_lab import state
from tests.bench import (
    commands,
    compose,
    evening,
    failover,
    home,
    idle,
    memory,
    report,
    restore,
    setup_time,
    stack,
    update,
)
from tests.bench.meter import Meter, temporary_lab

# In their order. What each leaves on the cluster, such as a backup disk or apps, stays for the next ones.
ON_ONE_CLUSTER = {
    "memory": memory.measure,
    "requests": stack.measure,
    "commands": commands.measure,
    "redeploy": compose.measure_redeploy,
    "update": update.measure,
    "restore": restore.measure,
    "idle": idle.measure,
    "power": compose.measure_power_cut,
    "failover": failover.measure,
}
# `setup` and `card` are last, so that both of their sides have warm download caches.
SECTIONS = ["evening", *ON_ONE_CLUSTER, "home", "setup", "card"]


@click.command()
@click.option("--only", default=",".join(SECTIONS), show_default=True, help="The sections to run.")
@click.option("--output", type=click.Path(path_type=Path), help="For a trial: a folder for the results and the page.")
@click.option("--against", type=click.Path(exists=True), help="For `commands`: another checkout's `rpiomega`.")
def main(only: str, output: Path | None, against: str | None) -> None:
    """Run the benchmarks. A section that fails does not stop the others; the exit code is then 1."""
    names = only.split(",")
    if unknown := set(names) - set(SECTIONS):
        raise click.UsageError(f"unknown section {', '.join(unknown)}: choose from {', '.join(SECTIONS)}")
    if os.environ.get("RPIOMEGA_LAB") and not set(names) <= set(ON_ONE_CLUSTER):
        raise click.UsageError(f"RPIOMEGA_LAB needs --only, with some of {', '.join(ON_ONE_CLUSTER)}")
    if against:
        ON_ONE_CLUSTER["commands"] = functools.partial(commands.measure, against=against)
    results_file = report.RESULTS
    page = report.PAGE
    if output:
        output.mkdir(parents=True, exist_ok=True)
        results_file = output / results_file.name
        page = Path(shutil.copy(page, output))
    results = json.loads(results_file.read_text()) if results_file.exists() else {}
    for name, result in run_sections(names):
        results[name] = result
        results_file.write_text(json.dumps(results, indent=1) + "\n")
        report.write(results, page)
    click.echo(f"\n{report.goals_table(results)}\n\nAll results: {page}")
    if failed := [name for name in names if not results[name]["values"]]:
        sys.exit(f"Failed: {', '.join(failed)}")


def run_sections(names: list[str]) -> Iterator[tuple[str, dict]]:
    """Run sections in the order of SECTIONS; yield the name and the result of each."""
    if "evening" in names:
        yield "evening", run_section("evening", evening.measure)
    if shared := [name for name in ON_ONE_CLUSTER if name in names]:
        with cluster() as meter:
            for name in shared:
                yield name, run_section(name, ON_ONE_CLUSTER[name], meter)
    if "home" in names:
        yield "home", run_section("home", home.measure)
    if "setup" in names:
        yield "setup", run_section("setup", setup_time.measure)
    if "card" in names:
        yield "card", run_section("card", functools.partial(setup_time.measure, slow_card=True))


def run_section(name: str, measure: Callable[..., dict], *arguments: Meter) -> dict:
    """Return a section's `date`, `commit`, `host` and `values`. If it fails, print the error; `values` is empty."""
    click.echo(f"{time.strftime('%H:%M:%S')} {name}")
    result = {
        "date": time.strftime("%Y-%m-%d"),
        "commit": subprocess.check_output(["git", "rev-parse", "--short", "HEAD"], text=True).strip(),
        "host": f"{os.cpu_count()} {platform.machine()} cores",
        "values": {},
    }
    try:
        result["values"] = measure(*arguments)
    except Exception:  # noqa: BLE001 - the later sections still run
        traceback.print_exc()
    return result


@contextlib.contextmanager
def cluster() -> Iterator[Meter]:
    """Yield three managers with the ingress: the lab that RPIOMEGA_LAB names, which stays, or a temporary one."""
    with contextlib.ExitStack() as cleanup:
        if name := os.environ.get("RPIOMEGA_LAB"):
            meter = Meter(state.existing(name))
        else:
            meter = cleanup.enter_context(temporary_lab(state.Lab("bench", ingress=True)))
        click.echo(f"{time.strftime('%H:%M:%S')} setting up the cluster; log: {meter.log}")
        meter.rpiomega("up")
        meter.rpiomega("ca", "--out", str(meter.lab.ca_file))
        meter.on(meter.master, setup_time.CACHE_PLAYBOOK_PACKAGES)
        yield meter


if __name__ == "__main__":
    main()
