"""An app for tests of updates (ledger_server.py): its releases in the lab's registry, and a client that writes."""

import contextlib
import gzip
import hashlib
import http.client
import json
import os
import secrets
import threading
import time
from dataclasses import dataclass
from pathlib import Path

import requests

from rpiomega_lab import engine, household, image, registry

BASE, BASE_TAG = "library/python", "3-slim"
OCI = "application/vnd.oci.image"
WRITE_INTERVAL = 0.2  # seconds


def digest_of(data):
    return f"sha256:{hashlib.sha256(data).hexdigest()}"


class Repository:
    """The image `ledger/NAME:latest`. A release adds a layer to the registry's Python, which takes milliseconds.

    The requests: github.com/opencontainers/distribution-spec.
    """

    def __init__(self, lab, name):
        self.lab = lab
        self.path = f"ledger/{name}"
        # Not through the mirror: Docker would ask Docker Hub for a withdrawn image.
        self.image = f"{registry.url(lab).removeprefix('http://')}/{self.path}:latest"
        self.latest = 0
        self.digests = {}  # by release
        self._url = f"{registry.url(lab)}/v2"

    def publish(self, behaviour="works", data="/data", size=16):
        """Move the tag to the next release, which declares the volume `data` and has `size` random bytes."""
        self.latest += 1
        manifest, config = self._mount_base()
        program = Path(__file__).with_name("ledger_server.py").read_bytes()
        layer = image.archive({"ledger.py": program, "ballast": os.urandom(size)})
        config["rootfs"]["diff_ids"].append(digest_of(layer))
        config["config"]["Env"] += [f"RELEASE={self.latest}", f"BEHAVIOUR={behaviour}", f"DATA={data}"]
        config["config"] |= {
            "Cmd": ["python3", "-u", "/ledger.py"],
            "Volumes": {data: {}},
            "ExposedPorts": {"8000/tcp": {}},
            "Labels": {"org.opencontainers.image.version": f"1.{self.latest}"},
        }
        manifest["layers"].append(self._upload("layer.v1.tar+gzip", gzip.compress(layer, 1)))
        manifest["config"] = self._upload("config.v1+json", json.dumps(config).encode())
        body = json.dumps(manifest).encode()
        self._send("PUT", f"{self._url}/{self.path}/manifests/latest", body, manifest["mediaType"])
        self.digests[self.latest] = digest_of(body)

    def withdraw(self):
        """Delete the repository with all its releases."""
        container = engine.connect().containers.get(f"{self.lab.network}-registry")
        engine.run(container, ["rm", "-r", f"/srv/registry/docker/registry/v2/repositories/{self.path}"])

    def _mount_base(self):
        """Add the layers of the base image to this repository; return its manifest and its configuration."""
        base = f"{self._url}/{BASE}"
        native = self._send("GET", f"{base}/manifests/{BASE_TAG}").json()["manifests"][1]  # see registry_images.push
        manifest = self._send("GET", f"{base}/manifests/{native['digest']}").json()
        for layer in manifest["layers"]:
            self._send("POST", f"{self._url}/{self.path}/blobs/uploads/?mount={layer['digest']}&from={BASE}")
        return manifest, self._send("GET", f"{base}/blobs/{manifest['config']['digest']}").json()

    def _upload(self, kind, data):
        location = self._send("POST", f"{self._url}/{self.path}/blobs/uploads/").headers["Location"]
        self._send("PUT", f"{location}&digest={digest_of(data)}", data)
        return {"mediaType": f"{OCI}.{kind}", "size": len(data), "digest": digest_of(data)}

    def _send(self, method, url, data=None, kind="application/octet-stream"):
        headers = {"Content-Type": kind, "Accept": f"{OCI}.index.v1+json, {OCI}.manifest.v1+json"}
        with requests.Session() as session:
            session.trust_env = False  # no proxy
            response = session.request(method, url, data=data, headers=headers, timeout=60)
        response.raise_for_status()
        return response


@dataclass(frozen=True)
class Write:
    """An entry that a release has acknowledged on a node. `time`: on the monotonic clock."""

    name: str
    release: int
    node: str
    time: float


class Writer:
    """Writes to a port of several nodes at once, so that two running copies of an app would both get writes."""

    def __init__(self, lab, nodes, port, interval=WRITE_INTERVAL):
        self.writes = []
        self._interval = interval
        self.urls = {node: f"http://{lab.node_address(node)}:{port}" for node in nodes}
        self._stop = threading.Event()
        for node in nodes:
            threading.Thread(target=self._write, args=[node], daemon=True).start()

    def stop(self):
        self._stop.set()

    def _write(self, node):
        while not self._stop.wait(self._interval):
            name = secrets.token_hex(8)
            with contextlib.suppress(engine.LabError, http.client.HTTPException):
                answer = household.request("POST", f"{self.urls[node]}/{name}", 5)
                self.writes.append(Write(name, answer["release"], node, time.monotonic()))
