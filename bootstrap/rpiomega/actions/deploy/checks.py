"""What apps and stacks share before and after a deployment: the digests of images, URLs, and the size of backups."""

from __future__ import annotations

from collections.abc import Collection, Iterable, Mapping
from dataclasses import dataclass, field
from typing import Any

from rpiomega.errors import Refused
from rpiomega.node.steps.apps import MeasureData
from rpiomega.node.steps.endpoints import NOT_HTTP, Answer, RequestUrls, ResolveImages
from rpiomega.remote import report
from rpiomega.remote.node import Node
from rpiomega.remote.session import Session

URL_TIMEOUT = 60.0  # seconds after the services are ready
HTTPS_PORTS = (443, 8443, 9443)
# The container ports of common services that do not speak HTTP: SSH, SMTP, DNS, MQTT, MySQL, PostgreSQL, Redis,
# MongoDB.
OTHER_PROTOCOL_PORTS = (22, 25, 53, 1883, 3306, 5432, 6379, 27017)


def pin(node: Node, images: Iterable[str], logins: dict[str, Any]) -> tuple[dict[str, str], dict[str, str]]:
    """Ask the registries, from a node; return ({image: the same with its digest}, {image: why it has none}).

    An image that only the node has is in both results, without a digest.
    """
    pins = {image: image for image in images}
    names = [image for image in pins if "@" not in image]
    errors = {}
    found = node.step(ResolveImages(names, logins), dry_run=True) if names else {}
    for image in found.keys() & pins.keys():
        if found[image].digest:
            pins[image] = f"{image}@{found[image].digest}"
        else:
            errors[image] = found[image].error
            if not found[image].is_local:
                del pins[image]
    return pins, errors


def short(image: str) -> str:
    """Return an image with the beginning of its digest."""
    name, _, digest = image.partition("@sha256:")
    return f"{name}@{digest[:12]}" if digest else name


def port_url(address: str, published: int | str, target: int, protocol: str) -> str:
    """Return the likely URL of a published port."""
    if protocol == "tcp" and target not in OTHER_PROTOCOL_PORTS:
        protocol = "https" if target in HTTPS_PORTS else "http"
    return f"{protocol}://{address}:{published}"


@dataclass
class Urls:
    """The URLs of a deployment, each with the service that it belongs to."""

    routes: dict[str, str] = field(default_factory=dict)
    ports: dict[str, str] = field(default_factory=dict)

    def request(self, session: Session, manager: Node, node: Node) -> tuple[dict[str, list[str]], Refused | None]:
        """Request the routes from a manager, and the ports from `node`.

        :return: ({service: its URLs, each with a remark unless all is well}, the error if a route or all URLs fail)
        """
        address = session.site.ingress.address
        ports = [url for url in self.ports if not url.startswith("udp:")]
        routes = list(self.routes) if address else []
        answers = dict[str, Answer]()
        if routes:
            answers |= manager.step(RequestUrls(routes, [], address, URL_TIMEOUT), dry_run=True)
        if ports:
            answers |= node.step(RequestUrls([], ports, "", 0 if routes else URL_TIMEOUT), dry_run=True)
        shown: dict[str, list[str]] = {}
        for url in (*routes, *self.ports):
            detail = answers[url].detail if url in answers else ""
            text = "tcp:" + url.partition(":")[2] if detail == NOT_HTTP else f"{url} ({detail})" if detail else url
            shown.setdefault({**self.routes, **self.ports}[url], []).append(text)
        failed = {url: answer.detail for url, answer in answers.items() if not answer.ok}
        if not failed.keys() & {*routes} and (not failed or len(failed) < len(answers)):
            return shown, None
        cause = "; ".join(f"{url} does not work: {detail}" for url, detail in failed.items())
        return shown, Refused("no_answer", cause, "check the port in the Compose file, and see `rpiomega logs`")


def service_lines(states: Mapping[str, str], urls: Mapping[str, list[str]]) -> list[str]:
    """Return a line for each service, with its state and its URLs."""
    width = max(map(len, states), default=0)
    return ["  ".join([f"  {name:<{width}}", states[name], *urls.get(name, ())]).rstrip() for name in sorted(states)]


def announce_backup(session: Session, node: str, paths: Collection[str], pauses: bool = True) -> None:
    """Say that the backups will include these paths of a node, how large they are, and whether that pauses the app."""
    if not paths:
        return
    if not session.site.backup.bucket or node not in session.site.backed_up:
        session.say(f"note: the data on {node} has no backup: see `rpiomega help backup`")
        return
    for path, size in session.node(node).step(MeasureData(sorted(paths)), dry_run=True).items():
        session.say(f"backup: {path} on {node}, {report.size(size) if size >= 0 else 'too large to measure quickly'}")
    pause = "services are paused while their data is read; " * pauses
    session.say(f"note: {pause}to exclude a path, see `rpiomega help apps backups`")
