"""
Reads an image's configuration and layer sizes from its registry, which the Engine API offers only after a pull.

The requests are those of the OCI Distribution Specification ("Pull"), with the token authentication of
distribution.github.io/distribution/spec/auth/token. Mirrors, CAs and insecure registries are the engine's.
"""

from __future__ import annotations

import contextlib
import functools
import glob
import hashlib
import http.client
import ipaddress
import json
import re
import socket
import ssl
import urllib.error
import urllib.request
from dataclasses import dataclass
from typing import Any
from urllib.parse import urlencode, urlsplit

from omega.apps.images import registry
from omega.apps.model import image_names
from omega.apps.run.docker_api import engine
from omega.system import schema

TIMEOUT = 10  # seconds
MAX_BYTES = 4 << 20  # of a manifest, according to the specification
MEDIA_TYPES = (
    "application/vnd.oci.image.index.v1+json",
    "application/vnd.oci.image.manifest.v1+json",
    "application/vnd.docker.distribution.manifest.list.v2+json",
    "application/vnd.docker.distribution.manifest.v2+json",
)
_CONFIG = schema.Keys({}, Env=list[str], Labels=dict[str, str], Volumes=dict[str, Any], ExposedPorts=dict[str, Any])
# The last four: a document has another shape.
_ERRORS = (OSError, http.client.HTTPException, ValueError, LookupError, TypeError, AttributeError)


@dataclass(frozen=True)
class RemoteImage:
    """An image's `Config`, and for each layer from the lowest its ID and its compressed size in bytes."""

    config: dict[str, Any]
    layers: list[str]
    sizes: list[int]


def read(image: str, stored: dict[str, Any]) -> RemoteImage | None:
    """
    Return an image for this node's architecture; None if that fails. The pull then reports the cause, or succeeds.

    :param image: with its digest
    :param stored: as `AppVersion.logins`
    """
    digest = image_names.digest(image)
    if not digest:
        return None
    architecture = engine("GET", "/version")["Arch"]
    for repository in _repositories(image, stored):
        with contextlib.suppress(*_ERRORS):
            return repository.read_image(digest, architecture)
    return None


def _repositories(image: str, stored: dict[str, Any]) -> list[_Repository]:
    """Return the places to try, in the engine's order."""
    settings = engine("GET", "/info")["RegistryConfig"]
    host, _, path = image_names.split_tag(image_names.full_tag(image))[0].partition("/")
    key = image_names.login_key(image)
    login = (registry.own_logins().get(key) or stored.get(key) or {}).get("auth", "")
    if host == image_names.DOCKER_HUB:
        mirrors = [_Repository(f"{url.rstrip('/')}/v2/{path}") for url in settings.get("Mirrors") or ()]
        return [*mirrors, _Repository(f"https://registry-1.{host}/v2/{path}", login)]
    schemes = ["https", "http"] if _is_insecure(host, settings) else ["https"]
    return [_Repository(f"{scheme}://{host}/v2/{path}", login) for scheme in schemes]


def _is_insecure(host: str, settings: dict[str, Any]) -> bool:
    if index := (settings.get("IndexConfigs") or {}).get(host):
        return not index["Secure"]
    try:
        address = ipaddress.ip_address(socket.gethostbyname(host.partition(":")[0]))
    except OSError:
        return False
    return any(address in ipaddress.ip_network(network) for network in settings.get("InsecureRegistryCIDRs") or ())


class _Repository:
    """A repository at `url`. `login`: USER:PASSWORD in base64, or ""."""

    def __init__(self, url: str, login: str = "") -> None:
        self._url = url
        self._basic = f"Basic {login}" if login else ""
        self._authorization = ""

    def read_image(self, digest: str, architecture: str) -> RemoteImage:
        manifest = self._read_document("manifests", digest)
        if entries := manifest.get("manifests"):  # an index
            linux = [entry for entry in entries if entry.get("platform", {}).get("os") == "linux"]
            native = [entry for entry in linux if entry["platform"]["architecture"] == architecture]
            manifest = self._read_document("manifests", (native or linux)[0]["digest"])
        image = self._read_document("blobs", manifest["config"]["digest"])
        config = image.get("config") or {}
        _CONFIG(config, "config")
        layers = schema.decode(list[str], image["rootfs"]["diff_ids"], "layers")
        return RemoteImage(config, layers, [int(layer["size"]) for layer in manifest["layers"]])

    def _read_document(self, kind: str, digest: str) -> Any:
        url = f"{self._url}/{kind}/{digest}"
        try:
            content = self._get(url, self._authorization)
        except urllib.error.HTTPError as error:
            error.close()
            if error.code != http.client.UNAUTHORIZED or error.url != url:
                raise
            self._authorization = self._answer(error.headers.get("WWW-Authenticate", ""))
            content = self._get(url, self._authorization)
        if digest != f"sha256:{hashlib.sha256(content).hexdigest()}":
            raise ValueError(f"{url} has another digest")
        return json.loads(content)

    def _answer(self, challenge: str) -> str:
        """Return the Authorization header for a challenge."""
        if not challenge.lower().startswith("bearer"):
            return self._basic
        parameters = dict(re.findall(r'(\w+)="([^"]*)"', challenge))
        realm = parameters.pop("realm")
        if urlsplit(realm).scheme not in ("https", urlsplit(self._url).scheme):
            raise ValueError(f"{realm} is not secure")
        answer = json.loads(self._get(f"{realm}?{urlencode(parameters)}", self._basic))
        return f"Bearer {answer.get('token') or answer['access_token']}"

    @functools.cached_property
    def _context(self) -> ssl.SSLContext:
        context = ssl.create_default_context()
        for path in glob.glob(f"/etc/docker/certs.d/{urlsplit(self._url).netloc}/*.crt"):
            context.load_verify_locations(path)
        return context

    def _get(self, url: str, authorization: str) -> bytes:
        request = urllib.request.Request(url, headers={"Accept": ", ".join(MEDIA_TYPES)})
        if authorization:  # a blob is often a redirect to another company's storage
            request.add_unredirected_header("Authorization", authorization)
        with urllib.request.urlopen(request, timeout=TIMEOUT, context=self._context) as response:
            return bytes(response.read(MAX_BYTES))
