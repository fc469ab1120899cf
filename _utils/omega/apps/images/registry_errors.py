"""
Why an image is unavailable, and the next step. All functions are pure.

The engine passes most errors of a registry on with status 500, so only their text tells them apart. The texts are those
of both image stores: docker/distribution's client, containerd's resolver, and Go's net and crypto packages.
"""

from __future__ import annotations

import http
import re
from dataclasses import dataclass
from urllib.parse import urlsplit

from omega.apps.model import image_names
from omega.system.errors import Refused

NO_LOGIN = "no_login"
LOGIN_REJECTED = "login_rejected"
NO_ACCESS = "no_access"
FORBIDDEN = "registry_forbidden"
NOT_FOUND = "image_not_found"
WITHDRAWN = "image_withdrawn"
RATE_LIMIT = "rate_limit"
NO_PLATFORM = "no_platform"
DNS = "registry_dns"
CLOCK = "registry_clock"
TLS = "registry_tls"
UNREACHABLE = "registry_unreachable"
DOWN = "registry_down"
DISK_FULL = "disk_full"
OTHER = "registry_error"

DENIED = (NO_LOGIN, LOGIN_REJECTED, NO_ACCESS)
# The registry works, but does not offer the image. Docker Hub and ghcr.io answer for a deleted repository as for a
# private one.
NOT_OFFERED = (NOT_FOUND, WITHDRAWN, NO_PLATFORM, NO_LOGIN, NO_ACCESS)

# The first match counts: "failed to authorize: ... no such host" is a problem of DNS.
_PATTERNS = {
    DISK_FULL: "no space left on device|disk quota exceeded",
    RATE_LIMIT: "toomanyrequests|too many requests|rate limit|HTTP 429",
    NO_PLATFORM: "no matching manifest|no match for platform|does not (match|provide) the specified platform",
    DNS: r"\blookup |no such host",
    CLOCK: "certificate has expired or is not yet valid",
    TLS: "x509: |tls: |HTTP response to HTTPS client",
    DOWN: r"connection refused|(HTTP|status|code|:) 5\d\d\b|service unavailable",
    UNREACHABLE: r"dial tcp|no route to host|timeout|timed out|deadline exceeded|connection reset|\bEOF\b",
    # Not for a token: ghcr.io refuses that of a private or deleted repository with 403.
    FORBIDDEN: r"^(?!.*(authorize|token|denied)).*(HTTP 403|403 Forbidden)",
    NO_ACCESS: "requested access to the resource is denied|insufficient_scope",
    LOGIN_REJECTED: "unauthorized|(?<!permission )denied|forbidden|no basic auth|authentication required|HTTP 40[13]",
    NOT_FOUND: "manifest unknown|name unknown|not found|HTTP 404",
}
_LOG_IN = "run `sudo docker login {registry}` on the managers"
_SEND_LOGIN = _LOG_IN + ", and deploy or import with --with-registry-auth"
# {kind: (cause, hint)}
_TEXTS = {
    NO_LOGIN: ("it is private, or does not exist", "check its name; if it is private, " + _SEND_LOGIN),
    LOGIN_REJECTED: (
        "{registry} rejects the login, which may have expired",
        _LOG_IN + "; the next `rpiomega update` or `deploy` passes it on",
    ),
    NO_ACCESS: ("it does not exist, or the login may not read it", "check its name; for another account, " + _LOG_IN),
    FORBIDDEN: (
        "{registry} refuses the request",
        "a proxy, a filter or the registry may block this network; if the image is private, " + _SEND_LOGIN,
    ),
    NOT_FOUND: (
        "{registry} does not have this name or tag",
        "look up the current name and tag in the app's documentation, set `image`, and deploy",
    ),
    WITHDRAWN: (
        "{registry} no longer has this version",
        "`rpiomega update` or `rpiomega deploy --pull` takes the version that the tag names now; if the tag is gone "
        "too, or the Compose file names the digest, change `image`, and deploy",
    ),
    RATE_LIMIT: (
        "the rate limit of {registry} is reached",
        "try again later (Docker Hub counts the pulls of the last six hours); for a higher limit, " + _SEND_LOGIN,
    ),
    NO_PLATFORM: (
        "it is not for the architecture of {node}",
        "choose another tag, image or node; if the node can run it anyway, set `platform`",
    ),
    DNS: ("{node} cannot resolve the registry's name", "check the image's name, and DNS with `rpiomega doctor`"),
    CLOCK: (
        "the clock of {node} is wrong, or the certificate of {registry} has expired",
        "check the clock with `rpiomega doctor`",
    ),
    TLS: (
        "{node} has no trusted TLS connection to {registry}",
        "a registry of your own needs HTTPS, and its CA in /etc/docker/certs.d/{registry}/ca.crt on the nodes; "
        "otherwise look for a proxy or a DNS filter",
    ),
    UNREACHABLE: ("{node} cannot reach {registry}", "check the Internet connection, and `rpiomega doctor`"),
    DOWN: ("{registry} is down", "try again later"),
    DISK_FULL: ("the disk of {node} is full", "free some space there: `rpiomega top` shows what fills it"),
    OTHER: ("Docker cannot get it", "see `journalctl -u docker` on {node}"),
}
BUILT_HINT = "the master's registry is unreachable or has lost this image: run `rpiomega apply`, then `rpiomega deploy`"
IMPORTED_HINT = (
    "the master's registry is unreachable or has lost this image, which an import has copied: run `rpiomega apply`;"
    " if it is lost, replace it (`rpiomega help import images`)"
)


@dataclass(frozen=True)
class RegistryProblem:
    """Why an image is unavailable. `kind`: a constant of this module; `detail`: Docker's own words."""

    kind: str
    detail: str

    def failure(self, image: str, node: str) -> Refused:
        """Return the error for the owner. `node`: the one that has asked the registry."""
        cause, hint = _TEXTS.get(self.kind, _TEXTS[OTHER])  # a worker may send any kind
        if image_names.is_built(image) and self.kind not in (DISK_FULL, CLOCK, NO_PLATFORM):
            hint = IMPORTED_HINT if image_names.is_imported(image) else BUILT_HINT
        names = {"registry": image_names.registry(image), "node": node}
        message = f"image {image.partition('@')[0]}: {cause.format(**names)} ({self.detail})"
        return Refused(self.kind, message, hint.format(**names))


def of_status(status: int, url: str, is_repository: bool) -> RegistryProblem | None:
    """
    Return the problem that an HTTP status stands for, unless it may mean that the image is missing or private.

    :param is_repository: the URL is the repository's, and not that of a token
    """
    detail = f"HTTP {status} from {urlsplit(url).netloc}"
    if status == http.HTTPStatus.TOO_MANY_REQUESTS:
        return RegistryProblem(RATE_LIMIT, detail)
    if status == http.HTTPStatus.FORBIDDEN and is_repository:
        return RegistryProblem(FORBIDDEN, detail)
    if status >= http.HTTPStatus.INTERNAL_SERVER_ERROR:
        return RegistryProblem(DOWN, detail)
    return None


def classify(error: str, image: str, has_login: bool) -> RegistryProblem:
    """
    Return the problem that an error of the engine stands for.

    :param image: as it was requested
    :param has_login: the request had a login
    """
    detail = " ".join(error.split())
    words = re.sub(r"(?<!\S)[^\s/]*/\S*", "", detail)  # a name or URL may contain any word, such as "timeout"
    matches = (kind for kind, pattern in _PATTERNS.items() if re.search(pattern, words, re.IGNORECASE))
    kind = next(matches, OTHER)
    if kind in DENIED and not has_login:
        kind = NO_LOGIN
    elif kind == NOT_FOUND and "@" in image:
        kind = WITHDRAWN
    return RegistryProblem(kind, detail)
