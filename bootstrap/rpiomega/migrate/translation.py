"""
Says with which settings Compose creates the container of a service. Pure functions.

The source is docker/compose, pkg/compose/create.go. The result has the form of `omega.apps.migrate.settings`.
"""

from __future__ import annotations

import posixpath
import re
from collections.abc import Iterator, Mapping
from decimal import Decimal
from typing import Any

from omega.apps.migrate import settings
from omega.apps.migrate.settings import Settings

Section = Mapping[str, Any]

# {key of a service: Docker's}, where the value stays as it is.
CONFIG = {
    "command": "Cmd",
    "domainname": "Domainname",
    "entrypoint": "Entrypoint",
    "hostname": "Hostname",
    "image": "Image",
    "labels": "Labels",
    "stdin_open": "OpenStdin",
    "stop_signal": "StopSignal",
    "tty": "Tty",
    "user": "User",
    "working_dir": "WorkingDir",
}
HOST_CONFIG = {
    "annotations": "Annotations",
    "cap_add": "CapAdd",
    "cap_drop": "CapDrop",
    "cgroup": "CgroupnsMode",
    "cgroup_parent": "CgroupParent",
    "cpu_count": "CpuCount",
    "cpu_period": "CpuPeriod",
    "cpu_quota": "CpuQuota",
    "cpu_rt_period": "CpuRealtimePeriod",
    "cpu_rt_runtime": "CpuRealtimeRuntime",
    "cpu_shares": "CpuShares",
    "cpuset": "CpusetCpus",
    "device_cgroup_rules": "DeviceCgroupRules",
    "dns": "Dns",
    "dns_opt": "DnsOptions",
    "dns_search": "DnsSearch",
    "group_add": "GroupAdd",
    "init": "Init",
    "ipc": "IpcMode",
    "isolation": "Isolation",
    "mem_limit": "Memory",
    "mem_reservation": "MemoryReservation",
    "mem_swappiness": "MemorySwappiness",
    "memswap_limit": "MemorySwap",
    "oom_kill_disable": "OomKillDisable",
    "oom_score_adj": "OomScoreAdj",
    "pid": "PidMode",
    "pids_limit": "PidsLimit",
    "privileged": "Privileged",
    "read_only": "ReadonlyRootfs",
    "runtime": "Runtime",
    "security_opt": "SecurityOpt",
    "shm_size": "ShmSize",
    "storage_opt": "StorageOpt",
    "sysctls": "Sysctls",
    "userns_mode": "UsernsMode",
    "uts": "UTSMode",
    "volume_driver": "VolumeDriver",
}
# The functions below translate these.
_CONVERTED = re.compile(
    "blkio_config|configs|container_name|cpu_percent|cpus|deploy|devices|environment|expose|external_links|extra_hosts"
    "|gpus|healthcheck|links|logging|mac_address|network_mode|networks|ports|restart|secrets|stop_grace_period|tmpfs"
    "|ulimits|volumes|volumes_from"
)
# These tell Compose what to do, and leave no trace in a container.
_OF_COMPOSE = re.compile(
    "attach|build|depends_on|develop|env_file|extends|label_file|platform|post_start|pre_stop|profiles|pull_policy"
    "|pull_refresh_after|scale|x-.*"
)
_BLKIO_RATES = {"read_bps": "ReadBps", "read_iops": "ReadIOps", "write_bps": "WriteBps", "write_iops": "WriteIOps"}
_RESTART_CONDITIONS = {"any": "always", "none": "no"}
NANOSECONDS = {"h": 3600 * 10**9, "m": 60 * 10**9, "s": 10**9, "ms": 10**6, "µs": 1000, "us": 1000, "ns": 1}


def of_service(service: Section, model: Section) -> Settings:
    """Return the settings that a service asks for. `model`: as `Project.model`. An unknown key gets its own name."""
    details = {"Config": _config(service), "HostConfig": _host_config(service), "Networks": _networks(service, model)}
    found = settings.flatten(details)
    for target, options in _mounts(service, model):
        found[f"Mounts.{posixpath.normpath(target)}"] = settings.of_mount(options)
    for key in service.keys() - CONFIG.keys() - HOST_CONFIG.keys():
        if not _CONVERTED.fullmatch(key) and not _OF_COMPOSE.fullmatch(key):
            found[key] = ["unknown"]
    return found


def count_of(service: Section) -> int:
    """Return how many containers a service has."""
    return int(service.get("scale", service.get("deploy", {}).get("replicas", 1)))


def _config(service: Section) -> dict[str, Any]:
    config: dict[str, Any] = {name: service.get(key) for key, name in CONFIG.items()}
    config["Env"] = [f"{key}={value}" for key, value in service.get("environment", {}).items() if value is not None]
    config["ExposedPorts"] = [*map(str, service.get("expose", [])), *_port_bindings(service)]
    config["StopTimeout"] = _nanoseconds(service.get("stop_grace_period", "")) // 10**9
    check = service.get("healthcheck", {})
    config["Healthcheck"] = {
        "Test": ["NONE"] if check.get("disable") else check.get("test"),
        "Retries": check.get("retries"),
    }
    for key in ("interval", "timeout", "start_period", "start_interval"):
        config["Healthcheck"][key.title().replace("_", "")] = _nanoseconds(check.get(key, ""))
    return config


def _nanoseconds(duration: str) -> int:
    """Convert a duration as Go prints it, such as 1m30s."""
    parts = re.findall(r"([0-9.]+)(h|ms|m|s|µs|us|ns)", duration)
    return int(sum(Decimal(number) * NANOSECONDS[unit] for number, unit in parts))


def _host_config(service: Section) -> dict[str, Any]:
    host = {name: service.get(key) for key, name in HOST_CONFIG.items()}
    host |= {key: value for key, value in _limits(service).items() if value}
    logging = service.get("logging", {})
    mode = service.get("network_mode", "")
    links = [*service.get("links", []), *service.get("external_links", [])]
    return host | {
        "DeviceRequests": list(_device_requests(service)),
        "Devices": [device for device in _devices(service) if device["PathOnHost"].startswith("/")],
        "ExtraHosts": [entry.replace("=", ":", 1) for entry in service.get("extra_hosts", [])],
        "Links": links,
        "LogConfig": {"Type": logging.get("driver"), "Config": logging.get("options")},
        "NetworkMode": mode if ":" in mode else "",
        "PortBindings": _port_bindings(service),
        "RestartPolicy": _restart_policy(service),
        "Tmpfs": dict(entry.partition(":")[::2] for entry in service.get("tmpfs", [])),
        "Ulimits": [_ulimit(name, limit) for name, limit in service.get("ulimits", {}).items()],
        "VolumesFrom": list(map(_donor, service.get("volumes_from", []))),
    }


def _limits(service: Section) -> dict[str, Any]:
    resources = service.get("deploy", {}).get("resources", {})
    limits = resources.get("limits", {})
    blkio = service.get("blkio_config", {})
    found = {
        "BlkioWeight": blkio.get("weight"),
        "BlkioWeightDevice": [_capitalized(entry) for entry in blkio.get("weight_device", [])],
        "CpuPercent": round(float(service.get("cpu_percent", 0)) * 100),
        "Memory": limits.get("memory"),
        "MemoryReservation": resources.get("reservations", {}).get("memory"),
        "NanoCpus": round(float(limits.get("cpus") or service.get("cpus", 0)) * 10**9),
        "PidsLimit": limits.get("pids"),
    }
    for key, name in _BLKIO_RATES.items():
        found[f"BlkioDevice{name}"] = [_capitalized(entry) for entry in blkio.get(f"device_{key}", [])]
    return found


def _capitalized(entry: Section) -> dict[str, Any]:
    return {key.capitalize(): value for key, value in entry.items()}


def _port_bindings(service: Section) -> dict[str, list[dict[str, str]]]:
    bindings: dict[str, list[dict[str, str]]] = {}
    for port in service.get("ports", []):
        binding = {"HostIp": port.get("host_ip", ""), "HostPort": str(port.get("published", ""))}
        bindings.setdefault(f"{port['target']}/{port.get('protocol', 'tcp')}", []).append(binding)
    return bindings


def _restart_policy(service: Section) -> dict[str, Any]:
    if policy := service.get("deploy", {}).get("restart_policy"):
        condition = policy.get("condition", "")
        return {"Name": _RESTART_CONDITIONS.get(condition, condition), "MaximumRetryCount": policy.get("max_attempts")}
    name, _, attempts = service.get("restart", "").partition(":")
    return {"Name": _RESTART_CONDITIONS.get(name, name), "MaximumRetryCount": attempts.lstrip("0")}


def _ulimit(name: str, limit: int | Section) -> dict[str, Any]:
    if isinstance(limit, Mapping):
        return {"Name": name, "Soft": limit.get("soft", 0), "Hard": limit.get("hard", 0)}
    return {"Name": name, "Soft": limit, "Hard": limit}


def _donor(entry: str) -> str:
    parts = entry.split(":")
    return f"container:{parts[1]}" if parts[0] == "container" and len(parts) > 1 else f"service:{parts[0]}"


def _devices(service: Section) -> Iterator[dict[str, str]]:
    for entry in service.get("devices", []):
        if isinstance(entry, str):  # before Compose 2.29
            entry = dict(zip(("source", "target", "permissions"), entry.split(":"), strict=False))
        yield {
            "PathOnHost": entry["source"],
            "PathInContainer": entry.get("target") or entry["source"],
            "CgroupPermissions": entry.get("permissions") or "rwm",
        }


def _device_requests(service: Section) -> Iterator[dict[str, Any]]:
    reserved = service.get("deploy", {}).get("resources", {}).get("reservations", {}).get("devices", [])
    gpus = [{**entry, "capabilities": [*entry.get("capabilities", []), "gpu"]} for entry in service.get("gpus", [])]
    for entry in (*reserved, *gpus):
        request = {"Driver": entry.get("driver"), "Count": entry.get("count"), "Options": entry.get("options")}
        yield {**request, "DeviceIDs": entry.get("device_ids"), "Capabilities": [entry.get("capabilities")]}
    if named := [device["PathOnHost"] for device in _devices(service) if not device["PathOnHost"].startswith("/")]:
        yield {"Driver": "cdi", "DeviceIDs": named}


def _networks(service: Section, model: Section) -> dict[str, dict[str, Any]]:
    if mode := service.get("network_mode"):
        return {} if ":" in mode else {"bridge" if mode == "default" else mode: {}}
    endpoints = {}
    for key, entry in service.get("networks", {}).items():
        entry = entry or {}
        addresses = {"IPv4Address": entry.get("ipv4_address"), "IPv6Address": entry.get("ipv6_address")}
        options = {**entry.get("driver_opts", {}), "com.docker.network.endpoint.ifname": entry.get("interface_name")}
        endpoints[model["networks"][key]["name"]] = {
            "Aliases": entry.get("aliases"),
            "DriverOpts": options,
            "GwPriority": entry.get("gw_priority"),
            "IPAMConfig": {**addresses, "LinkLocalIPs": entry.get("link_local_ips")},
        }
    return endpoints


def mac_addresses(service: Section) -> set[str]:
    """Return the MAC addresses that a service chooses."""
    entries = [service, *filter(None, service.get("networks", {}).values())]
    return {entry["mac_address"].lower().replace("-", ":") for entry in entries if entry.get("mac_address")}


def _mounts(service: Section, model: Section) -> Iterator[tuple[str, dict[str, Any]]]:
    """Yield (target, entry of HostConfig.Mounts). Compose copies a config or secret without a `file`."""
    for section, directory in (("configs", "/"), ("secrets", "/run/secrets")):
        for entry in service.get(section, []):
            if file := model[section][entry["source"]].get("file"):
                target = posixpath.join(directory, entry.get("target") or entry["source"])
                yield target, {"Type": "bind", "Source": posixpath.normpath(file), "ReadOnly": True}
    for entry in service.get("volumes", []):
        source = entry.get("source", "")
        if entry["type"] == "volume" and source:
            source = model["volumes"][source]["name"]
        elif entry["type"] == "bind":
            source = posixpath.normpath(source)
        bind = entry.get("bind", {})
        tmpfs = entry.get("tmpfs", {})
        options = {
            "Type": entry["type"],
            "Source": source,
            "ReadOnly": entry.get("read_only"),
            "BindOptions": {
                "Propagation": bind.get("propagation"),
                "NonRecursive": bind.get("recursive") == "disabled",
                "ReadOnlyNonRecursive": bind.get("recursive") == "writable",
                "ReadOnlyForceRecursive": bind.get("recursive") == "readonly",
            },
            "ImageOptions": {"Subpath": entry.get("image", {}).get("subpath")},
            "TmpfsOptions": {"SizeBytes": tmpfs.get("size"), "Mode": tmpfs.get("mode")},
            "VolumeOptions": {"Subpath": entry.get("volume", {}).get("subpath")},
        }
        yield entry["target"], options


def of_network(network: Section) -> list[str]:
    """Return `settings.of_network` for a project's definition."""
    names = {"subnet": "Subnet", "ip_range": "IPRange", "gateway": "Gateway", "aux_addresses": "AuxiliaryAddresses"}
    pools = network.get("ipam", {}).get("config", [])
    created = {
        "Driver": network.get("driver", "bridge"),
        "EnableIPv6": network.get("enable_ipv6"),
        "Internal": network.get("internal"),
        "IPAM": {"Config": [{name: pool.get(key) for key, name in names.items()} for pool in pools]},
        "Options": network.get("driver_opts"),
    }
    return settings.of_network(created)


def of_volume(volume: Section) -> list[str]:
    """Return `settings.of_volume` for a project's definition."""
    return settings.of_volume({"Driver": volume.get("driver", "local"), "Options": volume.get("driver_opts")})
