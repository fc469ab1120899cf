"""Gives a running app its names: probes the candidates of a `NamePlan`, and asks if the choice is the owner's."""

from __future__ import annotations

import sys
from collections.abc import Callable, Collection
from dataclasses import dataclass, replace

import click

from omega.apps.model.version import Forward, WebPort
from omega.apps.records.record_store import AppRecord
from omega.apps.run import web_ports
from omega.plans.cluster import Cluster
from omega.system import routes
from rpiomega.apps.project import names
from rpiomega.apps.project.compose import Project
from rpiomega.apps.project.names import NONE, NameCandidate, NamePlan
from rpiomega.errors import Refused

PAGES_TIMEOUT = 60  # seconds for further pages to open, in an app that has a name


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
    :param read_taken: returns the names that others have now; they may have been deployed since the plan
    """

    plan: NamePlan
    with_routes: Callable[[AppRecord, Project], AppRecord]
    yes: bool = False
    read_taken: Callable[[], Collection[str]] = tuple

    @property
    def url(self) -> str:
        """The URL that the app is to get."""
        return f"https://{self.plan.name}.local"

    @property
    def _ports(self) -> str:
        return _listed(self.plan.candidates)

    @property
    def _may_ask(self) -> bool:
        return not self.yes and sys.stdin.isatty()

    def describe(self) -> str:
        """Return what `run` does, as a phrase that follows the word "would"."""
        further = _listed(self.plan.page_candidates)
        if not self.plan.candidates:
            return f"give each further page a name ({further})"
        needs_consent = not self.plan.option.name and all(item.is_private for item in self.plan.candidates)
        verb = "ask whether to serve" if needs_consent else "serve"
        phrase = f"{verb} {self.url} from the port that speaks HTTP ({self._ports})"
        return f"{phrase}; if several services have a page, each gets a name" if further else phrase

    def run(self, cluster: Cluster, record: AppRecord, wait: bool) -> AppRecord:
        """Return the record with its new names. Raise Refused (``no_answer``) if no port gets a required one."""
        plan = self.plan
        if not plan.candidates:
            found = self._probe(cluster, record, min(record.timeout, PAGES_TIMEOUT) if wait else 0)
            public = [page for page in self._pages(found) if not page.candidate.is_private]
            return self._name_pages(cluster, record, plan.project, public)

        is_expected = plan.is_required or any(item.port or not item.is_private for item in plan.candidates)
        found = self._probe(cluster, record, record.timeout if wait and is_expected else 0)
        choices = self._choices(plan.candidates, found)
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

        allowed = self._allowed_pages(cluster, self._pages(found))
        if len(allowed) > 1:
            return self._name_all(cluster, record, choices, allowed)
        return self._choose(cluster, record, choices, allowed)

    def run_at_once(self, cluster: Cluster, record: AppRecord) -> AppRecord | None:
        """Return the record with the name if the file publishes just one candidate, which already speaks HTTP."""
        if self.plan.page_candidates:
            return None
        candidate, *others = self.plan.candidates
        if others or candidate.is_private or candidate.port == web_ports.ANY_PORT:
            return None
        choices = self._choices([candidate], self._probe(cluster, record, timeout=0))
        return self._choose(cluster, record, choices, []) if choices else None

    def _allowed_pages(self, cluster: Cluster, found: list[_Choice]) -> list[_Choice]:
        """Return the pages that may get names. Ask once for all private ones, unless `_choose` can do that."""
        public = [page for page in found if not page.candidate.is_private]
        private = [page for page in found if page.candidate.is_private]
        if not (self._may_ask and private) or max(len(public), len(private)) < 2:
            return public
        cluster.say("The file or firewall.allow keeps these pages private:", *(f"  {page}" for page in private))
        agrees = click.confirm("Should everybody at home reach all of them, each under a name?", default=False)
        return found if agrees else public

    def _name_all(
        self, cluster: Cluster, record: AppRecord, choices: list[_Choice], allowed: list[_Choice]
    ) -> AppRecord:
        """Name several pages. One of them gets the app's name only if it stands for the app, or that is required."""
        plan = self.plan
        usable = [choice for choice in choices if choice in allowed or not choice.candidate.is_private]
        displaced = [choice for choice in usable if choice.candidate.published in routes.WEB_PORTS]
        main = displaced + [choice for choice in allowed if choice.found.service in plan.main_services]
        main = [choice for choice in main if choice in usable]
        if plan.is_required:
            main += usable
        named = {choice.found.service for choice in (*allowed, *main[:1])}
        for other in choices:
            if other.found.service not in named:
                cluster.say(f"note: to give {other} a name, {_route_hint(other)}")
        if not main:
            return self._name_pages(cluster, record, plan.project, allowed)
        return self._name_app(cluster, record, main[0], allowed)

    def _choose(self, cluster: Cluster, record: AppRecord, choices: list[_Choice], allowed: list[_Choice]) -> AppRecord:
        plan = self.plan
        chosen = next((choice for choice in choices if not choice.candidate.is_private), None)
        if plan.option.name:  # asking for a name is the consent, if no other port can have it
            chosen = chosen or choices[0]
        asks = [chosen] != choices and self._may_ask
        if asks:
            chosen = self._ask(cluster, choices, chosen)
        for other in choices:
            if other != chosen:
                cluster.say(f"note: to serve {other} at {self.url}, add `--ingress {plan.name}:{other.number}`")
        if not chosen:
            return replace(record, ingress_option=NONE) if asks else record
        return self._name_app(cluster, record, chosen, allowed)

    def _name_app(self, cluster: Cluster, record: AppRecord, chosen: _Choice, allowed: list[_Choice]) -> AppRecord:
        """Give a port the app's name, and the pages of the other services their own."""
        plan = self.plan
        record = replace(record, ingress_option=str(plan.option), web_port=chosen.found)
        project = names.with_route(plan.project, plan.name, chosen.found)
        others = [page for page in allowed if page.found.service != chosen.found.service]
        return self._name_pages(cluster, self.with_routes(record, project), project, others)

    def _name_pages(self, cluster: Cluster, record: AppRecord, project: Project, found: list[_Choice]) -> AppRecord:
        if not found:
            return record
        taken = {*self.plan.taken, *self.read_taken()}
        chosen = names.page_names(project.name, [page.found.service for page in found], taken)
        for page in found:
            if name := chosen.get(page.found.service):
                record = replace(record, pages={**record.pages, name: page.found})
                project = names.with_route(project, name, page.found)
            else:
                cluster.say(f"note: no name is free for {page}; {_route_hint(page)}")
        return self.with_routes(record, project)

    def _probe(self, cluster: Cluster, record: AppRecord, timeout: float) -> list[WebPort]:
        candidates = [*self.plan.candidates, *self.plan.page_candidates]
        targets = list(dict.fromkeys(Forward(item.service, item.port) for item in candidates))
        return cluster.call(record.node, web_ports.find, record.version, targets, timeout)

    def _choices(self, candidates: list[NameCandidate], answer: list[WebPort]) -> list[_Choice]:
        """Return the candidates that speak HTTP: pages first, and then in their order."""
        choices = []
        for candidate in candidates:
            for found in sorted(answer, key=lambda item: item.port):
                if candidate.covers(found) and 0 < found.port < 65536:  # the node may lie
                    choices.append(_Choice(found, candidate.as_found(found, self.plan.is_restricted)))
        choices.sort(key=lambda choice: not choice.found.is_page)

        distinct: dict[tuple[str, int], _Choice] = {}
        for choice in choices:
            # The same one, with and without TLS.
            site = 80 if choice.found.port in routes.WEB_PORTS else choice.found.port
            distinct.setdefault((choice.found.service, site), choice)
        return list(distinct.values())

    def _pages(self, answer: list[WebPort]) -> list[_Choice]:
        """Return one page for each service that has any: the first, and a private one only if it has no other."""
        choices = [choice for choice in self._choices(self.plan.page_candidates, answer) if choice.found.is_page]
        first: dict[str, _Choice] = {}
        for choice in sorted(choices, key=lambda choice: choice.candidate.is_private):
            first.setdefault(choice.found.service, choice)
        return list(first.values())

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


def _listed(candidates: list[NameCandidate]) -> str:
    return ", ".join(f"{item.service}:{item.published or item.port or 'any'}" for item in candidates)


def _route_hint(choice: _Choice) -> str:
    scheme = ", scheme: https" if choice.found.scheme == "https" else ""
    return f"add `{routes.EXTENSION}: {{name: NAME, port: {choice.found.port}{scheme}}}` to its service"
