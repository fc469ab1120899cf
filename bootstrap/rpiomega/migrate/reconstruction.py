"""
Says with which service Compose would create a given container: the inverse of `translation`. Pure functions.

What Compose cannot express is left out, so that `comparison` names it. The host is untrusted: a malformed value is
passed on as text, or left out.
"""

from __future__ import annotations

import contextlib
import ipaddress
import posixpath
import re
from collections.abc import Iterable, Iterator, Mapping
from typing import Any

from omega.apps.migrate.settings import Settings
from omega.apps.migrate.survey import Original, OriginalContainer
from omega.system.service_data import is_anonymous, within
from rpiomega.migrate import comparison, translation

Section = dict[str, Any]

# {Docker's key: that of a service}, where the value stays as it is.
PLAIN_KEYS = {f"Config.{name}": key for key, name in translation.CONFIG.items()}
PLAIN_KEYS |= {f"HostConfig.{name}": key for key, name in translation.HOST_CONFIG.items()}
MAPPINGS = ("annotations", "labels", "storage_opt", "sysctls")
_LISTS = re.compile("cap_.*|command|device_cgroup_rules|dns.*|entrypoint|group_add|security_opt")
_FLAGS = re.compile("init|oom_kill_disable|privileged|read_only|stdin_open|tty")
_NUMBERS = re.compile("cpu_.*|mem_swappiness|oom_score_adj|pids_limit")
_SIZES = re.compile("mem_limit|mem_reservation|memswap_limit|shm_size")
_DEVICE = re.compile("CgroupPermissions=(.*) PathInContainer=(.*) PathOnHost=(.*)")
_RECURSION = {"NonRecursive": "disabled", "ReadOnlyNonRecursive": "writable", "ReadOnlyForceRecursive": "readonly"}
_DOCKERS_NETWORKS = ("bridge", "host", "none")


def project_of(original: Original) -> Section:
    """Return a Compose file, before its escaping, for the containers that are in use."""
    definitions = Definitions(original, {})
    containers = _in_use(original)
    services = {container.service: service_of(container, definitions) for container in containers}
    for container in containers:
        conditions = {name: {"condition": value} for name, value in container.depends_on.items() if name in services}
        if conditions:
            services[container.service]["depends_on"] = conditions
    return {"services": services, **definitions.added}


def _in_use(original: Original) -> list[OriginalContainer]:
    """A stopped container may be of an inactive profile, or of a service that was removed from the files."""
    were_running = original.handover.running if original.handover else []
    running = [item for item in original.containers if item.is_active or item.id in were_running]
    services = {item.service for item in running}
    for _ in original.containers:  # no chain of dependencies is longer
        services |= {name for item in original.containers if item.service in services for name in item.depends_on}
    return [item for item in original.containers if item.service in services or not running]


class Definitions:
    """Finds the keys of a project's networks and volumes. `added`: the sections with those that `model` lacks."""

    def __init__(self, original: Original, model: Mapping[str, Any]) -> None:
        self.original = original
        self.added: dict[str, Section] = {}
        self._keys = {
            section: {entry["name"]: key for key, entry in model.get(section, {}).items()}
            for section in ("networks", "volumes")
        }

    def key_of(self, section: str, name: str, definition: Section) -> str:
        """Return the key for Docker's name of a network or volume, which gets the `definition` if it is new."""
        keys = self._keys[section]
        if name not in keys:
            key = name.removeprefix(f"{self.original.name}_") or name
            while key in keys.values():
                key += "_"
            keys[name] = key
            if name != f"{self.original.name}_{key}" or definition.get("external"):
                definition = {"name": name, **definition}
            if definition or (section, key) != ("networks", "default"):
                self.added.setdefault(section, {})[key] = definition
        return keys[name]


def service_of(container: OriginalContainer, definitions: Definitions) -> Section:
    """Return the service of a container, without what it has from its image, and what Docker has chosen for it."""
    original = definitions.original
    own = _own_settings(container)
    service: Section = {"image": container.image}
    if not comparison.has_usual_name(container, original.name):
        service["container_name"] = container.name
    service["restart"] = _restart(own)
    service |= _plain_settings(own)
    service |= _references(container, original)
    service |= {
        "environment": _entries(own, "Config.Env."),
        "ports": _ports(container),
        "expose": _exposed(own),
        "volumes": list(_volumes(container, definitions)),
        "tmpfs": [f"{path}:{options}".rstrip(":") for path, options in _entries(own, "HostConfig.Tmpfs.").items()],
        "devices": list(_devices(own)),
        "extra_hosts": own.get("HostConfig.ExtraHosts"),
        "healthcheck": _healthcheck(own),
        "logging": _logging(own),
        "ulimits": {name: _ulimit(text) for name, text in _entries(own, "HostConfig.Ulimits.").items()},
        "mac_address": _text(own, "Config.MacAddress"),
    }
    if "network_mode" not in service:
        service |= _networks(container, definitions)
    if seconds := _text(own, "Config.StopTimeout"):
        service["stop_grace_period"] = f"{seconds}s"
    if nanos := comparison.number(own, "HostConfig.NanoCpus"):
        service["cpus"] = nanos / 10**9
    if service.get("network_mode", "bridge") != "bridge" and service["network_mode"] != "none":
        _remove_shared_names(service)
    return {key: value for key, value in service.items() if value}


def _own_settings(container: OriginalContainer) -> Settings:
    running = container.settings
    image = {key: value for key, value in container.runs.settings.items() if comparison.INHERITED.fullmatch(key)}
    if running.get("Config.Entrypoint") != image.get("Config.Entrypoint"):  # the image's command then does not count
        running = {"Config.Entrypoint": [""], **running}
        image.pop("Config.Cmd", None)
    if "Config.WorkingDir" in image:
        running = {"Config.WorkingDir": ["/"], **running}
    own = {key: value for key, value in running.items() if image.get(key) != value}
    for key, values in comparison.CHOSEN_BY_DOCKER.items():
        if _text(own, key) in values and key != "HostConfig.LogConfig.Type":
            del own[key]
    if comparison.SHORT_ID.fullmatch(_text(own, "Config.Hostname")) or "HostConfig.UTSMode" in own:
        own.pop("Config.Hostname", None)
    if comparison.number(own, "HostConfig.MemorySwap") in (-1, 2 * comparison.number(own, "HostConfig.Memory")):
        own.pop("HostConfig.MemorySwap", None)
    # Compose would take the word for the name of a file; the profile's content is not known here.
    own["HostConfig.SecurityOpt"] = [
        item for item in own.get("HostConfig.SecurityOpt", []) if item != "seccomp=profile"
    ]
    return own


def _remove_shared_names(service: Section) -> None:
    """A container in the network of its host, or of another container, has their names."""
    service.pop("hostname", None)
    service.pop("domainname", None)


def _text(settings: Settings, key: str) -> str:
    return "".join(settings.get(key, []))


def _entries(settings: Settings, prefix: str) -> dict[str, str]:
    return {key.removeprefix(prefix): _text(settings, key) for key in sorted(settings) if key.startswith(prefix)}


def _options(words: Iterable[str]) -> dict[str, str]:
    """Return the argument of `settings.words`, in its flat form."""
    return dict(word.partition("=")[::2] for word in words)


def _integer(text: str) -> int | str:
    return int(text) if re.fullmatch("-?[0-9]{1,20}", text) else text


def _plain_settings(own: Settings) -> Section:
    service: Section = {}
    for name, key in PLAIN_KEYS.items():
        if key in MAPPINGS:
            service[key] = _entries(own, f"{name}.")
        elif not own.get(name):
            continue
        elif _LISTS.fullmatch(key):
            service[key] = list(own[name])
        elif _FLAGS.fullmatch(key):
            service[key] = True
        elif _NUMBERS.fullmatch(key):
            service[key] = _integer(_text(own, name))
        elif _SIZES.fullmatch(key):
            service[key] = _with_unit(comparison.number(own, name), {"g": 1 << 30, "m": 1 << 20, "": 1})
        else:
            service[key] = _text(own, name)
    return service


def _with_unit(number: int, units: Mapping[str, int]) -> str:
    """Return a number in the first unit that divides it."""
    return next(f"{number // size}{unit}" for unit, size in units.items() if number % size == 0)


def _restart(own: Settings) -> str:
    policy = _text(own, "HostConfig.RestartPolicy.Name")
    attempts = _text(own, "HostConfig.RestartPolicy.MaximumRetryCount")
    return f"{policy}:{attempts}" if attempts else policy


def _references(container: OriginalContainer, original: Original) -> Section:
    """Return the keys that name other containers."""
    settings = container.settings
    services = {f"container:{item.name}": f"service:{item.service}" for item in original.containers}
    service: Section = {}
    for key, name in (("ipc", "IpcMode"), ("network_mode", "NetworkMode"), ("pid", "PidMode")):
        value = _text(settings, f"HostConfig.{name}")
        if value.startswith("container:"):
            service[key] = services.get(value, value)

    # Docker's report has the mode only in the inherited mounts. If they differ, no donor was read-only as a whole.
    inherited = [words for key, words in settings.items() if key.startswith("Mounts.") and "Inherited=true" in words]
    donors = [services.get(item, item).removeprefix("service:") for item in settings.get("HostConfig.VolumesFrom", [])]
    read_only = {"ReadOnly=true" in words for words in inherited}
    if read_only == {True}:
        service["volumes_from"] = [f"{donor}:ro" for donor in donors]
    elif len(donors) == 1 or True not in read_only:
        service["volumes_from"] = donors
    return service | _links(container, original)


def _links(container: OriginalContainer, original: Original) -> Section:
    """The links on Docker's default bridge are left out, because an app leaves that."""
    services = {item.name: item.service for item in original.containers}
    found: dict[str, set[str]] = {"links": set(), "external_links": set()}
    for network in container.networks.keys() - {"bridge"}:
        for link in container.settings.get(f"Networks.{network}.Links", []):
            other, _, alias = link.partition(":")
            if other not in services:
                found["external_links"].add(link)
            elif alias != other and not re.fullmatch(rf"{re.escape(services[other])}[-_][0-9]+", alias):
                found["links"].add(f"{services[other]}:{alias}")
    return {key: sorted(links) for key, links in found.items()}


def _ports(container: OriginalContainer) -> list[str]:
    ports = []
    for key in sorted(container.settings):
        if not key.startswith("HostConfig.PortBindings."):
            continue
        target = key.removeprefix("HostConfig.PortBindings.").removesuffix("/tcp")
        for binding in container.settings[key]:
            address, _, published = binding.rpartition(":")
            if ":" in address:
                address = f"[{address}]"
            parts = [address.removeprefix("0.0.0.0"), "" if published == "0" else published, target]
            ports.append(":".join(parts).lstrip(":"))
    return ports


def _exposed(own: Settings) -> list[str]:
    unpublished = _entries(own, "Config.ExposedPorts.").keys() - _entries(own, "HostConfig.PortBindings.").keys()
    return sorted(port.removesuffix("/tcp") for port in unpublished)


def _devices(own: Settings) -> Iterator[str]:
    for entry in own.get("HostConfig.Devices", []):
        if match := _DEVICE.fullmatch(entry):
            yield f"{match[3]}:{match[2]}:{match[1]}".removesuffix(":rwm")


def _healthcheck(own: Settings) -> Section:
    test = own.get("Config.Healthcheck.Test")
    check: Section = {"disable": True} if test == ["NONE"] else {"test": test}
    for key in ("interval", "timeout", "start_period", "start_interval"):
        if nanoseconds := comparison.number(own, f"Config.Healthcheck.{key.title().replace('_', '')}"):
            check[key] = _with_unit(nanoseconds, translation.NANOSECONDS)
    check["retries"] = comparison.number(own, "Config.Healthcheck.Retries")
    return {key: value for key, value in check.items() if value}


def _logging(own: Settings) -> Section:
    driver = _text(own, "HostConfig.LogConfig.Type")
    if options := _entries(own, "HostConfig.LogConfig.Config."):
        return {"driver": driver, "options": options}
    return {} if driver in ("", *comparison.CHOSEN_BY_DOCKER["HostConfig.LogConfig.Type"]) else {"driver": driver}


def _ulimit(text: str) -> Section:
    soft, _, hard = text.partition(":")
    return {"soft": _integer(soft), "hard": _integer(hard)}


# -- mounts ------------------------------------------------------------------------------------------------


def _volumes(container: OriginalContainer, definitions: Definitions) -> Iterator[Section]:
    """Yield the mounts in the long syntax."""
    declared = container.runs.settings.get("Config.Volumes", [])
    volumes = {mount.volume: mount.definition for mount in container.mounts}
    folder = definitions.original.folder
    for target in _entries(container.settings, "Mounts."):
        options = _options(container.settings[f"Mounts.{target}"])
        kind = options.get("Type", "")
        source = options.get("Source", "")
        if kind == "volume" and is_anonymous(source):
            source = ""
        if "Inherited" in options or (kind == "volume" and not source and target in declared):
            continue
        if kind == "volume" and source:
            source = definitions.key_of("volumes", source, volume_of(volumes.get(source, [])))
        elif kind == "bind" and within(source, folder) and folder != "/":
            source = posixpath.join(".", posixpath.relpath(source, folder)).removesuffix("/.")
        entry = {"type": kind, "source": source, "target": target, "read_only": "ReadOnly" in options}
        entry[kind] = _mount_options(options)
        yield {key: value for key, value in entry.items() if value}


def _mount_options(options: Mapping[str, str]) -> Section:
    found = {
        "propagation": options.get("BindOptions.Propagation"),
        "recursive": next((value for name, value in _RECURSION.items() if f"BindOptions.{name}" in options), ""),
        "subpath": options.get("VolumeOptions.Subpath") or options.get("ImageOptions.Subpath"),
        "size": _integer(options.get("TmpfsOptions.SizeBytes", "")),
        "mode": _integer(options.get("TmpfsOptions.Mode", "")),
    }
    return {key: value for key, value in found.items() if value}


def shortened(mount: Section) -> Section | str:
    """Return a mount in the short syntax, if that can express it."""
    source = mount.get("source", "")
    is_simple = mount["type"] in ("bind", "volume") and mount["type"] not in mount
    if not is_simple or ":" in source + mount["target"] or len(source) == 1:  # C:/data is a path of Windows
        return mount
    if not source:
        return mount if "read_only" in mount else str(mount["target"])
    return f"{source}:{mount['target']}:ro" if "read_only" in mount else f"{source}:{mount['target']}"


def volume_of(words: Iterable[str]) -> Section:
    """Return the definition of a volume, for `settings.of_volume`."""
    return _driver(_options(words), "local")


def _driver(options: Mapping[str, str], default: str) -> Section:
    definition: Section = {}
    if options.get("Driver", default) != default:
        definition["driver"] = options["Driver"]
    if own := {key.removeprefix("Options."): value for key, value in options.items() if key.startswith("Options.")}:
        definition["driver_opts"] = own
    return definition


# -- networks ----------------------------------------------------------------------------------------------


def _networks(container: OriginalContainer, definitions: Definitions) -> Section:
    original = definitions.original
    names = sorted(container.networks)
    if len(names) == 1 and names[0] in _DOCKERS_NETWORKS:
        return {"network_mode": names[0]}
    joined: Section = {}
    for name in names:
        if name == "bridge":  # Compose cannot combine it with others, and an app would leave it anyway
            joined[definitions.key_of("networks", f"{original.name}_default", {})] = {}
            continue
        definition: Section = {"external": True}
        if name.startswith(f"{original.name}_") and not original.is_standalone:
            definition = network_of(container.networks[name], with_addresses=_has_addresses(original, name))
        joined[definitions.key_of("networks", name, definition)] = _endpoint(container, name)
    return {} if joined == {"default": {}} else {"networks": joined}


def _has_addresses(original: Original, network: str) -> bool:
    keys = (key for container in original.containers for key in container.settings)
    return any(key.startswith(f"Networks.{network}.IPAMConfig.") for key in keys)


def _endpoint(container: OriginalContainer, network: str) -> Section:
    settings = container.settings
    prefix = f"Networks.{network}."
    options = _entries(settings, f"{prefix}DriverOpts.")
    endpoint = {
        "aliases": comparison.chosen_aliases(settings.get(f"{prefix}Aliases", []), container),
        "ipv4_address": _text(settings, f"{prefix}IPAMConfig.IPv4Address"),
        "ipv6_address": _text(settings, f"{prefix}IPAMConfig.IPv6Address"),
        "link_local_ips": settings.get(f"{prefix}IPAMConfig.LinkLocalIPs"),
        "driver_opts": options,
        "gw_priority": comparison.number(settings, f"{prefix}GwPriority"),
    }
    return {key: value for key, value in endpoint.items() if value}


def network_of(words: list[str], with_addresses: bool) -> Section:
    """Return the definition of a network, for `settings.of_network`. Docker chooses a bridge's addresses by itself."""
    options = _options(words)
    definition = _driver(options, "bridge")
    for key, name in (("internal", "Internal"), ("enable_ipv6", "EnableIPv6")):
        if name in options:
            definition[key] = True
    if (with_addresses or "driver" in definition) and (pools := _pools(words)):
        definition["ipam"] = {"config": pools}
    return definition


def _pools(words: list[str]) -> list[Section]:
    pairs = [word.removeprefix("IPAM.").partition("=")[::2] for word in words if word.startswith("IPAM.")]
    pools = []
    for subnet in (value for key, value in pairs if key == "Subnet"):
        pool: Section = {"subnet": subnet}
        for key, value in pairs:
            if key == "Subnet" or not _is_in(value, subnet):
                continue
            if key.startswith("AuxiliaryAddresses."):
                pool.setdefault("aux_addresses", {})[key.partition(".")[2]] = value
            else:
                pool["gateway" if key == "Gateway" else "ip_range"] = value
        pools.append(pool)
    return pools


def _is_in(address: str, subnet: str) -> bool:
    with contextlib.suppress(ValueError):
        return ipaddress.ip_interface(address).ip in ipaddress.ip_network(subnet, strict=False)
    return False
