"""Image archives for nodes without access to a registry: Consul, and a tiny web server for the smoke test.

An archive is a gzipped `docker save` tarball in the cache folder.
"""

from __future__ import annotations

import gzip
import hashlib
import os
import tarfile
import tempfile
from dataclasses import dataclass
from pathlib import Path
from typing import TYPE_CHECKING

import docker
import docker.errors

from rpiomega.site.schema import Consul
from rpiomega_lab import engine, image
from rpiomega_lab.consul import binary
from rpiomega_lab.engine import LabError
from rpiomega_lab.folders import atomic_file, cache_folder

if TYPE_CHECKING:
    from docker.models.containers import Container

SMOKE = "rpiomega/smoke:1"
# A program and the shared libraries that it links to, copied below /out.
_GATHER = """
set -e
mkdir -p /out/tmp /out/etc /out/usr/bin
chmod 1777 /out/tmp
printf 'root:x:0:0:root:/:/sbin/nologin\\n' > /out/etc/passwd
chmod 755 {program}
cp -L --parents {program} $(ldd {program} 2>/dev/null | grep -o '/[^ ]*') /out
tar -C /out -cf /image.tar .
"""
_BUSYBOX = """
set -e
apt-get update -qq && apt-get install -qq -y --no-install-recommends busybox-static >/dev/null
mkdir -p /out/www /out/bin /out/tmp
cp "$(command -v busybox)" /out/bin/busybox
for applet in $(/out/bin/busybox --list); do ln -s busybox "/out/bin/$applet" 2>/dev/null || true; done
echo 'rpiomega smoke service' > /out/www/index.html
tar -C /out -cf /image.tar .
"""


@dataclass(frozen=True)
class Archive:
    """An image and the file that contains it."""

    image: str
    path: Path


def consul(client: docker.DockerClient, release: str, report: image.Report) -> Archive:
    """Return the archive of the Consul image, building it on first use.

    The image contains the binary that RPIOMEGA_CONSUL names. Without that variable it is the registry's image, or, if
    no registry is reachable, an image built from `binary.ensure()`.
    """
    default, overridden = Consul().image, bool(os.environ.get("RPIOMEGA_CONSUL"))
    path = path_of(default)
    if path.exists() and not overridden:
        return Archive(default, path)
    preexisting = bool(client.images.list(name=default))
    if not overridden and image.pull(default, default):
        report(f"{default} from the registry")
        return _save(client, default, keep=preexisting)
    source = binary.ensure()
    name = f"rpiomega/consul:{source.version}"
    if overridden:  # another build of the same release may be in the cache
        name = f"rpiomega/consul:{source.version}-{hashlib.sha256(source.path.read_bytes()).hexdigest()[:12]}"
    if not path_of(name).exists():
        report(f"building {name}" if overridden else f"no image registry is reachable: building {name}")
        program = "/usr/bin/consul"
        _assemble(client, release, name, _GATHER.format(program=program), {program: source.path}, ["consul"])
    return _save(client, name)


def smoke(client: docker.DockerClient, release: str, report: image.Report) -> Archive:
    """Return the archive of the smoke test's image: busybox, serving /www on port 8080 by default."""
    if not path_of(SMOKE).exists():
        report(f"building {SMOKE}")
        serve = ["/bin/busybox", "httpd", "-f", "-p", "8080", "-h", "/www"]
        _assemble(client, release, SMOKE, _BUSYBOX, {}, serve)
    return _save(client, SMOKE)


def path_of(name: str) -> Path:
    """Return the path of an image's archive in the cache folder."""
    return cache_folder() / f"{name.replace('/', '-').replace(':', '-')}-{binary.architecture()}.tar.gz"


def _assemble(
    client: docker.DockerClient, release: str, name: str, script: str, files: dict[str, Path], command: list[str]
) -> None:
    """Run `script` in the Debian base image, and import the /image.tar that it writes as image `name`."""
    base = image.ensure_base(client, release, lambda line: None)
    with engine.translate_errors(f"cannot build {name}"):
        container = client.containers.create(
            base,
            ["sh", "-c", script],
            environment=engine.inherited_environment(*engine.PROXY_VARIABLES),
            labels={engine.LABEL: "image"},
        )
        try:
            for target, source in files.items():
                container.put_archive("/", image.archive({target.lstrip("/"): source.read_bytes()}))
            container.start()
            if container.wait(timeout=600)["StatusCode"]:
                log = container.logs(tail=10).decode(errors="replace").strip()
                raise LabError(f"cannot build {name}: {log}")
            _import(client, container, name, command)
        finally:
            container.remove(force=True, v=True)


def _import(client: docker.DockerClient, container: Container, name: str, command: list[str]) -> None:
    chunks, _ = container.get_archive("/image.tar")
    with tempfile.TemporaryFile() as outer:
        for chunk in chunks:
            outer.write(chunk)
        outer.seek(0)
        with tarfile.open(fileobj=outer) as tar:
            data = tar.extractfile("image.tar").read()  # type: ignore[union-attr]  # it is a regular file
    repository, _, tag = name.rpartition(":")
    arguments = ", ".join(f'"{part}"' for part in command)
    client.api.import_image_from_data(data, repository=repository, tag=tag, changes=[f"CMD [{arguments}]"])


def _save(client: docker.DockerClient, name: str, keep: bool = False) -> Archive:
    """Write an image's archive unless it exists; then remove the image, unless `keep`."""
    path = path_of(name)
    if not path.exists():
        with (
            engine.translate_errors(f"cannot save {name}"),
            atomic_file(path) as temporary,
            gzip.open(temporary, "wb", compresslevel=1) as packed,
        ):
            for chunk in client.images.get(name).save(named=name):
                packed.write(chunk)
        if not keep:
            client.images.remove(name, force=True)
    return Archive(name, path)
