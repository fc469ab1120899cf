"""
A client for a repository of a registry, which spends as few of Docker Hub's pulls as possible. Standard library only.

Docker Hub counts a GET of a manifest as a pull, but no HEAD (docs.docker.com/docker-hub/usage/pulls), and the engine
can look an image up only with a GET. So this client reads a digest with HEAD, and keeps each manifest that it has read.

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
import os
import re
import socket
import ssl
import urllib.error
import urllib.request
from typing import Any
from urllib.parse import urlencode, urlsplit

from omega.apps.model import image_names
from omega.apps.run import docker_api
from omega.system import files

TIMEOUT = 10  # seconds
MAX_BYTES = 4 << 20  # of a manifest, according to the specification
MEDIA_TYPES = (
    "application/vnd.oci.image.index.v1+json",
    "application/vnd.oci.image.manifest.v1+json",
    "application/vnd.docker.distribution.manifest.list.v2+json",
    "application/vnd.docker.distribution.manifest.v2+json",
)
CACHE = "/run/rpiomega-manifests"  # in memory; a file for each digest
MAX_CACHED = 200  # manifests
MAX_CACHED_BYTES = 64 << 10  # of each; the index of an official image has about 10 kB
# The last four: a document has another shape.
ERRORS = (OSError, http.client.HTTPException, ValueError, LookupError, TypeError, AttributeError)
_DIGEST = re.compile("sha256:[0-9a-f]{64}")


def places_of(image: str, login: dict[str, Any]) -> list[Repository]:
    """Return the repositories to try, in the engine's order. `login`: an entry of `auths` in Docker's config.json."""
    settings = docker_api.engine("GET", "/info").get("RegistryConfig")
    if settings is None:
        return []
    host, _, path = image_names.split_tag(image_names.full_tag(image))[0].partition("/")
    auth = login.get("auth", "")
    if host == image_names.DOCKER_HUB:
        mirrors = [Repository(f"{url.rstrip('/')}/v2/{path}", is_mirror=True) for url in settings.get("Mirrors") or ()]
        return [*mirrors, Repository(f"https://registry-1.{host}/v2/{path}", auth)]
    schemes = ["https", "http"] if _is_insecure(host, settings) else ["https"]
    return [Repository(f"{scheme}://{host}/v2/{path}", auth) for scheme in schemes]


def _is_insecure(host: str, settings: dict[str, Any]) -> bool:
    if index := (settings.get("IndexConfigs") or {}).get(host):
        return not index["Secure"]
    try:
        address = ipaddress.ip_address(socket.gethostbyname(host.partition(":")[0]))
    except OSError:
        return False
    return any(address in ipaddress.ip_network(network) for network in settings.get("InsecureRegistryCIDRs") or ())


class Repository:
    """A repository at `url`. `login`: USER:PASSWORD in base64, or "". All methods raise one of ERRORS."""

    def __init__(self, url: str, login: str = "", is_mirror: bool = False) -> None:
        self.url = url
        self.is_mirror = is_mirror
        self._basic = f"Basic {login}" if login else ""
        self._authorization = ""

    def read_digest(self, image: str) -> str:
        """Return the digest that the repository offers for an image's own digest or tag. This is no pull."""
        pinned = image_names.digest(image)
        with self._request("HEAD", f"{self.url}/manifests/{pinned or image_names.split_tag(image)[1]}") as response:
            return _checked(pinned or response.headers["Docker-Content-Digest"])

    def read_manifest(self, digest: str) -> Any:
        """Return a manifest or an index. The first time on this node, that may be a pull."""
        path = f"{CACHE}/{_checked(digest)}"
        with contextlib.suppress(OSError, ValueError), open(path, "rb") as file:
            return _parse(file.read(), digest)
        content = self._download("manifests", digest)
        manifest = _parse(content, digest)
        if len(content) <= MAX_CACHED_BYTES:
            with contextlib.suppress(OSError):
                _keep(path, content)
        return manifest

    def read_config(self, manifest: dict[str, Any]) -> Any:
        """Return the configuration to which an image's manifest refers."""
        digest = _checked(manifest["config"]["digest"])
        return _parse(self._download("blobs", digest), digest)

    def read_architectures(self, digest: str) -> set[str]:
        """Return the architectures of an index or an image, such as arm64."""
        manifest = self.read_manifest(digest)
        if "manifests" in manifest:
            return {str(entry.get("platform", {}).get("architecture", "")) for entry in manifest["manifests"]}
        return {str(self.read_config(manifest).get("architecture", ""))}

    def _download(self, kind: str, digest: str) -> bytes:
        with self._request("GET", f"{self.url}/{kind}/{digest}") as response:
            return bytes(response.read(MAX_BYTES))

    def _request(self, method: str, url: str) -> Any:
        try:
            return self._open(method, url, self._authorization)
        except urllib.error.HTTPError as error:
            if error.code != http.client.UNAUTHORIZED or error.url != url:
                raise
            self._authorization = self._answer(error.headers.get("WWW-Authenticate", ""))
        return self._open(method, url, self._authorization)

    def _answer(self, challenge: str) -> str:
        """Return the Authorization header for a challenge."""
        if not challenge.lower().startswith("bearer"):
            return self._basic
        parameters = dict(re.findall(r'(\w+)="([^"]*)"', challenge))
        realm = parameters.pop("realm")
        if urlsplit(realm).scheme not in ("https", urlsplit(self.url).scheme):
            raise ValueError(f"{realm} is not secure")
        with self._open("GET", f"{realm}?{urlencode(parameters)}", self._basic) as response:
            answer = json.loads(response.read(MAX_BYTES))
        return f"Bearer {answer.get('token') or answer['access_token']}"

    @functools.cached_property
    def _context(self) -> ssl.SSLContext:
        context = ssl.create_default_context()
        for path in glob.glob(f"/etc/docker/certs.d/{urlsplit(self.url).netloc}/*.crt"):
            context.load_verify_locations(path)
        return context

    def _open(self, method: str, url: str, authorization: str) -> Any:
        request = urllib.request.Request(url, headers={"Accept": ", ".join(MEDIA_TYPES)}, method=method)
        if authorization:  # a blob is often a redirect to another company's storage
            request.add_unredirected_header("Authorization", authorization)
        try:
            return urllib.request.urlopen(request, timeout=TIMEOUT, context=self._context)
        except urllib.error.HTTPError as error:
            error.close()
            raise


def _checked(digest: str) -> str:
    """A digest comes from the registry, and becomes a part of paths and URLs."""
    if not _DIGEST.fullmatch(digest):
        raise ValueError("the registry has sent no SHA-256 digest")
    return digest


def _parse(content: bytes, digest: str) -> Any:
    if digest != f"sha256:{hashlib.sha256(content).hexdigest()}":
        raise ValueError(f"{digest} has other content")
    return json.loads(content)


def _keep(path: str, content: bytes) -> None:
    os.makedirs(CACHE, 0o700, exist_ok=True)
    with files.replacing(path) as file:
        file.write(content)
    for oldest in sorted(glob.glob(f"{CACHE}/*"), key=os.path.getmtime)[:-MAX_CACHED]:
        files.remove(oldest)
