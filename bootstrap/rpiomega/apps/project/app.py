"""Converts a Compose project to a version of an app, whose data is in one folder of its node. Changes no node."""

from __future__ import annotations

import copy
import hashlib
import io
import json
import math
import os
import stat
import tarfile
from collections.abc import Iterator, Mapping
from dataclasses import dataclass, field
from pathlib import Path
from typing import IO, Any
from urllib.parse import quote

from omega.apps.model import jobs, naming, owner_labels, validation
from omega.apps.model.mounts import bound_directory, normalized
from omega.apps.model.naming import APP_LABEL
from omega.apps.model.version import ALWAYS, ONCE, UNLESS_MODIFIED, AppVersion, ProjectFile, add_volume, keep_in_folder
from omega.apps.records.record_store import AppRecord
from omega.system import files, routes, service_data
from rpiomega.apps.project import ingress, local_root, places
from rpiomega.apps.project.compose import Project, mount_problem, without_extensions
from rpiomega.errors import BadInput

# Before the node gets the project.
HANDLED = ("build", "develop", "env_file", "extends", "label_file", "profiles")
LARGE_UPLOAD = 10**9  # bytes; more is sent only with consent, and is not read for a checksum
BLOCK_SIZE = 4096  # bytes; a node's file system allocates whole blocks


@dataclass
class Conversion:
    """An app before its images are known.

    :param sources: {path on the node: the file, directory or content to send}
    :param sizes: the bytes that each of these files and directories takes on the node
    """

    version: AppVersion
    sources: dict[str, Path | bytes] = field(default_factory=dict, repr=False)
    sizes: dict[str, int] = field(default_factory=dict)
    notes: list[str] = field(default_factory=list)
    problems: list[str] = field(default_factory=list)

    @property
    def compose(self) -> dict[str, Any]:
        """The Compose file that Docker gets."""
        return self.version.compose


def convert(project: Project, deployed: Mapping[str, AppRecord] | None = None) -> Conversion:
    """Return the app of a project. It cannot be deployed if it has `problems`. `deployed`: the master's records."""
    return _Converter(project, deployed or {}).convert()


class _Converter:
    def __init__(self, project: Project, deployed: Mapping[str, AppRecord]) -> None:
        self.project = project
        self.deployed = deployed
        self.folder = naming.folder_of(project.name)
        self.compose = copy.deepcopy(project.model)
        self.result = Conversion(AppVersion(self.compose, address=project.address))
        sources = [source for source, is_writable in project.bind_mounts if is_writable]
        self.written = [path for path in map(project.local_path, sources) if path]

    def convert(self) -> Conversion:
        for key, network in self.compose["networks"].items():
            if network["name"] == routes.NETWORK:  # only the supervisor joins it
                self.compose["networks"][key] = {"name": f"{self.project.name}_{key}"}
            elif network.get("driver") == "overlay":
                self.result.problems.append(f"network {key}: an app cannot have an overlay network; remove `driver`")
        for key, volume in self.compose["volumes"].items():
            if bound_directory(volume):
                volume["driver_opts"]["device"] = self._on_node(bound_directory(volume), read_only=False)
            elif not (volume.get("external") or volume.get("driver_opts") or volume.get("driver", "local") != "local"):
                keep_in_folder(self.compose, key)
        for section in ("configs", "secrets"):
            for key, definition in self.compose[section].items():
                self.compose[section][key] = self._config(f"{section[:-1]} {key}", definition)
        for name, service in self.compose["services"].items():
            self.compose["services"][name] = self._service(name, service)
        for name in self.compose["services"]:
            _inherit_system_mounts(self.compose["services"], name)
        self.result.problems += validation.problems(self.compose)
        self.result.problems += owner_labels.problems(self.project.model, owner_labels.APP_DATA)
        return self.result

    def _service(self, name: str, service: dict[str, Any]) -> dict[str, Any]:
        service = {key: value for key, value in without_extensions(service).items() if key not in HANDLED}
        if self.project.services[name].get(jobs.ON_DEMAND):
            service[jobs.ON_DEMAND] = True
        service.setdefault("image", f"{self.project.name}-{name.lower()}")  # until it is built
        if service.get("pull_policy") != "never" or self._may_be_built(name):
            service.pop("pull_policy", None)  # the node pulls by digest
        if "@" in service["image"]:
            self.result.version.fixed_images.append(service["image"])
        labels = {
            key: value for key, value in service.get("deploy", {}).get("labels", {}).items() if "rpiomega." in key
        }
        service["labels"] = {**labels, **service.get("labels", {}), APP_LABEL: self.project.name}
        # A name without a value would take that of the node's environment.
        service["environment"] = {
            key: value for key, value in service.get("environment", {}).items() if value is not None
        }
        self._convert_network_mode(name, service)
        self._convert_mounts(name, service)
        return service

    def _may_be_built(self, name: str) -> bool:
        """Return whether a service has a `build`, or uses the image of one that has."""
        image = self.project.services[name].get("image")
        return any("build" in other and other.get("image") == image for other in self.project.services.values())

    def _convert_network_mode(self, name: str, service: dict[str, Any]) -> None:
        mode = service.get("network_mode")
        if mode == "bridge":  # all apps would share Docker's default network, which also has no names
            del service["network_mode"]
            service["networks"] = {"default": None}
            self.compose["networks"].setdefault("default", {"name": f"{self.project.name}_default"})
        elif not ingress.is_reachable(service) and ingress.is_routed(self.project, name):
            self.result.problems.append(f"service {name}: the ingress cannot reach `network_mode: {mode}`; remove it")

    def _convert_mounts(self, name: str, service: dict[str, Any]) -> None:
        for mount in service.setdefault("volumes", []):
            if problem := mount_problem(mount):
                self.result.problems.append(f"service {name}: {problem}")
            if mount["type"] == "bind":
                mount["source"] = self._on_node(mount["source"], bool(mount.get("read_only")))
                # Docker would create a directory in place of missing data, or at boot in place of a file that does
                # not exist yet. `gate.open_gate` creates the sources that may be empty.
                mount.setdefault("bind", {})["create_host_path"] = False
            elif mount["type"] == "volume" and not mount.get("source"):
                mount["source"] = add_volume(self.compose, name, mount["target"])
        gate = {"type": "bind", "source": naming.gate_of(self.project.name), "target": naming.GATE}
        service["volumes"].append({**gate, "read_only": True, "bind": {"create_host_path": False}})

    def _on_node(self, source: str, read_only: bool) -> str:
        """Return the path on the node for the source of a bind mount."""
        path = self.project.local_path(source)
        if not path:
            source = normalized(source)
            return naming.timezone_of(self.project.name) if source == "/etc/timezone" else source
        if shared := self._shared_source(path, read_only):
            return shared
        from_home = source.startswith("~") or not self.project.site_folder
        place = places.place_in_folder(self.project.folder, path, from_home)
        outer = [other for other in self.written if path.is_relative_to(other)]
        is_written = outer or any(other.is_relative_to(path) for other in self.written)
        if read_only and not is_written and os.path.exists(path):
            return self._send(f"files/{quote(place, safe='')}", path, ALWAYS)
        if all(other == path for other in outer) and os.path.exists(path):
            return self._send(place, path, ONCE if os.path.isdir(path) else UNLESS_MODIFIED)
        return os.path.normpath(f"{self.folder}/{place}")

    def _shared_source(self, path: Path, read_only: bool) -> str:
        """Return `places.shared_source`, and note who shares the path, or has a copy of its own."""
        name = self.project.name
        uses = places.find_uses(self.project, path, self.deployed)
        source = places.shared_source(name, path, uses, read_only)
        for use in uses:
            if use.app == name or (read_only and not source and not use.source):
                continue
            if use.source and service_data.within(use.source, source or self.folder):
                note = f"{path} is one directory for {name} and {use.app}"
                if self.deployed[use.app].version.replicate:  # its folder leaves the node in a failover
                    self.result.problems.append(f"{path} is data of {use.app}, which is replicated; mount another path")
            elif use.source:
                note = f"{use.app} has its own copy of {path}; to share it, mount an absolute path in both"
            else:
                note = f"{use.app} has a read-only copy of {path}; deploy it again, so that it sees the same files"
            if note not in self.result.notes:
                self.result.notes.append(note)
        return source

    def _config(self, subject: str, definition: dict[str, Any]) -> dict[str, Any]:
        try:
            if definition.get("external"):
                raise BadInput("only a stack can use an external one", "name a `file`")
            content = self.project.content(definition)
        except BadInput as error:
            self.result.problems.append(f"{subject}: {error}")
            content = b""
        return {"file": self._send(f"files/{subject.replace(' ', '-')}", content, ALWAYS)}

    def _send(self, relative: str, source: Path | bytes, policy: str) -> str:
        target = f"{self.folder}/{relative}"
        self.result.sources[target] = source
        if isinstance(source, bytes):
            self.result.version.files[target] = ProjectFile(policy, hashlib.sha256(source).hexdigest())
            return target

        summary = SourceSummary(policy)
        try:
            summary = summarize(source, policy)
        except PermissionError:
            if policy != ONCE:  # the node may have such data already, and then nothing needs sudo
                summary = summarize_as_root(source, policy)
        except OSError as error:
            if policy != ONCE:
                self.result.problems.append(f"cannot read {error.filename}: {error.strerror}")
        self.result.sizes[target] = summary.size
        self.result.version.files[target] = ProjectFile(summary.policy, summary.checksum)
        return target


@dataclass(frozen=True)
class SourceSummary:
    """The `ProjectFile` of a file or tree, and the bytes that it takes on a node."""

    policy: str
    checksum: str = "unreadable"
    size: int = 0


def summarize(source: Path, policy: str) -> SourceSummary:
    """Return the summary of a file or tree. Raise OSError."""
    size = _size_on_node(source)
    is_large = size > LARGE_UPLOAD
    if is_large and policy == UNLESS_MODIFIED:  # a database or a disk image, not configuration
        policy = ONCE
    return SourceSummary(policy, _checksum(source, policy, is_large), size)


def summarize_as_root(source: Path, policy: str) -> SourceSummary:
    """Return the result of `summarize` for the files of another user. Raise BadInput."""
    try:
        return SourceSummary(**json.loads(local_root.read({"source": str(source), "policy": policy})))
    except BadInput as error:
        error.subject = str(source)
        raise


def _size_on_node(source: Path) -> int:
    """Return the bytes that a file or tree takes after `write_archive`, which keeps hard links and fills holes."""
    blocks = {}
    for _, status in _walk(source):
        blocks[status.st_dev, status.st_ino] = math.ceil(status.st_size / BLOCK_SIZE)
    return sum(blocks.values()) * BLOCK_SIZE


def _checksum(source: Path, policy: str, is_large: bool) -> str:
    """Return the `ProjectFile.digest` of a file or tree. Raise OSError."""
    top = source.resolve()
    if policy == UNLESS_MODIFIED:  # the node compares it with its copy
        return _content(str(top))
    if policy == ONCE:  # only to warn about edits
        return naming.digest([status.st_mtime_ns for _, status in _walk(top)])
    entries = []
    for path, status in _walk(top):
        content = f"{status.st_size} {status.st_mtime_ns}" if is_large else _content(path)
        entries.append((os.path.relpath(path, top), status.st_mode, content))
    return naming.digest(entries)


def needs_root(source: Path) -> bool:
    """Return whether this user may not read all of a file or tree. Raise BadInput if nobody can."""
    try:
        for path, status in _walk(source):
            if stat.S_ISREG(status.st_mode):
                os.close(os.open(path, os.O_RDONLY))
    except PermissionError:
        return True
    except OSError as error:
        raise BadInput(f"cannot read {error.filename}: {error.strerror}", "stop what changes it") from None
    return False


def write_archive(sources: Mapping[str, Path | bytes], target: IO[bytes]) -> None:
    """Write a tar archive with each source under `naming.staged_name`, with its owners and modes."""
    with tarfile.open(fileobj=target, mode="w|") as archive:
        for path, source in sources.items():
            if isinstance(source, Path):
                archive.add(os.path.realpath(source), naming.staged_name(path))
            else:
                member = tarfile.TarInfo(naming.staged_name(path))
                member.size = len(source)
                member.mode = 0o444
                archive.addfile(member, io.BytesIO(source))


def _inherit_system_mounts(services: dict[str, Any], name: str) -> None:
    """List the system paths of a service's `volumes_from` as its own mounts. Compose has rejected cycles.

    dockerd forgets `create_host_path: false` when it copies a mount (moby, daemon/volumes.go: registerMountPoints).
    """
    own = services[name]["volumes"]
    taken = {mount["target"] for mount in own}
    for entry in reversed(services[name].get("volumes_from", [])):  # the last one wins
        other, _, mode = entry.partition(":")
        if other not in services:  # container:NAME
            continue
        _inherit_system_mounts(services, other)
        for mount in services[other]["volumes"]:
            is_system = mount["type"] == "bind" and service_data.is_system_path(mount["source"])
            if is_system and mount["target"] not in taken:
                own.append({**mount, "read_only": mode == "ro" or mount.get("read_only", False)})
            taken.add(mount["target"])


def _content(path: str) -> str:
    """Return the target of a link, or the SHA-256 of a file."""
    if os.path.islink(path):
        return os.readlink(path)
    return files.sha256(path) if os.path.isfile(path) else ""


def _walk(source: Path) -> Iterator[tuple[str, os.stat_result]]:
    """Yield the paths of a file or tree with their status, in a fixed order. Raise OSError."""
    pending = [os.path.realpath(source)]
    while pending:
        path = pending.pop()
        status = os.lstat(path)
        yield path, status
        if stat.S_ISDIR(status.st_mode):
            pending += sorted(os.path.join(path, name) for name in os.listdir(path))
