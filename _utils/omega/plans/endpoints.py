"""The URLs of a deployment, and whether they answer."""

from __future__ import annotations

from collections.abc import Collection, Mapping
from dataclasses import dataclass, field
from urllib.parse import urlsplit

from omega.apps.address import local_names
from omega.apps.model import naming
from omega.apps.model.version import AppVersion
from omega.apps.records.record_store import AppRecord
from omega.apps.run import logs
from omega.apps.run.url_probe import NOT_HTTP, request_all
from omega.apps.run.urls import HTTPS_PORTS, OTHER_PROTOCOL_PORTS, Answer
from omega.plans import proxy_check
from omega.plans.cluster import Cluster, SiteFacts
from omega.system import routes
from omega.system.errors import Refused

URL_TIMEOUT = 60.0  # seconds after the services are ready
MAX_LISTED_URLS = 12  # of one service; a port in host mode has a URL on each node with a task


@dataclass
class Endpoints:
    """
    The URLs of a deployment: {URL: its service}, for its routes and for its published ports.

    :param proxied: the same for those at the owner's own proxy, which only `check_app` requests
    :param version: of an app, whose .local names may resolve to its own address
    """

    routes: dict[str, str] = field(default_factory=dict)
    ports: dict[str, str] = field(default_factory=dict)
    answers: dict[str, Answer] = field(default_factory=dict)
    version: AppVersion | None = None
    proxied: dict[str, str] = field(default_factory=dict)

    def add_port(self, service: str, address: str, published: int | str, target: int, protocol: str) -> None:
        """Add the likely URL of a published port."""
        if protocol == "tcp" and target not in OTHER_PROTOCOL_PORTS:
            protocol = "https" if target in HTTPS_PORTS else "http"
        host = f"[{address}]" if ":" in address else address
        self.ports[f"{protocol}://{host}:{published}"] = service

    def request(self, cluster: Cluster, node: str) -> None:
        """Request the routes from a manager and the ports from `node`, and set `answers`."""
        ingress = cluster.site.ingress
        if self.routes and ingress:
            self.answers |= cluster.query(cluster.manager, request_all, list(self.routes), ingress, URL_TIMEOUT)
        local = [url for url in self.routes if str(urlsplit(url).hostname).endswith(".local")]
        works = ingress and local and all(answer.ok for answer in self.answers.values())
        if works and self.version and self.version.address:
            deployed = [record.version for record in cluster.read_app_records().values()]
            if address := local_names.of_app(self.version, deployed):
                self.answers |= cluster.query(cluster.manager, request_all, local, address, URL_TIMEOUT)
        tcp_ports = [url for url in self.ports if not url.startswith("udp:")]
        if tcp_ports:
            timeout = 0.0 if self.answers else URL_TIMEOUT  # the routes have decided
            self.answers |= cluster.query(node, request_all, tcp_ports, "", timeout)

    def require_answers(self) -> None:
        """Raise Refused (``no_answer``) if a route has failed, or if all URLs have."""
        failed = {url: answer.detail for url, answer in self.answers.items() if not answer.ok}
        if not failed:
            return
        if failed.keys() & self.routes.keys() or len(failed) == len(self.answers):
            cause = "; ".join(f"{url} does not work: {detail}" for url, detail in failed.items())
            raise Refused("no_answer", cause, "check the port in the Compose file, and see `rpiomega logs`")

    def require_acceptance(self, required: Collection[str]) -> None:
        """Raise Refused (``rejected``) if the app answers at one of these routes, but a browser shows an error."""
        if rejected := [url for url, answer in self.answers.items() if url in required and answer.is_rejected]:
            cause = "; ".join(f"{url} does not work: {self.answers[url].detail}" for url in rejected)
            guide = "`rpiomega help names an-app-refuses-its-name`"
            hint = f"set the app's URL to {rejected[0]}, or let it trust the proxy: see {guide}"
            raise Refused("rejected", cause, hint)

    def of_services(self, names: Collection[str]) -> Endpoints:
        """Return the URLs of some services, without answers."""
        return Endpoints(
            {url: service for url, service in self.routes.items() if service in names},
            {url: service for url, service in self.ports.items() if service in names},
            version=self.version,
        )

    def service_lines(self, states: Mapping[str, str]) -> list[str]:
        """Return a line for each of {service: its state}, with its URLs."""
        requested_routes = {url: service for url, service in self.routes.items() if url in self.answers}
        width = max(map(len, states), default=0)
        lines = []
        for name, state in sorted(states.items()):
            own = [url for url, service in (self.proxied | requested_routes | self.ports).items() if service == name]
            lines.append("  ".join([f"  {name:<{width}}", state, *self._summarize(own)]).rstrip())
        return lines

    def _summarize(self, own: list[str]) -> list[str]:
        """Describe a service's URLs. Of many, omit those that differ from an earlier one only in their address."""
        if len(own) <= MAX_LISTED_URLS:
            return [self._describe(url) for url in own]
        alike: dict[object, list[str]] = {}
        for url in own:
            key = (urlsplit(url).scheme, urlsplit(url).port, self.answers.get(url)) if url in self.ports else url
            alike.setdefault(key, []).append(url)
        return [self._describe(first) + (f" and {len(rest)} more" if rest else "") for first, *rest in alike.values()]

    def _describe(self, url: str) -> str:
        detail = self.answers.get(url, Answer(True)).detail
        if detail == NOT_HTTP:
            return "tcp:" + url.partition(":")[2]
        return f"{url} ({detail})" if detail else url


def check_app(cluster: Cluster, record: AppRecord, worked_before: Collection[str] | None = None) -> Endpoints:
    """
    Request the URLs of an app, show the logs behind routes that fail, and return the URLs. Raise Refused.

    :param worked_before: the result of `working_routes`, if it is known; see `required` of `proxy_check.check`
    """
    through_proxies = proxy_check.check(cluster, record, worked_before)
    endpoints = of_app(cluster.site, record)
    endpoints.request(cluster, record.node)
    failed = [url for url, answer in endpoints.answers.items() if not answer.works]
    if services := [service for url, service in endpoints.routes.items() if url in failed]:
        cluster.show_service_logs(cluster.query(record.node, logs.last_lines, record.version.name, services))
    endpoints.require_answers()
    endpoints.proxied = {item.url: item.service for item in record.proxied}
    endpoints.answers = through_proxies | endpoints.answers
    return endpoints


def working_routes(cluster: Cluster, record: AppRecord) -> list[str]:
    """Return the routes of an app that work now, at the ingress or at the owner's own proxy."""
    working = proxy_check.working_urls(cluster, record)
    targets = list(of_app(cluster.site, record).routes)
    if targets and cluster.site.ingress:
        answers = cluster.query(cluster.manager, request_all, targets, cluster.site.ingress, 0.0)
        working += [url for url, answer in answers.items() if answer.works]
    return working


def of_app(site: SiteFacts, record: AppRecord) -> Endpoints:
    """Return the URLs of an app on the record's node."""
    version = record.version.with_bound_ports()
    endpoints = Endpoints(version=version)
    for entry in record.routes.entries:
        forward = version.forwards[entry["port"] - naming.FIRST_FORWARD_PORT]
        scheme = "https" if entry.get("tls", True) else "http"
        for domain in filter(None, ["local", site.domain]):
            endpoints.routes[f"{scheme}://{entry['name']}.{domain}"] = forward.service

    for name, service in version.services.items():
        labels = {key: value for key, value in service["labels"].items() if key in record.routes.labels}
        for url in routes.urls({"Labels": labels}):
            endpoints.routes[url] = name
        for port in service.get("ports", []):
            address = port.get("host_ip", "::")
            if address in ("0.0.0.0", "::"):
                address = site.addresses[record.node]
            if str(port.get("published")).isdigit():
                endpoints.add_port(name, address, port["published"], port["target"], port.get("protocol", "tcp"))
    return endpoints
