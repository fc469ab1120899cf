"""The section `minions` of `make bench`: how the work of one real master grows with the number of nodes."""

from __future__ import annotations

import dataclasses
import json
import shlex
import time
from pathlib import Path
from typing import TYPE_CHECKING

import click
import yaml

from omega.core import layout, schema
from rpiomega.health.dashboard import page
from rpiomega.health.dashboard.snapshot import Snapshot
from rpiomega.health.status import view
from rpiomega.health.status.evaluate import evaluate
from rpiomega.node.steps.cluster import ClusterStatus, Member, Published, ReadClusterStatus, SwarmNode, as_seen_by
from rpiomega.remote.session import Session
from rpiomega.site import Site
from rpiomega_lab import sitefile, usb_disk
from rpiomega_lab.engine import LabError
from tests.bench.meter import Meter

if TYPE_CHECKING:
    from tests.bench.sections import Section

COUNTS = (25, 50, 100, 200)
LIGHT_MINIONS = Path(__file__).with_name("light_minions.py")
SALT_PYTHON = f"{layout.SALT_VENV}/bin/python"


def minions(meter: Meter, section: Section) -> None:
    """Give one master more and more light minions: keys, pillars, a job, tokens, the firewall, and the page."""
    usb_disk.attach(meter.lab, meter.master)
    sitefile.update(meter.lab, {"backup": {"disk": usb_disk.MOUNT_POINT}})  # each pillar then has more secrets
    meter.rpiomega("up")
    with Session(meter.lab.site_file, log_dir=meter.lab.results) as session:
        own_facts = session.master().step(ReadClusterStatus(), dry_run=True)
        site = session.site
    section.data["growth"] = growth = {}
    for count in COUNTS:
        # Nothing connects to these addresses.
        workers = {f"light-{number}": {"address": f"10.250.0.{number}"} for number in range(1, count + 1)}
        _serve_site(meter, workers)
        growth[str(count)] = _salt(meter, list(workers)) | _states(meter) | _page(site, workers, own_facts)
        click.echo(f"  {count} minions: {growth[str(count)]}")


def _serve_site(meter: Meter, workers: dict[str, dict]) -> None:
    document = yaml.safe_load(meter.lab.site_file.read_text())
    document["rpiomega"]["nodes"] |= workers
    meter.on(meter.master, f"printf %s {shlex.quote(yaml.safe_dump(document, sort_keys=False))} > {layout.SITE_FILE}")


def _salt(meter: Meter, names: list[str]) -> dict[str, float]:
    """Accept all keys again, and let the minions work. Return the master's CPU seconds, and the size of a pillar."""

    def light_minions(action: str) -> dict:
        command = shlex.join([SALT_PYTHON, "-c", LIGHT_MINIONS.read_text(), action, *names])
        return json.loads(meter.on(meter.master, command).splitlines()[-1])

    meter.on(meter.master, "rm -f /etc/salt/pki/master/minions/light-*")
    light_minions("submit")
    accept = meter.measure(lambda: meter.on(meter.master, "salt-key --accept-all --yes"))
    results = light_minions("work")
    seconds = {name: round(result["cpu"], 2) for name, result in results.items()}
    return {"accept": round(accept["seconds"], 2), **seconds, "pillar size": results["pillar"]["bytes"] / 1000}


def _states(meter: Meter) -> dict[str, float]:
    """Return the seconds of the master's states for tokens and firewall without changes, and the number of rules."""
    command = "salt-call --out=json --log-level=quiet state.apply consul,firewall 2>/dev/null"
    meter.on(meter.master, command)
    states = json.loads(meter.on(meter.master, command))["local"].values()
    seconds = {state["__id__"]: state["duration"] / 1000 for state in states}
    table = json.loads(meter.on(meter.master, "nft --json list table inet rpiomega"))["nftables"]
    return {
        "tokens": round(seconds["consul.tokens"], 2),
        "firewall": round(seconds["firewall.ruleset"] + seconds["firewall.table"], 2),
        "rules": sum("rule" in entry for entry in table),
    }


def _page(site: Site, workers: dict[str, dict], own_facts: ClusterStatus) -> dict[str, float]:
    """Return the CPU seconds in which the answers of all nodes become the page, and their size in kB."""
    settings = site.model_dump(exclude_unset=True)
    settings["nodes"] |= {name: {"name": name, **entry} for name, entry in workers.items()}
    site = Site.model_validate(settings)
    answers = {name: json.dumps(dataclasses.asdict(facts)) for name, facts in _facts(site, workers, own_facts).items()}
    started = time.process_time()
    facts = {name: schema.decode(ClusterStatus, json.loads(answer), name) for name, answer in answers.items()}
    cluster = view.compose(site, facts, {})
    page.render(Snapshot(cluster), live=True)
    seconds = time.process_time() - started
    if errors := [finding for finding in evaluate(cluster) if finding.node in workers]:
        raise LabError(f"the generated facts are not those of healthy workers: {errors[0]}")
    return {"page": round(seconds, 3), "facts size": sum(map(len, answers.values())) / 1000}


def _facts(site: Site, workers: dict[str, dict], own: ClusterStatus) -> dict[str, ClusterStatus]:
    """Return what the master and healthy workers would report, derived from the master's real facts."""
    members = own.consul.members | {name: Member("alive", False, entry["address"]) for name, entry in workers.items()}
    published = own.consul.published | {name: Published(name) for name in workers}
    consul = dataclasses.replace(own.consul, members=members, published=published)
    nodes = own.nodes + [SwarmNode(name, name, "ready") for name in workers]
    facts = {site.master.name: dataclasses.replace(own, consul=consul, nodes=nodes)}
    for name, entry in workers.items():
        swarm = dataclasses.replace(own.swarm, manager=False, node_id=name, address=entry["address"])
        facts[name] = dataclasses.replace(
            own, swarm=swarm, nodes=[], deployed={}, consul=as_seen_by(name, consul), site=""
        )
    return facts
