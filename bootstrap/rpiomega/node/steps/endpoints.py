"""The steps that send requests for a deployment: to the registries of its images, and to its own URLs."""

from __future__ import annotations

import contextlib
import http.client
import socket
from dataclasses import dataclass, field
from typing import Annotated, Any
from urllib.parse import urlsplit

from omega.apps import runtime
from omega.apps.runtime import AppError
from omega.core import urls
from omega.core.schema import Matches
from rpiomega.node.errors import StepError
from rpiomega.node.step import Step

GREETING_TIMEOUT = 0.3  # seconds within which Docker's proxy closes a connection that it cannot pass on
NOT_HTTP = "not HTTP"


@dataclass(frozen=True)
class Resolution:
    """The `digest` that a tag has now. After an `error`, that of this node's copy, if it `is_local` and has one."""

    digest: Annotated[str, Matches("(sha256:[0-9a-f]{64})?")] = ""
    error: str = ""
    is_local: bool = False


@dataclass
class ResolveImages(Step[dict[str, Resolution]]):
    """Asks the registries for the digests of images, without a pull. `logins`: besides those of this node."""

    step_name = "resolve_images"

    images: list[str]
    logins: dict[str, Any] = field(default_factory=dict, repr=False)

    def result(self) -> dict[str, Resolution]:
        return {image: self._resolve(image) for image in self.images}

    def _resolve(self, image: str) -> Resolution:
        try:
            if digest := runtime.registry_digest(image, self.logins):
                return Resolution(digest)
            error = "the registry does not have it"
        except AppError as refusal:
            error = " ".join(refusal.message.split())
        local = runtime.image(image)
        return Resolution("", error, bool(local))


@dataclass(frozen=True)
class Answer:
    """Whether a URL works. `detail`: the problem; or for one that works NOT_HTTP, an error status, or ""."""

    ok: bool
    detail: str = ""


@dataclass
class RequestUrls(Step[dict[str, Answer]]):
    """Requests URLs until all routes answer, and at least one URL does, or `timeout` seconds have passed.

    :param routes: those that go to the address `ingress`
    :param ports: those with an address and a published port; the scheme may be tcp
    """

    step_name = "request_urls"

    routes: list[str]
    ports: list[str]
    ingress: str
    timeout: float

    def result(self) -> dict[str, Answer]:
        answers = {url: Answer(False) for url in (*self.routes, *self.ports)}

        def probe() -> tuple[bool, str]:
            for url in [url for url, answer in answers.items() if not answer.ok]:
                answers[url] = _request(url, self.ingress if url in self.routes else "")
            silent = [url for url, answer in answers.items() if not answer.ok]
            done = not {*silent} & {*self.routes} and len(silent) < len(answers)
            return done, "; ".join(f"{url}: {answers[url].detail}" for url in silent)

        with contextlib.suppress(StepError):
            self.board.wait("an answer", probe, self.timeout, "")
        return answers


def _request(url: str, ingress: str) -> Answer:
    parts = urlsplit(url)
    try:
        if parts.scheme != "tcp":
            return Answer(*urls.request(url, ingress))
    except (OSError, http.client.HTTPException) as error:
        if ingress:
            return Answer(False, str(error))
    try:
        with socket.create_connection((parts.hostname, parts.port or 0), urls.TIMEOUT) as plain:
            plain.settimeout(GREETING_TIMEOUT)
            with contextlib.suppress(socket.timeout):
                if not plain.recv(1):
                    return Answer(False, "no answer")
    except OSError:
        return Answer(False, "no answer")
    return Answer(True, NOT_HTTP)
