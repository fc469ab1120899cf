"""Converts a Compose project to a file for `docker stack deploy`.

That command reads the older Compose file format 3 (docker/cli, cli/compose/schema), and silently drops some keys that
the format allows. So every key of a service is either passed on, translated, reported as ignored, or refused.
"""

from __future__ import annotations

import base64
import copy
import difflib
import hashlib
import os
import posixpath
import re
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any

from omega.core import layout, mask, stack_record
from rpiomega.apps import syntax
from rpiomega.apps.compose import Project, checking
from rpiomega.errors import BadInput

FORMAT = "3.9"  # the newest that Docker 20.10 reads
SUPPORTED = {
    *("cap_add", "cap_drop", "command", "configs", "deploy", "dns", "dns_search", "entrypoint", "environment"),
    *("extra_hosts", "healthcheck", "hostname", "image", "init", "labels", "logging", "networks", "ports", "read_only"),
    *("secrets", "stdin_open", "stop_grace_period", "stop_signal", "sysctls", "tty", "ulimits", "user", "volumes"),
    "working_dir",
}
IGNORED = {
    *("annotations", "attach", "build", "cpu_shares", "depends_on", "develop", "dns_opt", "domainname", "expose"),
    *("links", "mem_swappiness", "memswap_limit", "oom_score_adj", "platform", "pull_policy", "security_opt"),
}
# Hints for some of the other keys, which are refused.
HINTS = {
    "devices": "Swarm cannot pass devices to a service: run this container with `docker compose` on its node",
    "privileged": "grant single capabilities with `cap_add`, or run this container with `docker compose` on its node",
    "extends": "use a YAML anchor, or an override file",
    "volumes_from": "mount the same named volumes in both services",
    "group_add": "set the group with `user: UID:GID`",
}
# Key of a service -> its place below `deploy`, and its type there.
DEPLOY_KEYS = {
    "scale": (("replicas",), int),
    "cpus": (("resources", "limits", "cpus"), str),
    "mem_limit": (("resources", "limits", "memory"), str),
    "pids_limit": (("resources", "limits", "pids"), int),
    "mem_reservation": (("resources", "reservations", "memory"), str),
}
RESTART_CONDITIONS = {"no": "none", "always": "any", "unless-stopped": "any", "on-failure": "on-failure"}
ANY_ADDRESS = ("0.0.0.0", "::", "[::]")
MAX_FILE_SIZE = 500 * 1024  # bytes; swarmkit's limit for a config or secret is exclusive
MAX_DIRECTORY_FILES = 50
MAX_TOTAL_SIZE = 2 << 20  # bytes; every pillar of a manager contains the files
MAX_NAME_LENGTH = 64  # of a config or secret
SECRET_HASH_ROUNDS = 100_000  # a secret's name is not secret, so guessing the content from its digest must be slow
PLACEHOLDERS = (".gitkeep", ".keep", ".gitignore", ".DS_Store")  # a directory with only these files is empty
COPY_HINT = "copy it to a node, and mount it by its absolute path there"


@dataclass(frozen=True)
class Stack:
    """A converted project. `notes` are for the user; `omega.core.stack_record.StackRecord` has the other fields."""

    compose: dict[str, Any] = field(repr=False)
    files: dict[str, str] = field(repr=False)
    private_values: list[str] = field(repr=False)
    notes: list[str]


def convert(project: Project) -> Stack:
    """Return the stack of a project. Raise BadInput, with file, service and hint, for what Swarm cannot run."""
    return _Converter(project).convert()


class _Converter:
    def __init__(self, project: Project):
        self.project = project
        self.compose: dict[str, Any] = {"version": FORMAT, "services": {}, "networks": {}, "configs": {}, "secrets": {}}
        self.files: dict[str, bytes] = {}
        self.notes: list[str] = []
        self.ignored: set[str] = set()

    def convert(self) -> Stack:
        model, source = self.project.model, self.project.source
        for name, network in model["networks"].items():
            with checking(f"{source}: network {name}"):
                self.compose["networks"][name] = self._network(_without_extensions(network))
        self.compose["volumes"] = {name: _without_extensions(volume) for name, volume in model["volumes"].items()}
        for name, service in model["services"].items():
            with checking(f"{source}: service {name}"):
                self.compose["services"][name] = self._service(name, _without_extensions(service))
            if "x-ingress" in service:  # expanded by omega.swarm.stack.routing
                self.compose["services"][name]["x-ingress"] = copy.deepcopy(service["x-ingress"])
            elif typos := difflib.get_close_matches("x-ingress", service, n=1, cutoff=0.8):
                self.notes.append(f"service {name}: {typos[0]} is ignored; did you mean x-ingress?")
        if sum(map(len, self.files.values())) > MAX_TOTAL_SIZE:
            cause = f"the configs and secrets exceed {MAX_TOTAL_SIZE >> 20} MiB"
            raise BadInput(cause, "put large files into the image", subject=source)
        if self.ignored:
            self.notes.append(f"Swarm ignores: {', '.join(sorted(self.ignored))}")
        if "depends_on" in self.ignored:
            self.notes.append("all services start at once; one that exits is restarted until its dependencies are up")
        files = {name: base64.b64encode(content).decode() for name, content in self.files.items()}
        return Stack(_escaped(self.compose), files, self._private_values(), list(dict.fromkeys(self.notes)))

    def _private_values(self) -> list[str]:
        """
        Return the values of variables that a diff could show. It hides `environment`; images and names are public.
        """
        services = self.compose["services"].values()
        shown = [{**service, "environment": None, "image": None, "x-ingress": None} for service in services]
        texts = list(mask.texts_in([shown, self.compose["volumes"], self.compose["networks"]]))
        used = self.project.variables.used - {self.project.name}
        return sorted(value for value in used if any(value in text for text in texts))

    def _service(self, name: str, service: dict[str, Any]) -> dict[str, Any]:
        if not service.keys() & {"image", "build", "extends"}:
            raise BadInput("it has no image", "add `image` or `build`")
        if any(":" in link for link in service.get("links", [])):
            raise BadInput("Swarm does not support aliases in `links`", "use `aliases` under the service's `networks`")
        self._translate_deploy(name, service)
        self._translate_networks(service)
        service["ports"] = [_port(port) for port in service.get("ports", [])]
        for kind in ("configs", "secrets"):
            service[kind] = [self._reference(kind, reference) for reference in service.get(kind, [])]
        self._translate_mounts(service)
        if service.get("healthcheck", {}).pop("start_interval", None):
            self.ignored.add("healthcheck.start_interval")
        if "user" in service:
            service["user"] = str(service["user"])
        for key, value in service.items():
            if key in IGNORED:
                self.ignored.add(key)
            elif key not in SUPPORTED and value:
                raise BadInput(f"`{key}` is not supported", HINTS.get(key, "remove or correct it"))
        return {key: value for key, value in service.items() if key in SUPPORTED}

    def _translate_deploy(self, name: str, service: dict[str, Any]) -> None:
        """Move the limits and the restart policy to `deploy`, where existing values take precedence."""
        deploy = service["deploy"] = _without_extensions(service.get("deploy", {}))
        for key, (path, kind) in DEPLOY_KEYS.items():
            if key in service:
                section = deploy
                for parent in path[:-1]:
                    section = section.setdefault(parent, {})
                section.setdefault(path[-1], kind(service.pop(key)))
        for resources in deploy.get("resources", {}).values():
            resources.update({key: str(resources[key]) for key in ("cpus", "memory") if key in resources})

        restart, _, attempts = str(service.pop("restart", "") or "").partition(":")
        if restart in ("", "no") and self._must_complete(name):
            restart = "on-failure"  # it must not run again after its success, but may start before its dependencies
        if restart:
            if restart not in RESTART_CONDITIONS:
                raise BadInput(f"invalid `restart: {restart}`", f"use one of {', '.join(RESTART_CONDITIONS)}")
            policy = {"max_attempts": int(attempts)} if attempts else {}
            deploy.setdefault("restart_policy", {"condition": RESTART_CONDITIONS[restart], **policy})
        if service.get("depends_on"):
            # By default Swarm pauses an update at the first exit, which is normal while a dependency restarts.
            deploy.setdefault("update_config", {}).setdefault("failure_action", "continue")

    def _must_complete(self, name: str) -> bool:
        services = self.project.model["services"].values()
        conditions = [service.get("depends_on", {}).get(name, {}).get("condition") for service in services]
        return "service_completed_successfully" in conditions

    def _network(self, network: dict[str, Any]) -> dict[str, Any]:
        if network.get("driver", "bridge") == "bridge":
            network.pop("driver", None)  # the default of a stack is overlay
            options = network.pop("driver_opts", {})
            bridge_options = {key for key in options if key.startswith("com.docker.network.bridge.")}
            self.ignored |= bridge_options
            if options.keys() - bridge_options:
                network["driver_opts"] = {key: options[key] for key in options.keys() - bridge_options}
        if network.pop("enable_ipv6", False):
            self.ignored.add("enable_ipv6")
        return network

    def _translate_networks(self, service: dict[str, Any]) -> None:
        mode, alias = service.pop("network_mode", "bridge"), service.pop("container_name", None)
        if mode == "host":
            self.compose["networks"]["host"] = {"external": True, "name": "host"}
            service["networks"] = {"host": {}}
            service.pop("ports", None)  # as in `docker compose`: the container listens on the node's ports
            return
        if mode not in ("bridge", "default"):
            hint = "remove it: the services of a stack reach each other by name"
            raise BadInput(f"Swarm does not support `network_mode: {mode}`", hint)
        service["networks"] = service.get("networks") or {"default": {}}
        for options in service["networks"].values():
            if unsupported := sorted(options.keys() - {"aliases"}):
                hint = "remove it: a task's address changes, so use the service's name or a published port"
                raise BadInput(f"Swarm does not support `{unsupported[0]}` under `networks`", hint)
            if alias:
                options["aliases"] = [*options.get("aliases", []), alias]

    def _reference(self, kind: str, reference: dict[str, Any]) -> dict[str, Any]:
        """Add the config or secret that a service refers to; return the reference."""
        key = reference["source"]
        definition = self.project.model[kind].get(key)
        if definition is None:
            raise BadInput(f"{kind[:-1]} {key} is not defined", f"add it under the top-level `{kind}`")
        if definition.get("external"):
            self.compose[kind][key] = _without_extensions(definition)
        elif key not in self.compose[kind]:
            options = {"labels": syntax.labels(definition.get("labels", {}))}
            options |= {name: definition[name] for name in ("template_driver",) if name in definition}
            self._add_file(kind, key, self._content(definition), options)
        return reference | {name: str(reference[name]) for name in ("uid", "gid") if name in reference}

    def _content(self, definition: dict[str, Any]) -> bytes:
        if "content" in definition:
            return definition["content"].encode()
        if "environment" in definition:
            return self.project.variables.interpolate(f"${{{definition['environment']}}}", "").encode()
        return _read(self._local_path(definition["file"]))

    def _add_file(self, kind: str, key: str, content: bytes, options: dict[str, Any]) -> None:
        """Add a config or secret. Both are immutable, so each content gets a name of its own."""
        if not 0 < len(content) < MAX_FILE_SIZE:
            cause = f"{kind[:-1]} {key} is empty, or not smaller than {MAX_FILE_SIZE >> 10} KiB, which Swarm requires"
            raise BadInput(cause, f"change its content, or {COPY_HINT}")
        rounds = SECRET_HASH_ROUNDS if kind == "secrets" else 1
        prefix = re.sub(r"[^\w.-]", "-", f"{self.project.name}_{key}", flags=re.ASCII)
        salt = f"{self.project.name}/{key}".encode()
        digest = hashlib.pbkdf2_hmac("sha256", content, salt, rounds).hex()[: stack_record.DIGEST_LENGTH]
        name = f"{prefix[: MAX_NAME_LENGTH - len(digest) - 1]}-{digest}"
        self.files[name] = content
        labels = {**options.get("labels", {}), stack_record.VERSIONED: "true"}
        self.compose[kind][key] = {**options, "name": name, "file": name, "labels": labels}

    def _local_path(self, source: str) -> Path:
        return Path(os.path.normpath(self.project.folder / os.path.expanduser(source)))

    def _translate_mounts(self, service: dict[str, Any]) -> None:
        mounts = service.get("volumes", [])
        for entry in service.pop("tmpfs", []):
            target, _, text = entry.partition(":")
            options = dict(option.partition("=")[::2] for option in text.split(",") if option)
            mounts.append({"type": "tmpfs", "target": target, "tmpfs": options})
        if "shm_size" in service:
            mounts.append({"type": "tmpfs", "target": "/dev/shm", "tmpfs": {"size": service.pop("shm_size")}})
        service["volumes"] = []
        for mount in mounts:
            for option in ("create_host_path", "selinux"):
                mount.get("bind", {}).pop(option, None)
            if options := mount.pop("tmpfs", None):
                self.ignored |= {f"tmpfs.{option}" for option in options.keys() - {"size", "rw"}}
                if "size" in options:
                    mount["tmpfs"] = {"size": _size(options["size"])}
            if mount["type"] == "bind" and self._is_local(mount["source"]):
                self._translate_local_bind(service, mount)
            else:
                service["volumes"].append(mount)

    def _is_local(self, source: str) -> bool:
        """Return whether a bind mount's source means a path on the workstation, such as ./data or ${PWD}/data."""
        folder = self.project.folder
        return not source.startswith("/") or (folder != folder.parent and Path(source).is_relative_to(folder))

    def _translate_local_bind(self, service: dict[str, Any], mount: dict[str, Any]) -> None:
        """Replace a bind mount of a workstation's path with configs, or with a directory on the service's node."""
        source, path = mount["source"], self._local_path(mount["source"])
        if path.is_file():
            self._mount_file(service, path, mount["target"])
            if not mount.get("read_only"):
                self.notes.append(f"{source} is sent as a config, which is read-only")
        elif content := _directory_files(path):
            if not mount.get("read_only"):
                hint = f"if the service only reads it, add `:ro`; if it is data, {COPY_HINT}"
                raise BadInput(f"{source} has content, which the service would not find on its node", hint)
            for file in content:
                self._mount_file(service, file, posixpath.join(mount["target"], file.relative_to(path).as_posix()))
        elif not path.is_relative_to(self.project.folder):
            raise BadInput(f"{source} is outside the project's directory", "use an absolute path on the nodes")
        elif mount.get("read_only") and not self._is_written(path):
            raise BadInput(
                f"{source} is missing or empty, and no service writes to it", "create it, or remove the mount"
            )
        else:
            relative = path.relative_to(self.project.folder).as_posix()
            on_node = posixpath.normpath(f"{layout.STACK_DATA}/{self.project.name}/{relative}")
            service["volumes"].append({**mount, "source": on_node})
            self.notes.append(f"{source} is the directory {on_node} on the service's node")

    def _is_written(self, path: Path) -> bool:
        mounts = [mount for service in self.project.model["services"].values() for mount in service.get("volumes", [])]
        binds = [mount["source"] for mount in mounts if mount["type"] == "bind" and not mount.get("read_only")]
        return any(path.is_relative_to(other) or other.is_relative_to(path) for other in map(self._local_path, binds))

    def _mount_file(self, service: dict[str, Any], path: Path, target: str) -> None:
        relative = os.path.relpath(path, self.project.folder)
        # The digest keeps a/b apart from a-b, and from the project's own configs.
        key = re.sub(r"[^\w.-]", "-", path.name, flags=re.ASCII)
        key += "-" + hashlib.sha256(os.fsencode(relative)).hexdigest()[:6]
        self._add_file("configs", key, _read(path), {})
        mode = 0o555 if path.stat().st_mode & 0o100 else 0o444
        service["configs"].append({"source": key, "target": target, "mode": mode})


def _port(port: dict[str, Any]) -> dict[str, Any]:
    if port.get("host_ip", ANY_ADDRESS[0]) not in ANY_ADDRESS:
        cause = f"port {port['target']} is bound to {port['host_ip']}, but Swarm would publish it on all addresses"
        hint = "remove the port if only other services use it; or remove the address, and restrict it in firewall.allow"
        raise BadInput(cause, hint)
    return {key: port[key] for key in ("target", "published", "protocol", "mode") if key in port}


def _size(value: int | str) -> int:
    """Return a size such as ``64m`` or ``1gb`` in bytes."""
    match = re.fullmatch(r"([\d.]+) ?([kmg]?)i?b?", str(value).lower())
    if not match:
        raise BadInput(f"invalid size {value}", "write it as 64m or 1g")
    return int(float(match[1]) * {"": 1, "k": 1 << 10, "m": 1 << 20, "g": 1 << 30}[match[2]])


def _read(path: Path) -> bytes:
    """Return a file's content, up to MAX_FILE_SIZE bytes."""
    try:
        with path.open("rb") as file:
            return file.read(MAX_FILE_SIZE)
    except OSError as error:
        raise BadInput(f"cannot read {path}: {error.strerror}", "create the file, or correct the path") from None


def _directory_files(path: Path) -> list[Path]:
    """Return the files below a directory; none if it is missing. Raise BadInput if they are too many or unreadable."""

    def unreadable(error: OSError) -> None:
        if not isinstance(error, FileNotFoundError):  # the data of a database is often readable only by its user
            raise BadInput(f"cannot read {error.filename}: {error.strerror}", COPY_HINT)

    files: list[Path] = []
    for folder, _, names in os.walk(path, onerror=unreadable, followlinks=True):
        files += [Path(folder, name) for name in names if name not in PLACEHOLDERS]
        if len(files) > MAX_DIRECTORY_FILES:
            raise BadInput(f"{path} has more than {MAX_DIRECTORY_FILES} files, too many to send", COPY_HINT)
    return sorted(files)


def _without_extensions(mapping: dict[str, Any]) -> dict[str, Any]:
    """Return a deep copy without the mapping's own ``x-`` keys."""
    return {key: copy.deepcopy(value) for key, value in mapping.items() if not key.startswith("x-")}


def _escaped(value: Any) -> Any:
    """Return a value in which `docker stack deploy` finds nothing to interpolate."""
    if isinstance(value, dict):
        return {key: _escaped(item) for key, item in value.items()}
    if isinstance(value, list):
        return [_escaped(item) for item in value]
    return value.replace("$", "$$") if isinstance(value, str) else value
