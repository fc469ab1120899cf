"""Gives a running app its name: probes the candidates of a `NamePlan`, and asks if the choice is the owner's."""

from __future__ import annotations

import sys
from collections.abc import Callable
from dataclasses import dataclass, replace

import click

from omega.apps.node import web_ports
from omega.apps.records.record_store import AppRecord
from omega.apps.version import Forward, WebPort
from omega.plans.cluster import Cluster
from rpiomega.apps import names
from rpiomega.apps.compose import Project
from rpiomega.apps.names import INGRESS_PORTS, NONE, NameCandidate, NamePlan
from rpiomega.errors import Refused


@dataclass(frozen=True)
class _Choice:
    found: WebPort
    candidate: NameCandidate

    @property
    def number(self) -> int:
        """The port as the owner knows it."""
        return self.candidate.published or self.found.port

    def __str__(self) -> str:
        traits = [self.found.scheme.upper(), "a page" if self.found.is_page else "no page"]
        if self.candidate.is_private:
            traits.append("restricted by the file or by firewall.allow")
        return f"port {self.number} of {self.found.service} ({', '.join(traits)})"


@dataclass(frozen=True)
class PortSearch:
    """The workstation's `omega.plans.operations.NameSearch`.

    :param with_routes: returns a record with the routes of a project
    :param yes: ask nothing, and take the defaults
    """

    plan: NamePlan
    with_routes: Callable[[AppRecord, Project], AppRecord]
    yes: bool = False

    @property
    def url(self) -> str:
        """The URL that the app is to get."""
        return f"https://{self.plan.name}.local"

    @property
    def _ports(self) -> str:
        return ", ".join(f"{item.service}:{item.published or item.port or 'any'}" for item in self.plan.candidates)

    def describe(self) -> str:
        """Return what `run` does, as a phrase that follows the word "would"."""
        needs_consent = not self.plan.option.name and all(item.is_private for item in self.plan.candidates)
        verb = "ask whether to serve" if needs_consent else "serve"
        return f"{verb} {self.url} from the port that speaks HTTP ({self._ports})"

    def run(self, cluster: Cluster, record: AppRecord, wait: bool) -> AppRecord:
        """Return the record with the name, if a port gets it. Raise Refused (``no_answer``) if one has to."""
        plan = self.plan
        is_expected = plan.is_required or any(item.port or not item.is_private for item in plan.candidates)
        choices = self._probe(cluster, record, record.timeout if wait and is_expected else 0)
        if not choices:
            cause = f"{plan.project.name} does not get {self.url}: none of these ports speaks HTTP: {self._ports}"
            hint = f"if it is still starting, deploy again; or add `--ingress {plan.name}:PORT` or `--ingress {NONE}`"
            if plan.option.port:
                hint = f"check the port, or let `--ingress {plan.name}` find it"
            if plan.is_required:
                raise Refused("no_answer", cause, hint)
            if is_expected and wait:
                cluster.say(f"note: {cause}; {hint}")
            return record

        return self._choose(cluster, record, choices)

    def run_at_once(self, cluster: Cluster, record: AppRecord) -> AppRecord | None:
        """Return the record with the name if the file publishes just one candidate, which already speaks HTTP."""
        candidate, *others = self.plan.candidates
        if others or candidate.is_private or candidate.port == web_ports.ANY_PORT:
            return None
        choices = self._probe(cluster, record, timeout=0)
        return self._choose(cluster, record, choices) if choices else None

    def _choose(self, cluster: Cluster, record: AppRecord, choices: list[_Choice]) -> AppRecord:
        plan = self.plan
        chosen = next((choice for choice in choices if not choice.candidate.is_private), None)
        if plan.option.name:  # asking for a name is the consent, if no other port can have it
            chosen = chosen or choices[0]
        asks = [chosen] != choices and not self.yes and sys.stdin.isatty()
        if asks:
            chosen = self._ask(cluster, choices, chosen)
        for other in choices:
            if other != chosen:
                cluster.say(f"note: to serve {other} at {self.url}, add `--ingress {plan.name}:{other.number}`")
        if not chosen:
            return replace(record, ingress_option=NONE) if asks else record
        record = replace(record, ingress_option=str(plan.option), web_port=chosen.found)
        return self.with_routes(record, names.with_route(plan.project, plan.name, chosen.found))

    def _probe(self, cluster: Cluster, record: AppRecord, timeout: float) -> list[_Choice]:
        """Return the candidates that speak HTTP: pages first, and then in their order."""
        targets = [Forward(item.service, item.port) for item in self.plan.candidates]
        answer = cluster.call(record.node, web_ports.find, record.version, targets, timeout)
        choices = []
        for candidate in self.plan.candidates:
            for found in sorted(answer, key=lambda item: item.port):
                if candidate.covers(found) and 0 < found.port < 65536:  # the node may lie
                    choices.append(_Choice(found, candidate.as_found(found, self.plan.is_restricted)))
        choices.sort(key=lambda choice: not choice.found.is_page)

        distinct: dict[tuple[str, int], _Choice] = {}
        for choice in choices:
            site = 80 if choice.found.port in INGRESS_PORTS else choice.found.port  # the same one, with and without TLS
            distinct.setdefault((choice.found.service, site), choice)
        return list(distinct.values())

    def _ask(self, cluster: Cluster, choices: list[_Choice], default: _Choice | None) -> _Choice | None:
        if len(choices) == 1:
            agrees = click.confirm(f"Should everybody at home reach {choices[0]} at {self.url}?", default=False)
            return choices[0] if agrees else None
        cluster.say(f"Which port should everybody at home reach at {self.url}?")
        options = [None, *choices]
        for index, option in enumerate(options):
            cluster.say(f"  {index}: {option or NONE}")
        index = click.prompt("Number", default=options.index(default), type=click.IntRange(0, len(choices)))
        return options[index]
