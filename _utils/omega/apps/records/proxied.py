"""
The URLs at which the owner's own reverse proxy serves an app. Pure functions.

An app names its proxy, but never an address or a port. So a request goes only to port 80 or 443 of a deployed app.
"""

from __future__ import annotations

import re
from collections.abc import Iterable
from dataclasses import dataclass
from typing import Any

LABEL = "rpiomega.proxied"  # on an app's supervisor: PROXY=URL for each of its URLs, separated by commas
PROXY = re.compile(r"[a-z0-9][a-z0-9_-]{0,62}")
# The last label of the host name begins with a letter, which rules out an address.
URL = re.compile(r"https?://([a-z0-9][a-z0-9-]{0,62}\.){0,20}[a-z][a-z0-9-]{0,62}(/[\w./-]{0,200})?", re.ASCII)


@dataclass(frozen=True)
class ProxiedUrl:
    """A URL of an app's `service`. `proxy`: the name of the app that serves it, which may be the same app."""

    url: str
    service: str
    proxy: str


def labels(proxied: Iterable[ProxiedUrl]) -> dict[str, str]:
    """Return the labels for an app's supervisor; none without a URL."""
    text = ",".join(f"{item.proxy}={item.url}" for item in proxied)
    return {LABEL: text} if text else {}


def of_service(spec: dict[str, Any]) -> dict[str, str]:
    """Return {URL: its proxy} from the spec of a Swarm service."""
    entries = [entry.partition("=") for entry in (spec.get("Labels") or {}).get(LABEL, "").split(",")]
    return {url: proxy for proxy, _, url in entries if PROXY.fullmatch(proxy) and URL.fullmatch(url)}
