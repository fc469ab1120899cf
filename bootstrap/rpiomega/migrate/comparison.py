"""Compares all that Docker reports of a project's containers with what Compose would create. Pure functions."""

from __future__ import annotations

import math
import re
from collections.abc import Iterator, Mapping
from dataclasses import dataclass, field, replace

from omega.apps.migrate.settings import Settings
from omega.apps.migrate.survey import Image, Original, OriginalContainer
from omega.apps.model import image_names, naming
from omega.apps.model.version import AppVersion
from omega.apps.run import local_names
from omega.system import layout
from omega.system.service_data import is_anonymous, is_system_path, within
from rpiomega.migrate import translation
from rpiomega.migrate.translation import Section

COUNT = "Containers"  # the key of a service that has too many
# A container gets these from its image, unless it has its own (moby, daemon/commit.go: merge).
INHERITED = re.compile(r"Config\.(Cmd|Entrypoint|StopSignal|User|WorkingDir|(Env|ExposedPorts|Healthcheck|Labels)\..*)")
_OF_THE_HOST = ("IPAM.", "Options.com.docker.network.driver.mtu=")  # in a network that does not name them
SHORT_ID = re.compile("[0-9a-f]{12}")  # also an earlier container's: Watchtower copies it to the next
# {key: the values that dockerd chooses by its version and its kernel, if a service names none}
CHOSEN_BY_DOCKER = {
    "HostConfig.CgroupnsMode": ("host", "private"),
    "HostConfig.IpcMode": ("private", "shareable"),
    "HostConfig.LogConfig.Type": ("journald", "json-file", "local"),
}
OF_DAEMON_JSON = re.compile(r"HostConfig\.(LogConfig|Ulimits)\..*")  # unless a service names them
# The keys of a service that the cluster rewrites, to give it its data, its networks and its address on a node.
_PLACED = ("configs", "container_name", "network_mode", "networks", "ports", "secrets", "volumes")


@dataclass(frozen=True)
class Difference:
    """A setting of a service, such as Config.User. The values may be secret; [] means that it is not set."""

    service: str
    key: str
    running: list[str] = field(repr=False)
    planned: list[str] = field(repr=False)


def compare(original: Original, model: Section) -> list[Difference]:
    """
    Return the settings in which the containers of a project's services differ from those that Compose would create.

    The sources of bind mounts count only for the system's paths, because an import takes all others as they run.

    :param model: as `Project.model`
    """
    services = {f"container:{item.name}": f"service:{item.service}" for item in original.containers}
    found = []
    for name, service in model["services"].items():
        containers = [container for container in original.containers if container.service == name]
        count = translation.count_of(service)
        if len(containers) > count:
            found.append(Difference(name, COUNT, [container.name for container in containers], [str(count)]))
            continue
        for container in containers:
            planned = _planned(service, model, container.runs)
            running = dict(container.settings)
            _align_names(running, planned, container, service, original.name)
            _align_aliases(running, planned, container, service)
            _align_references(running, planned, services)
            _align_bridge(running, planned, original.name)
            _align_defaults(running, planned, service)
            _align_mounts(running, planned)
            _add_definitions(running, planned, container, model)
            keys = sorted(key for key in {*running, *planned} if running.get(key, []) != planned.get(key, []))
            found += [Difference(name, key, running.get(key, []), planned.get(key, [])) for key in keys]
        found += _between_replicas(name, containers)
    return found


def after_start(original: Original, model: Section, version: AppVersion, started: list[OriginalContainer]) -> list[str]:
    """
    Return a phrase for each service whose new containers have a setting that is neither the old one nor the planned.

    Before the stop, `compare` has shown that the plan differs from the old containers only as the table says.

    :param model: the project from which `version` was made
    :param started: the containers of `version`
    """
    placed = _as_placed(model, version)
    before = compare(original, placed)
    keys: dict[str, list[str]] = {}
    for difference in compare(replace(original, containers=started), placed):
        if difference not in before and not _is_made_by_a_node(difference):
            keys.setdefault(difference.service, []).append(difference.key)
    return [f"service {service} differs in {', '.join(dict.fromkeys(found))}" for service, found in keys.items()]


def _as_placed(model: Section, version: AppVersion) -> Section:
    """Return a project with the `_PLACED` keys of its version, and the definitions that these refer to."""
    services = {}
    for name, converted in version.with_bound_ports().services.items():
        services[name] = {key: value for key, value in model["services"][name].items() if key not in _PLACED}
        services[name] |= {key: converted[key] for key in _PLACED if key in converted}
    return {**version.compose, "services": services}


def _is_made_by_a_node(difference: Difference) -> bool:
    """Return whether every app may get a difference from its daemon.json, or from `omega.apps.run.running_file`."""
    key = difference.key
    if key == "Config.Image":  # only its name: the node has checked its ID
        return True
    if key.startswith("Config.Labels.") and "rpiomega." in key:
        return True
    if key == "Name":  # that of a replica, in `AppVersion.project`
        return difference.planned == [""]
    if difference.planned:
        return False
    if key.startswith("Mounts."):  # a cover over backups or kept data
        return within(_source(difference.running), layout.APP_RUNTIME)
    added = {f"Config.Env.{name}": [f"{naming.GATE}/{file}"] for name, file in local_names.VARIABLES.items()}
    added["HostConfig.Dns"] = [local_names.RESOLVER]
    return difference.running == added.get(key) or bool(OF_DAEMON_JSON.fullmatch(key))


def _planned(service: Section, model: Section, image: Image) -> Settings:
    inherited = {key: value for key, value in image.settings.items() if INHERITED.fullmatch(key)}
    if service.get("entrypoint") is not None:
        inherited.pop("Config.Entrypoint", None)
    if service.get("entrypoint"):
        inherited.pop("Config.Cmd", None)
    if service.get("working_dir"):
        inherited.pop("Config.WorkingDir", None)
    planned = inherited | translation.of_service(service, model)
    planned["Config.Volumes"] = image.settings.get("Config.Volumes", [])
    return planned


def _between_replicas(name: str, containers: list[OriginalContainer]) -> Iterator[Difference]:
    """All containers of an app's service get the same volumes, so the data of only one would arrive."""
    sources: dict[str, set[str]] = {}
    for container in containers:
        for mount in container.mounts:
            sources.setdefault(mount.target, set()).add(mount.volume or mount.path or "")
    for target, found in sources.items():
        if len(found) > 1:
            yield Difference(name, f"Mounts.{target}", sorted(found), [min(found)])


def has_usual_name(container: OriginalContainer, project: str) -> bool:
    """Return whether Compose has chosen a container's name."""
    return bool(re.fullmatch(rf"{re.escape(project)}[-_]{re.escape(container.service)}[-_][0-9]+", container.name))


def chosen_aliases(aliases: list[str], container: OriginalContainer) -> list[str]:
    """Return the aliases of a container in a network, without those that it gets anyway."""
    own = {container.name, container.service, *container.settings.get("Config.Hostname", [])}
    return sorted(alias for alias in set(aliases) - own if not SHORT_ID.fullmatch(alias))


# Each of the following functions changes both sides, so that two spellings of one setting become equal.


def _align_names(
    running: Settings, planned: Settings, container: OriginalContainer, service: Section, project: str
) -> None:
    """Docker and Compose give a container a name and a host name by themselves."""
    if "container_name" in service or not has_usual_name(container, project):
        running["Name"] = [container.name]
        planned["Name"] = [service.get("container_name", "")]

    hostname = "".join(running.get("Config.Hostname", []))
    shares_names = re.match("host$|container:|service:", service.get("network_mode", "")) or service.get("uts")
    if "hostname" not in service and (shares_names or SHORT_ID.fullmatch(hostname)):
        running.pop("Config.Hostname", None)
    if "domainname" not in service and shares_names:
        running.pop("Config.Domainname", None)

    image = "".join(running.pop("Config.Image", []))
    if planned.pop("Config.Image", None) and not image.startswith("sha256:"):
        running["Config.Image"] = [image_names.full_tag(image)]
        planned["Config.Image"] = [image_names.full_tag(service["image"])]


def _align_aliases(running: Settings, planned: Settings, container: OriginalContainer, service: Section) -> None:
    """A container's own names are among its aliases, and its links are listed once for each network."""
    for side in (running, planned):
        links = side.pop("HostConfig.Links", [])
        for key in [key for key in side if key.startswith("Networks.")]:
            if key.endswith(".Aliases"):
                side[key] = chosen_aliases(side[key], container)
            elif key.endswith(".Links"):
                links = [*links, *side.pop(key)]
        side["HostConfig.Links"] = sorted({re.split("[:/]", link)[-1] for link in links})
    if service.get("links"):  # Compose also links each container by its own name, and by its number
        named = planned["HostConfig.Links"]
        running["HostConfig.Links"] = [link for link in running["HostConfig.Links"] if link in named]


def _align_references(running: Settings, planned: Settings, services: Mapping[str, str]) -> None:
    """Compose turns service:NAME into the ID of a container."""
    for side in (running, planned):
        for key in ("HostConfig.IpcMode", "HostConfig.NetworkMode", "HostConfig.PidMode", "HostConfig.VolumesFrom"):
            side[key] = sorted(services.get(entry, entry) for entry in side.get(key, []))


def _align_bridge(running: Settings, planned: Settings, project: str) -> None:
    """An app has its own network in place of Docker's default bridge, which `findings` prints."""
    own = f"Networks.{project}_default"
    if "Networks.bridge" in running and own in planned:
        running[own] = running.pop("Networks.bridge")


def _align_defaults(running: Settings, planned: Settings, service: Section) -> None:
    """Docker fills in what a service leaves open."""
    for key, values in CHOSEN_BY_DOCKER.items():
        if not planned.get(key) and "".join(running.get(key, [])) in values:
            del running[key]
    for key in [key for key in running if key.startswith("HostConfig.LogConfig.Config.max-")]:
        planned.setdefault(key, running[key])  # how much of the log is kept is in daemon.json
    memory = number(running, "HostConfig.Memory")
    if "HostConfig.MemorySwap" not in planned and number(running, "HostConfig.MemorySwap") in (-1, 2 * memory):
        running.pop("HostConfig.MemorySwap", None)
    if math.isclose(number(running, "HostConfig.NanoCpus"), number(planned, "HostConfig.NanoCpus"), rel_tol=1e-6):
        planned["HostConfig.NanoCpus"] = running.get("HostConfig.NanoCpus", [])  # Compose computes with 32 bits
    for side in (running, planned):
        if side.get("Config.Entrypoint") == [""]:
            del side["Config.Entrypoint"]
        side["HostConfig.ExtraHosts"] = sorted(
            re.sub(r"[][]", "", item) for item in side.get("HostConfig.ExtraHosts", [])
        )

    # A network's entry has the address in use, whoever has chosen it, and none while the container is stopped.
    keys = [key for key in running if key.startswith("Networks.") and key.endswith(".MacAddress")]
    in_use = {address for key in keys for address in running.pop(key)}
    chosen = {address.lower().replace("-", ":") for address in running.pop("Config.MacAddress", [])}
    named = translation.mac_addresses(service)
    running["Config.MacAddress"] = sorted(chosen | (named & in_use if in_use else named))
    planned["Config.MacAddress"] = sorted(named)


def number(settings: Settings, key: str) -> int:
    """Return 0 for a setting that is no number."""
    text = "".join(settings.get(key, []))
    return int(text) if re.fullmatch("-?[0-9]{1,20}", text) else 0


def _align_mounts(running: Settings, planned: Settings) -> None:
    """A container also has the volumes that its image declares, and the mounts of its `volumes_from`."""
    running.pop("Config.Volumes", None)  # each is among its mounts
    declared = planned.pop("Config.Volumes")
    for key in [key for key in running if key.startswith("Mounts.")]:
        mount = running[key]
        if key not in planned:
            is_declared = "Type=volume" in mount and key.removeprefix("Mounts.") in declared
            if is_declared or "Inherited=true" in mount:
                del running[key]
            continue
        source = _source(mount)
        is_anonymous_volume = "Type=volume" in mount and not _source(planned[key])
        if is_anonymous_volume or ("Type=bind" in mount and not is_system_path(source)):
            for side in (running, planned):
                side[key] = [word for word in side[key] if not word.startswith(("Source=", "Inherited="))]


def _source(mount: list[str]) -> str:
    return next((word.removeprefix("Source=") for word in mount if word.startswith("Source=")), "")


def _add_definitions(running: Settings, planned: Settings, container: OriginalContainer, model: Section) -> None:
    """Add the networks and volumes that Compose would create again. Docker chooses the addresses that nobody names."""
    for network in model["networks"].values():
        name = network["name"]
        if not network.get("external") and name in container.networks:
            wanted = translation.of_network(network)
            found = [word for word in container.networks[name] if word in wanted or not word.startswith(_OF_THE_HOST)]
            running[f"Network.{name}"] = found
            planned[f"Network.{name}"] = wanted
    mounts = {mount.volume: mount for mount in container.mounts if not is_anonymous(mount.volume)}
    for volume in model["volumes"].values():
        name = volume["name"]
        if not volume.get("external") and name in mounts:
            running[f"Volume.{name}"] = mounts[name].definition
            planned[f"Volume.{name}"] = translation.of_volume(volume)
            if mounts[name].path:  # it binds a directory
                for side in (running, planned):
                    side[f"Volume.{name}"] = [word for word in side[f"Volume.{name}"] if "Options.device=" not in word]
