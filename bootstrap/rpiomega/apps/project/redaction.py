"""Selects what may be shown of a Compose file. Any value may be a secret, so only those of known keys remain."""

from __future__ import annotations

import re
from typing import Any

from omega.system import mask, routes, service_data
from rpiomega.apps.project.compose import Project


def _shown(*keys: str) -> dict[str, Any]:
    return dict.fromkeys(keys, True)


# A rule is True for a value that is shown, a pattern that a shown value must match, or {key: rule} for a mapping or a
# list of mappings. Values without a rule are hidden.
_OTHER_KEYS = "*"
_SWITCH = re.compile("(?i)true|false")
_ID = re.compile(r"\d{1,5}")
_LOCALE = re.compile(r"C(\.UTF-8)?|[a-z]{2}_[A-Z]{2}(\.UTF-8)?")
_ENVIRONMENT = {
    **dict.fromkeys(("PUID", "PGID", "UID", "GID", "UMASK"), _ID),
    **dict.fromkeys(("LANG", "LC_ALL"), _LOCALE),
    "TZ": re.compile(r"UTC|[A-Z][a-z]+(/[A-Za-z_-]+){1,2}"),
    _OTHER_KEYS: _SWITCH,
}
_LABELS = {service_data.LABEL: True, _OTHER_KEYS: _SWITCH}
_SERVICE = {
    **_shown("image", "platform", "pull_policy", "container_name", "profiles", "depends_on", "links", "restart"),
    **_shown("ports", "expose", "network_mode", "dns", "volumes", "volumes_from", "tmpfs", "configs", "secrets"),
    **_shown("user", "group_add", "working_dir", "read_only", "init", "tty", "stdin_open", "stop_signal"),
    **_shown("privileged", "cap_add", "cap_drop", "devices", "device_cgroup_rules", "security_opt", "pid", "ipc"),
    **_shown("cpus", "cpu_shares", "mem_limit", "mem_reservation", "memswap_limit", "shm_size", "pids_limit"),
    **_shown("ulimits", "oom_score_adj", "stop_grace_period", "cgroup_parent"),
    "environment": _ENVIRONMENT,
    "labels": _LABELS,
    "networks": {_OTHER_KEYS: _shown("aliases", "ipv4_address", "priority")},
    "healthcheck": _shown("interval", "timeout", "retries", "start_period", "start_interval", "disable"),
    "logging": {"driver": True, "options": _shown("max-size", "max-file")},
    "deploy": {
        **_shown("mode", "replicas", "placement", "endpoint_mode", "restart_policy", "update_config"),
        "rollback_config": True,
        "resources": {_OTHER_KEYS: _shown("cpus", "memory", "pids")},
        "labels": _LABELS,
    },
    routes.EXTENSION: _shown("name", "port"),
}
_RESOURCE = {**_shown("name", "external", "driver"), "labels": _LABELS}
_PATH = re.compile(r"/(?!/)[^:@]*")  # unlike a share, which may have a login
_FILE = {
    **_shown("name", "version"),
    "services": {_OTHER_KEYS: _SERVICE},
    "volumes": {_OTHER_KEYS: {**_RESOURCE, "driver_opts": {"type": True, "o": re.compile("bind"), "device": _PATH}}},
    "networks": {_OTHER_KEYS: {**_RESOURCE, **_shown("internal", "attachable"), "ipam": _shown("config")}},
    "configs": {_OTHER_KEYS: {**_RESOURCE, "file": True}},
    "secrets": {_OTHER_KEYS: {**_RESOURCE, "file": True}},
}


def redacted(compose: dict[str, Any]) -> dict[str, Any]:
    """Return a Compose file with `mask.HIDDEN` in place of each value that is not known to be harmless."""
    return dict(_select(compose, _FILE))


def _select(value: Any, rule: Any) -> Any:
    if rule is True or value is None:
        return value
    if isinstance(rule, re.Pattern) and isinstance(value, str) and rule.fullmatch(value):
        return value
    if isinstance(rule, dict) and isinstance(value, list):
        return [_select(item, rule) for item in value]
    if isinstance(rule, dict) and isinstance(value, dict):
        return {_name(key): _select(item, rule.get(key, rule.get(_OTHER_KEYS))) for key, item in value.items()}
    return mask.HIDDEN


def _name(key: str) -> str:
    """Compose takes all of a mistyped `- NAME:VALUE` for a name."""
    return re.sub(r"(?s)([\s:]).+", rf"\1{mask.HIDDEN}", key)


def private_values(project: Project) -> list[str]:
    """Return the values of a project's variables that a diff of its Swarm services could show."""
    # A diff hides `environment`; images and names are public.
    services = [{**service, "environment": None, "image": None} for service in project.services.values()]
    text = "\n".join(mask.texts_in([services, project.model["volumes"], project.model["networks"]]))
    values = set(project.used_variables.values()) - {project.name, ""}
    return sorted(value for value in values if value in text)
