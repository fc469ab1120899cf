"""
Puts what Docker reports of a container into one flat form, in which equal settings are equal. Pure functions.

The keys are those of `docker inspect`, such as HostConfig.Memory or Config.Env.TZ. A setting without a value has no
key. A key that is not named here is kept as it is, so a setting of a later Docker is compared too.
"""

from __future__ import annotations

import json
import posixpath
import re
from collections.abc import Iterator, Mapping
from typing import Any

Settings = dict[str, list[str]]

UNMASKED = "systempaths=unconfined"
_PROPAGATIONS = {"private", "shared", "rshared", "slave", "rslave"}  # besides the default, rprivate
# They concern the client's terminal, or Windows.
_OF_THE_CLIENT = ("AttachStderr", "AttachStdin", "AttachStdout", "StdinOnce", "ConsoleSize", "ArgsEscaped")
# `Mounts` and `SecurityOpt` get their content.
_REPEATED = ("Binds", "Mounts", "MaskedPaths", "ReadonlyPaths")
# Docker chooses them whenever a container starts.
_OF_THE_CONNECTION = re.compile("(Endpoint|Network)ID|DNSNames|IPAddress|(IPv6)?Gateway|IPPrefixLen|GlobalIPv6.*")
# They only matter when the source of a mount is created, and an import brings it along.
_OF_THE_CREATION = re.compile(r"BindOptions\.CreateMountpoint|VolumeOptions\.(NoCopy|Labels|DriverConfig).*")
_OWN_LABEL = re.compile(r"com\.docker\.compose\..*|rpiomega\.built")
_DEFAULTS = {
    "Config.WorkingDir": ("/",),
    "HostConfig.Isolation": ("default",),
    "HostConfig.MemorySwappiness": ("-1",),
    "HostConfig.PidsLimit": ("-1",),
    "HostConfig.RestartPolicy.Name": ("no",),
    "HostConfig.Runtime": ("runc",),
    "HostConfig.ShmSize": (str(64 << 20),),
}


def flatten(details: Mapping[str, Any]) -> Settings:
    """Return the settings in a `Config`, a `HostConfig`, and the `Networks` by their names."""
    found: Settings = {}
    for section in ("Config", "HostConfig"):
        for key, value in (details.get(section) or {}).items():
            if value and key not in (*_OF_THE_CLIENT, *_REPEATED):
                found.update(_setting(f"{section}.{key}", value))
    for name, endpoint in (details.get("Networks") or {}).items():
        found[f"Networks.{name}"] = ["joined"]
        for key, value in endpoint.items():
            if not _OF_THE_CONNECTION.fullmatch(key):
                found.update(_leaves(f"Networks.{name}.{key}", value))
    return {key: value for key, value in found.items() if tuple(value) != _DEFAULTS.get(key)}


def _setting(key: str, value: Any) -> Settings:
    """Return the flat form of one value of a container, which is not empty."""
    name = key.partition(".")[2]
    if name == "Env":
        pairs = (entry.split("=", 1) for entry in value if "=" in entry)
        return {f"{key}.{variable}": [text] for variable, text in pairs}
    if name in ("Labels", "Tmpfs"):  # an empty value counts
        return {f"{key}.{entry}": [text] for entry, text in value.items() if not _OWN_LABEL.fullmatch(entry)}
    if name == "ExposedPorts":
        return {f"{key}.{port}": ["exposed"] for entry in value for port in _ports_of(entry)}
    if name == "PortBindings":
        return {f"{key}.{port}": sorted(set(map(_binding, entries))) for port, entries in value.items() if entries}
    if name == "Ulimits":
        return {f"{key}.{limit['Name']}": [f"{limit['Soft']}:{limit['Hard']}"] for limit in value}
    return dict(_leaves(key, _normalized(name, value)))


def _normalized(name: str, value: Any) -> Any:
    """Return the one spelling of a value that has several."""
    if name == "Volumes":
        return sorted(map(posixpath.normpath, value))
    if name == "WorkingDir":
        return posixpath.normpath(value)
    if name in ("CapAdd", "CapDrop"):
        return sorted({capability.upper().removeprefix("CAP_") for capability in value})
    if name == "SecurityOpt":  # Docker adds label=disable by itself, and Debian has no SELinux
        return sorted(set(map(_security_option, value)) - {"label=disable"})
    if isinstance(value, list) and name not in ("Cmd", "Entrypoint", "Dns", "DnsSearch"):
        return sorted(set(map(_text, value)))
    return value


def _leaves(key: str, value: Any) -> Iterator[tuple[str, list[str]]]:
    if isinstance(value, dict):
        for name, item in value.items():
            yield from _leaves(f"{key}.{name}", item)
    elif isinstance(value, list) and value:
        yield key, list(map(_text, value))
    elif value:
        yield key, [_text(value)]


def _text(value: Any) -> str:
    if isinstance(value, dict):
        return " ".join(words(value))
    return value if isinstance(value, str) else json.dumps(value)


def words(options: Mapping[str, Any]) -> list[str]:
    """Return KEY=VALUE for each option that has a value, in a fixed order."""
    leaves = (leaf for key, value in options.items() for leaf in _leaves(key, value))
    return sorted(f"{key}={item}" for key, items in leaves for item in items)


def _ports_of(entry: str) -> list[str]:
    """Compose passes an `expose` on as it is written, or expands it, depending on its version."""
    match = re.fullmatch(r"([0-9]{1,5})(?:-([0-9]{1,5}))?(?:/(\w+))?", entry)
    if not match:
        return [entry]
    return [f"{port}/{match[3] or 'tcp'}" for port in range(int(match[1]), int(match[2] or match[1]) + 1)]


def _binding(entry: Mapping[str, str]) -> str:
    return f"{entry['HostIp'] or '0.0.0.0'}:{entry['HostPort'] or '0'}"


def _security_option(option: str) -> str:
    """Compose replaces the path of a seccomp profile with its content."""
    option = re.sub("[:=]", "=", option, count=1).removesuffix("=true")
    return re.sub("(?s)^seccomp=(?!unconfined$).*", "seccomp=profile", option)


def of_container(details: Mapping[str, Any], names: Mapping[str, str]) -> Settings:
    """Return the settings of a container. `names`: {ID: name} of the containers that it may refer to."""
    host = dict(details["HostConfig"])
    if host.get("MaskedPaths") == [] and not host.get("Privileged"):
        host["SecurityOpt"] = [*(host.get("SecurityOpt") or ()), UNMASKED]
    for key in ("IpcMode", "NetworkMode", "PidMode"):
        kind, _, other = host.get(key, "").partition(":")
        if kind == "container":
            host[key] = f"container:{names.get(other, other)}"
        elif key == "NetworkMode":  # one of its `Networks`
            host[key] = ""
    donors = [entry.partition(":")[0] for entry in host.get("VolumesFrom") or ()]
    host["VolumesFrom"] = [f"container:{names.get(donor, donor)}" for donor in donors]
    host["PortBindings"] = _bound_ports(details)
    networks = details["NetworkSettings"]["Networks"]
    return flatten({"Config": details["Config"], "HostConfig": host, "Networks": networks}) | _mounts(details)


def _bound_ports(details: Mapping[str, Any]) -> dict[str, list[dict[str, str]]]:
    """A port without an address listens at that of `ip` in daemon.json, or of its network, which may be 127.0.0.1."""
    bindings = {}
    for port, entries in (details["HostConfig"].get("PortBindings") or {}).items():
        listening = (details["NetworkSettings"].get("Ports") or {}).get(port) or ()
        named = {entry["HostIp"] for entry in entries or ()}
        default = min({entry["HostIp"] for entry in listening} - named - {"::"}, default="")
        bindings[port] = [{**entry, "HostIp": entry["HostIp"] or default} for entry in entries or ()]
    return bindings


def has_default_address(details: Mapping[str, Any]) -> bool:
    """Return whether a port listens at one address, although the container does not name that."""
    requested = details["HostConfig"].get("PortBindings") or {}
    for port, entries in _bound_ports(details).items():
        if list(map(_binding, entries)) != list(map(_binding, requested[port] or ())):
            return True
    return False


def _mounts(details: Mapping[str, Any]) -> Settings:
    """`Mounts` has the result of all ways to mount, but only `HostConfig.Mounts` has the options."""
    host = details["HostConfig"]
    requested = {posixpath.normpath(mount["Target"]): mount for mount in host.get("Mounts") or ()}
    bound = {posixpath.normpath(entry.split(":")[1]) for entry in host.get("Binds") or () if ":" in entry}
    found = {}
    for mount in details["Mounts"]:
        target = posixpath.normpath(mount["Destination"])
        if mount["Type"] == "tmpfs" and target not in requested:  # one of HostConfig.Tmpfs
            continue
        options = {key: value for key, value in requested.get(target, {}).items() if key != "Target"}
        options.update(Type=mount["Type"], ReadOnly=not mount["RW"], Consistency="")
        if mount["Type"] in ("bind", "volume"):
            options["Source"] = mount.get("Name") or posixpath.normpath(mount["Source"])
        for propagation in _PROPAGATIONS.intersection(mount.get("Mode", "").split(",")):
            options["BindOptions"] = {"Propagation": propagation}
        options["Inherited"] = bool(host.get("VolumesFrom")) and target not in (*requested, *bound)
        found[f"Mounts.{target}"] = of_mount(options)
    return found


def of_mount(options: Mapping[str, Any]) -> list[str]:
    """Return the `words` for an entry of HostConfig.Mounts."""
    found = [word for word in words(options) if not _OF_THE_CREATION.fullmatch(word.partition("=")[0])]
    return [word for word in found if word != "BindOptions.Propagation=rprivate"]


def of_network(network: Mapping[str, Any]) -> list[str]:
    """Return the `words` for the definition of a network."""
    options = dict(network.get("Options") or {})
    for version in "46":  # Docker 28 repeats EnableIPv4 and EnableIPv6 here
        options.pop(f"com.docker.network.enable_ipv{version}", None)
    found = words({**{key: network.get(key) for key in ("Driver", "Internal", "EnableIPv6")}, "Options": options})
    for pool in (network.get("IPAM") or {}).get("Config") or ():
        found += words({"IPAM": pool})
    return sorted(found)


def of_volume(volume: Mapping[str, Any]) -> list[str]:
    """Return the `words` for the definition of a volume."""
    return words({key: volume.get(key) for key in ("Driver", "Options")})
