"""Requests the URLs of a deployment from this node, for `omega.plans.endpoints`."""

from __future__ import annotations

import contextlib
import http.client
import socket
from urllib.parse import urlsplit

from omega.apps.run import urls
from omega.apps.run.urls import Answer
from omega.system import job
from omega.system.polling import NotYet, TimedOut, until

GREETING_TIMEOUT = 0.3  # seconds within which Docker's proxy closes a connection that it cannot pass on
NOT_HTTP = "not HTTP"


def request_all(targets: list[str], ingress: str, timeout: float, is_own_proxy: bool = False) -> dict[str, Answer]:
    """
    Request URLs from this node for up to `timeout` seconds, and return their last answers.

    :param targets: the URLs; the scheme of a published port may be tcp
    :param ingress: for routes, the address to connect to; then all must answer. For ports "", and one is enough
    :param is_own_proxy: as for `urls.request`
    """
    answers = dict.fromkeys(targets, Answer(False))

    def probe() -> bool:
        for url in targets:
            if not answers[url].ok:
                answers[url] = urls.answer_of(url, ingress, is_own_proxy) if ingress else _request_port(url)
        silent = [url for url in targets if not answers[url].ok]
        if silent and (ingress or silent == targets):
            raise NotYet("; ".join(f"{url}: {answers[url].detail}" for url in silent))
        return True

    with contextlib.suppress(TimedOut):
        until(probe, timeout, "an answer", pause=0.3, sleep=job.sleep)
    return answers


def _request_port(url: str) -> Answer:
    parts = urlsplit(url)
    if parts.scheme != "tcp":
        with contextlib.suppress(OSError, http.client.HTTPException):
            return urls.request(url)
    try:
        with socket.create_connection((parts.hostname, parts.port or 0), urls.TIMEOUT) as plain:
            plain.settimeout(GREETING_TIMEOUT)
            with contextlib.suppress(socket.timeout):
                if not plain.recv(1):
                    return Answer(False, "no answer")
    except OSError:
        return Answer(False, "no answer")
    return Answer(True, NOT_HTTP)
