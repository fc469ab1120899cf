"""Runs in the registry's container: builds stand-ins for public images from Debian's packages, and pushes them.

A stand-in has the environment, volume, stop signal and entrypoint of the official image, dash as `sh`, and busybox for
all other tools. As on Docker Hub, a tag is an index with several platforms and an attestation.
Formats: github.com/opencontainers/image-spec, and docs/attestations/attestation-storage.md of github.com/moby/buildkit.
"""

from __future__ import annotations

import functools
import gzip
import hashlib
import json
import os
import subprocess
import sys
import tempfile
import urllib.request
from typing import Any

TYPE = "application/vnd.oci.image"
MANIFEST = f"{TYPE}.manifest.v1+json"
INDEX = f"{TYPE}.index.v1+json"
OPENER = urllib.request.build_opener(urllib.request.ProxyHandler({}))
PATH = "PATH=/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin"
# `add PATH...` copies files and folders to $out, with the shared libraries that they need.
PRELUDE = """
set -eu
mkdir -p $out/usr/bin $out/usr/sbin $out/usr/lib $out/usr/lib64 $out/usr/local/bin
for folder in bin sbin lib lib64; do ln -s usr/$folder $out/$folder; done
add() { cp -a --parents "$@" $out; libraries "$@"; }
libraries() {
    find -L "$@" -type f \\( -perm -100 -o -name '*.so' \\) ! -name 'llvmjit*' -exec ldd {} + 2>/dev/null |
        awk '/^\\t/ { for (i = 1; i <= NF; i++) if ($i ~ /^\\//) print $i }' | sort -u |
        while read -r file; do mkdir -p "$out/usr$(dirname "${file#/usr}")"; cp -L "$file" "$out/usr${file#/usr}"; done
}
"""
BASE = """
mkdir -p $out/etc $out/root $out/run $out/var/lib && mkdir -m 1777 $out/tmp && ln -s /run $out/var/run
cp -L /bin/dash $out/usr/bin/sh && cp "$(command -v busybox)" $out/usr/bin/ && libraries /bin/dash
for applet in $(busybox --list); do [ -e $out/usr/bin/$applet ] || ln -s busybox $out/usr/bin/$applet; done
printf 'root:x:0:0::/root:/bin/sh\\npostgres:x:999:999::/var/lib/postgresql:/bin/sh\\n' > $out/etc/passwd
printf 'root:x:0:\\npostgres:x:999:\\n' > $out/etc/group
add /usr/lib/locale/C.utf8 /usr/share/zoneinfo
"""
PYTHON = """
python=$(readlink -f /usr/bin/python3)
add $python /usr/lib/$(basename $python)
for name in python python3; do ln -s $python $out/usr/local/bin/$name; done
add /usr/bin/pip /usr/lib/python3/dist-packages/pip /etc/ssl/certs/ca-certificates.crt
add /usr/lib/*/libpthread.so.0 /usr/lib/*/librt.so.1 /usr/lib/*/libdl.so.2  # for compiled wheels
ln -s $python $out/usr/bin/python3 && rm $out/usr/lib/python3*/EXTERNALLY-MANAGED
"""
POSTGRES = """
add /usr/lib/postgresql /usr/share/postgresql
rm -rf $out/usr/lib/postgresql/*/lib/bitcode $out/usr/lib/postgresql/*/lib/llvmjit*
cp /usr/bin/setpriv /lab/docker-entrypoint.sh $out/usr/local/bin/ && libraries /usr/bin/setpriv
ln -s /usr/lib/postgresql/*/bin/* $out/usr/local/bin/
echo "listen_addresses = '*'" | tee -a $out/usr/share/postgresql/*/postgresql.conf.sample
install -d -o 999 -g 999 -m 1777 $out/var/lib/postgresql $out/var/lib/postgresql/data $out/run/postgresql
mkdir $out/docker-entrypoint-initdb.d
"""
MOSQUITTO = """
add /usr/sbin/mosquitto /usr/bin/mosquitto_pub /usr/bin/mosquitto_sub
mkdir -p $out/etc $out/mosquitto/config && install -d -o 1883 -g 1883 $out/mosquitto/data $out/mosquitto/log
printf 'root:x:0:0::/root:/bin/sh\\nmosquitto:x:1883:1883::/mosquitto:/bin/sh\\n' > $out/etc/passwd
"""
IMAGES: dict[str, tuple[str, dict[str, Any]]] = {
    "python:3-slim": (PYTHON, {"Env": [PATH, "LANG=C.UTF-8"], "Cmd": ["python3"]}),
    "postgres:17": (
        POSTGRES,
        {
            "Env": [PATH, "LANG=C.UTF-8", "PGDATA=/var/lib/postgresql/data"],
            "Entrypoint": ["docker-entrypoint.sh"],
            "Cmd": ["postgres"],
            "Volumes": {"/var/lib/postgresql/data": {}},
            "ExposedPorts": {"5432/tcp": {}},
            "StopSignal": "SIGINT",
        },
    ),
    "eclipse-mosquitto:2": (
        MOSQUITTO,
        {
            "Env": [PATH],
            "Cmd": ["/usr/sbin/mosquitto", "-c", "/mosquitto/config/mosquitto.conf"],
            "Volumes": {"/mosquitto/data": {}, "/mosquitto/log": {}},
            "ExposedPorts": {"1883/tcp": {}},
        },
    ),
}
if os.path.exists("/usr/bin/miniflux"):
    IMAGES["miniflux/miniflux:latest"] = (
        "add /usr/bin/miniflux",
        {
            "Env": [PATH, "LISTEN_ADDR=0.0.0.0:8080"],
            "User": "65534",
            "Cmd": ["/usr/bin/miniflux"],
            "ExposedPorts": {"8080/tcp": {}},
        },
    )


def layer(script: str) -> bytes:
    """Return a tar of what a shell script writes to the folder $out."""
    with tempfile.TemporaryDirectory() as out:
        subprocess.run(["sh", "-c", f"out={out}; chmod 755 $out\n{PRELUDE}{script}"], check=True)
        return subprocess.check_output(["tar", "--numeric-owner", "-C", out, "-c", "."])


def digest(data: bytes) -> str:
    return f"sha256:{hashlib.sha256(data).hexdigest()}"


def send(method: str, url: str, data: bytes = b"", kind: str = "application/octet-stream") -> str:
    """Send a request to the registry, and return the Location of its answer."""
    with OPENER.open(urllib.request.Request(url, data, {"Content-Type": kind}, method=method)) as answer:
        return answer.headers["Location"]


def repository(image: str) -> str:
    """Return the URL of an image's repository."""
    name = image.partition(":")[0]
    return f"http://127.0.0.1/v2/{name if '/' in name else f'library/{name}'}"


def platform() -> dict[str, str]:
    """Return the platform of this container."""
    architecture = subprocess.check_output(["dpkg", "--print-architecture"], text=True).strip()
    return {"os": "linux", "architecture": architecture}


@functools.cache
def compressed(tar: bytes) -> bytes:
    return gzip.compress(tar, 1, mtime=0)


def upload(image: str, kind: str, data: bytes) -> dict[str, Any]:
    """Upload a blob, and return its descriptor."""
    location = send("POST", f"{repository(image)}/blobs/uploads/")
    send("PUT", f"{location}&digest={digest(data)}", data)
    return {"mediaType": kind, "size": len(data), "digest": digest(data)}


def push_manifest(image: str, config: dict[str, Any], layers: list[dict[str, Any]]) -> dict[str, Any]:
    """Upload a manifest without a tag, and return its entry for an index."""
    uploaded = upload(image, f"{TYPE}.config.v1+json", json.dumps(config).encode())
    manifest = json.dumps({"schemaVersion": 2, "mediaType": MANIFEST, "config": uploaded, "layers": layers}).encode()
    send("PUT", f"{repository(image)}/manifests/{digest(manifest)}", manifest, MANIFEST)
    target = {"os": config["os"], "architecture": config["architecture"]}
    return {"mediaType": MANIFEST, "size": len(manifest), "digest": digest(manifest), "platform": target}


def push_image(image: str, layers: list[bytes], settings: dict[str, Any], target: dict[str, str]) -> dict[str, Any]:
    """Upload the image for the platform `target`, and return its entry for an index."""
    config = {
        **target,
        "config": {**settings, "Labels": {"rpiomega.lab.stand-in": f"not the official {image}"}},
        "rootfs": {"type": "layers", "diff_ids": [digest(tar) for tar in layers]},
    }
    uploaded = [upload(image, f"{TYPE}.layer.v1.tar+gzip", compressed(tar)) for tar in layers]
    return push_manifest(image, config, uploaded)


def push_attestation(image: str, subject: str) -> dict[str, Any]:
    """Upload an empty attestation for the manifest with the digest `subject`, and return its entry for an index."""
    statement = upload(image, "application/vnd.in-toto+json", b"{}")
    rootfs = {"type": "layers", "diff_ids": [statement["digest"]]}
    entry = push_manifest(image, {"os": "unknown", "architecture": "unknown", "rootfs": rootfs}, [statement])
    annotations = {"vnd.docker.reference.type": "attestation-manifest", "vnd.docker.reference.digest": subject}
    return {**entry, "annotations": annotations}


def push_index(image: str, entries: list[dict[str, Any]]) -> None:
    """Move the image's tag to an index of these entries."""
    index = json.dumps({"schemaVersion": 2, "mediaType": INDEX, "manifests": entries})
    send("PUT", f"{repository(image)}/manifests/{image.partition(':')[2]}", index.encode(), INDEX)


def push(image: str, layers: list[bytes], settings: dict[str, Any]) -> None:
    """Publish an image. The first entry of its index cannot run, so a client has to select its platform."""
    foreign = push_image(image, [layer("")], settings, {"os": "linux", "architecture": "s390x"})
    native = push_image(image, layers, settings, platform())
    push_index(image, [foreign, native, push_attestation(image, native["digest"])])


if __name__ == "__main__":
    base = layer(BASE)
    # With the arguments IMAGE and SCRIPT, push only a new release of that image, with a further layer.
    for reference in sys.argv[1:2] or IMAGES:
        recipe, defaults = IMAGES[reference]
        push(reference, [base, layer(recipe), *map(layer, sys.argv[2:])], defaults)
