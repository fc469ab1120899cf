"""A stand-in for an image registry, whose tags a test moves. It serves pulls (OCI Distribution Specification)."""

import gzip
import hashlib
import http.server
import json
import threading

import tiny_image

MANIFEST = "application/vnd.docker.distribution.manifest.v2+json"
CONFIG = "application/vnd.docker.container.image.v1+json"
LAYER = "application/vnd.docker.image.rootfs.diff.tar.gzip"


class Registry(http.server.ThreadingHTTPServer):
    """Serves plain HTTP on a free port of `address`. All images have the files of `tiny_image`."""

    def __init__(self, address, architecture):
        super().__init__((address, 0), _Handler)
        self.host = f"{address}:{self.server_port}"
        self.contents = {}  # by digest
        self.tags = {}  # {repository: the digest of its only tag}
        self._architecture = architecture
        files = tiny_image.root()
        self._rootfs = {"type": "layers", "diff_ids": [_digest(files)]}
        self._layer = self._add(LAYER, gzip.compress(files, 1))
        threading.Thread(target=self.serve_forever, daemon=True).start()

    def publish(self, repository, **config):
        """Move the tag `latest` to an image with this configuration, such as `Env` and `Volumes`."""
        image = {"architecture": self._architecture, "os": "linux", "config": config, "rootfs": self._rootfs}
        manifest = {
            "schemaVersion": 2,
            "mediaType": MANIFEST,
            "config": self._add(CONFIG, json.dumps(image).encode()),
            "layers": [self._layer],
        }
        self.tags[repository] = self._add(MANIFEST, json.dumps(manifest).encode())["digest"]

    def close(self):
        self.shutdown()
        self.server_close()

    def _add(self, media_type, content):
        self.contents[_digest(content)] = content
        return {"mediaType": media_type, "size": len(content), "digest": _digest(content)}


class _Handler(http.server.BaseHTTPRequestHandler):
    def do_HEAD(self):
        self._send_headers(self._content())

    def do_GET(self):
        content = self._content()
        self._send_headers(content)
        self.wfile.write(content)

    def _content(self):
        if self.path == "/v2/":
            return b"{}"
        repository, _, reference = self.path.split("/")[-3:]
        if reference == "latest":
            reference = self.server.tags.get(repository)
        return self.server.contents.get(reference, b"")

    def _send_headers(self, content):
        self.send_response(200 if content else 404)
        self.send_header("Content-Type", MANIFEST if "/manifests/" in self.path else "application/octet-stream")
        self.send_header("Content-Length", str(len(content)))
        self.send_header("Docker-Content-Digest", _digest(content))
        self.end_headers()

    def log_message(self, *_):
        pass


def _digest(content):
    return f"sha256:{hashlib.sha256(content).hexdigest()}"
