"""A stand-in for an image registry, whose tags a test moves. It serves pulls (OCI Distribution Specification)."""

import base64
import collections
import gzip
import hashlib
import http.server
import json
import threading

import tiny_image

MANIFEST = "application/vnd.docker.distribution.manifest.v2+json"
CONFIG = "application/vnd.docker.container.image.v1+json"
LAYER = "application/vnd.docker.image.rootfs.diff.tar.gzip"
TLS_HANDSHAKE = b"\x16"  # the type of its first record
ERRORS = {
    401: {"code": "UNAUTHORIZED", "message": "authentication required"},
    403: {"code": "DENIED", "message": "blocked"},
    404: {"code": "MANIFEST_UNKNOWN", "message": "manifest unknown"},
    429: {"code": "TOOMANYREQUESTS", "message": "too many requests"},
    503: {"code": "UNAVAILABLE", "message": "service unavailable"},
}


def auth(password):
    """Return the credentials of the user "owner", as in Docker's config.json and in HTTP's basic authentication."""
    return base64.b64encode(f"owner:{password}".encode()).decode()


class Registry(http.server.ThreadingHTTPServer):
    """Serves plain HTTP on `address`, by default on a free port. All images have the files of `tiny_image`."""

    def __init__(self, address, architecture, port=0, handler=None):
        super().__init__((address, port), handler or _Handler)
        self.host = f"{address}:{self.server_port}"
        self.contents = {}  # by digest
        self.tags = {}  # {repository: the digest of its only tag}
        self.passwords = {}  # {private repository: the password of the user "owner"}
        self.failures = {}  # {repository: the status of all its responses, a key of ERRORS}
        self.pulls = collections.Counter()  # by repository: the successful GETs of manifests, as Docker Hub counts
        self._architecture = architecture
        files = tiny_image.root()
        self.rootfs = {"type": "layers", "diff_ids": [_digest(files)]}
        self.layer = self._add(LAYER, gzip.compress(files, 1))
        threading.Thread(target=self.serve_forever, daemon=True).start()

    def publish(self, repository, architecture="", **config):
        """Move the tag `latest` to an image with this configuration, such as `Env` and `Volumes`."""
        architecture = architecture or self._architecture
        image = {"architecture": architecture, "os": "linux", "config": config, "rootfs": self.rootfs}
        manifest = {
            "schemaVersion": 2,
            "mediaType": MANIFEST,
            "config": self._add(CONFIG, json.dumps(image).encode()),
            "layers": [self.layer],
        }
        self.tags[repository] = self._add(MANIFEST, json.dumps(manifest).encode())["digest"]

    def withdraw(self, repository):
        """Delete the tag and its manifest."""
        del self.contents[self.tags.pop(repository)]

    def close(self):
        self.shutdown()
        self.server_close()

    def _add(self, media_type, content):
        self.contents[_digest(content)] = content
        return {"mediaType": media_type, "size": len(content), "digest": _digest(content)}


class _Handler(http.server.BaseHTTPRequestHandler):
    def handle(self):
        # An engine tries TLS first, and containerd falls back to HTTP only after an answer with a status line.
        if self.rfile.peek(1).startswith(TLS_HANDSHAKE):
            self.wfile.write(b"HTTP/1.0 400 Bad Request\r\n\r\n")
        else:
            super().handle()

    def do_HEAD(self):
        self._send_headers(*self._response())

    def do_GET(self):
        status, content = self._response()
        if status == 200 and "/manifests/" in self.path:
            self.server.pulls[self.path.split("/")[-3]] += 1
        self._send_headers(status, content)
        self.wfile.write(content)

    def _response(self):
        if self.path == "/v2/":  # from this answer the classic image store learns whether to send a login
            return _error(401) if self.server.passwords else (200, b"{}")
        repository, _, reference = self.path.split("/")[-3:]
        password = self.server.passwords.get(repository)
        if password and self.headers["Authorization"] != f"Basic {auth(password)}":
            return _error(401)
        if repository in self.server.failures:
            return _error(self.server.failures[repository])
        if reference == "latest":
            reference = self.server.tags.get(repository)
        if reference not in self.server.contents:
            return _error(404)
        return 200, self.server.contents[reference]

    def _send_headers(self, status, content):
        self.send_response(status)
        if status == 401:
            self.send_header("WWW-Authenticate", 'Basic realm="tiny"')
        if status in ERRORS:
            self.send_header("Content-Type", "application/json")
        else:
            self.send_header("Content-Type", MANIFEST if "/manifests/" in self.path else "application/octet-stream")
        self.send_header("Content-Length", str(len(content)))
        self.send_header("Docker-Content-Digest", _digest(content))
        self.end_headers()

    def log_message(self, *_):
        pass


def _error(status):
    return status, json.dumps({"errors": [ERRORS[status]]}).encode()


def _digest(content):
    return f"sha256:{hashlib.sha256(content).hexdigest()}"
