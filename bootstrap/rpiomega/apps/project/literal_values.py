"""Tells whether a Compose file may be shared. Any value may be a password, so only its place in the file counts."""

from __future__ import annotations

import re
from collections.abc import Iterator
from typing import Any

import yaml

# The places that have names, paths and numbers. An extension such as x-defaults counts as a service, but not x-jobs.
_OF_A_SERVICE = (
    "cap_.*|cgroup.*|configs|container_name|cpu.*|depends_on|device.*|dns.*|domainname|env_file|expose|extends"
    "|external_links|extra_hosts|group_add|hostname|image|init|ipc|label_file|links|mac_address|mem.*|network_mode"
    "|networks|oom_.*|pid|pids_limit|platform|ports|privileged|profiles|pull_policy|read_only|restart|runtime|scale"
    "|secrets|security_opt|shm_size|stdin_open|stop_.*|sysctls|tmpfs|tty|ulimits|user|volumes|volumes_from|working_dir"
    "|build$|build/(context|dockerfile|target)|deploy/(?!labels).*|healthcheck/(?!test).*|logging/(driver|options/max-.*)"
    "|x-ingress$|x-ingress/(name|port|public|scheme|tls)|environment/(TZ|P?[UG]ID)|labels/rpiomega.backup"
    "|x-behind-proxy$|x-behind-proxy/(app|urls)"
)
_PLAIN_PLACE = re.compile(
    rf"(name|version|include|x-address|x-replicate|x-update|(services/[^/]+|x-(?!jobs/)[^/]+)/({_OF_A_SERVICE})"
    r"|(configs|secrets)/[^/]+/(environment|file|name)|(networks|volumes)/[^/]+/(driver|ipam|name)"
    r"|volumes/[^/]+/driver_opts/(device|type))(/.*)?"
)
_BARE_URL = re.compile(r"https?://[a-z0-9.-]+/?")  # any other URL may have a login or a token
_ASSIGNMENTS = ("annotations", "args", "environment", "labels")  # each entry of such a list is NAME or NAME=VALUE
_ASSIGNMENT = re.compile(r"[^\s:=]+(=|$)")  # not the mistyped NAME:VALUE
_NO_VALUE = re.compile(r"(?i)true|false|null|~|(\$[a-z_]\w*|\$\{\w+(:?-|:?\?[^}]*)?\})*")
_DISABLED_SETTING = re.compile(r"(?m)(^|\s)#(.*[:=]|[ #]*- )")  # a key, a variable, or an item of a list


def are_in(content: bytes) -> bool:
    """Return whether a Compose file has a value of its own, as in `environment` or `command`, or in a comment."""
    text = content.decode(errors="replace")
    try:
        documents = list(yaml.load_all(text, yaml.BaseLoader))
    except yaml.YAMLError:
        return True
    for document in documents:
        for place, value in _scalars(document, []):
            is_proxied_name = "x-behind-proxy" in place and _BARE_URL.fullmatch(value)
            is_plain = _PLAIN_PLACE.fullmatch("/".join(place)) and (is_proxied_name or "://" not in value)
            if not is_plain and not _NO_VALUE.fullmatch(value):
                return True
    return bool(_DISABLED_SETTING.search(text))


def _scalars(value: Any, place: list[str]) -> Iterator[tuple[list[str], str]]:
    """Yield each text with the keys that lead to it."""
    if isinstance(value, dict):
        for key, item in value.items():
            yield from _scalars(item, place if key == "<<" else [*place, key.replace("/", "_")])
    elif isinstance(value, list):
        for item in value:
            if place and place[-1] in _ASSIGNMENTS and isinstance(item, str) and _ASSIGNMENT.match(item):
                item = dict([item.partition("=")[::2]])
            yield from _scalars(item, place)
    else:
        yield place, value
