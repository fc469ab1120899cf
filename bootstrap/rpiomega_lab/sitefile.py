"""Generates the site file of a lab."""

from __future__ import annotations

import json
import sys
from typing import Any

import yaml

from omega.system import layout
from rpiomega.backup.restic_program import DEBIAN_MIRROR, debian_mirror
from rpiomega.remote import admins
from rpiomega_lab import b2_container, cache, ingress, machine, registry
from rpiomega_lab.engine import LabError
from rpiomega_lab.state import Lab

MANAGERS = 3
_ABSENT = object()


def roles(position: int, total: int) -> list[str]:
    """Return the roles of a node: three managers from three nodes on, else the master alone."""
    if position == 0:
        return ["master", "manager"]
    return ["manager"] if total >= MANAGERS and position < MANAGERS else ["worker"]


def write(
    lab: Lab, consul: dict[str, Any] | None = None, repositories: dict[str, dict[str, str]] | None = None
) -> None:
    """Write the lab's site.sls, keeping the owner's additions, changes and deletions.

    :param consul: the `consul` section (image, archive)
    :param repositories: section (docker, salt) -> its `repository`
    """
    repositories = repositories or {}
    names = lab.node_names()
    # "auto" is an owner's default, but would silently choose pip if the real repository is unreachable.
    salt_source = "auto" if "salt" in lab.vendor else lab.salt
    content: dict[str, Any] = {
        "cluster": lab.name,
        "nodes": {
            name: {
                "host": lab.leased_address(name),
                "address": lab.node_address(name),
                "roles": roles(position, len(names)),
            }
            for position, name in enumerate(names)
        },
        "network": {
            "prefix": int(lab.subnet.partition("/")[2]),
            "gateway": lab.address(1),
            "dns": [lab.address(2)],
        },
        "users": {
            "admin": "pi",
            "authorized_keys": admins.own_keys(lab.key),
            "identity": str(lab.key),
            "known_hosts": str(lab.known_hosts),
        },
        "salt": {"version": "3008", "source": salt_source},
        "docker": {"source": lab.docker},
        "sources": cache.sources(lab),
    }
    for part, repository in repositories.items():
        content[part]["repository"] = repository
    for name, arch in lab.machines.items():
        if "docker" in repositories and arch in machine.foreign_architectures(lab):
            content["nodes"][name]["docker"] = {"source": "distribution"}  # the stand-in has only native packages
    if debian_mirror() != DEBIAN_MIRROR:  # mmdebstrap adds the security archive only to its default mirror
        content["upgrades"] = {"security": False}
    if lab.b2:
        content["b2"] = {"endpoint": b2_container.endpoint(lab)}
    if lab.ingress:
        content["ingress"] = {"address": lab.address(ingress.HOST)}
    if consul:
        content["consul"] = consul
    if lab.registry:
        content["docker"]["mirrors"] = [registry.url(lab)]
        # With the containerd image store, Docker 26 speaks HTTPS to a mirror unless its host and port are listed here.
        content["docker"]["insecure_registries"] = [registry.url(lab).removeprefix("http://")]
    record = lab.folder / "site-generated.json"
    previous = json.loads(record.read_text()) if record.exists() and lab.site_file.exists() else {}
    if content != previous:
        update(lab, content, previous)
    record.write_text(json.dumps(content, indent=1) + "\n")


def update(lab: Lab, settings: dict[str, Any], previous: dict[str, Any] | None = None) -> None:
    """Merge settings into the lab's site file. Values that the owner has changed take precedence.

    The file is only written if a value changes; it then loses its comments.

    :param settings: the mapping below `rpiomega:`
    :param previous: the settings of the last call, the base of the three-way merge
    :raises LabError: if the file is not a valid site file
    """
    try:
        current = dict(yaml.safe_load(lab.site_file.read_text())["rpiomega"]) if lab.site_file.exists() else {}
    except (yaml.YAMLError, KeyError, TypeError, ValueError):
        hint = f"see `rpiomega check --site {lab.site_file}`, or delete the file to get a new one"
        raise LabError(f"{lab.site_file} cannot be read", hint) from None
    merged = _merge(previous or {}, settings, current)
    if merged != current:
        header = f"# Site file of lab `{lab.name}`. `rpiomega lab up` keeps your changes.\n"
        # The default width folds an SSH key, and the guides say to move its line.
        lab.site_file.write_text(header + yaml.safe_dump({"rpiomega": merged}, sort_keys=False, width=sys.maxsize))


def _merge(base: Any, ours: Any, theirs: Any) -> Any:
    """Return the three-way merge of two values, _ABSENT for none; in a conflict `theirs` wins."""
    if theirs == base:
        return ours
    if not (isinstance(ours, dict) and isinstance(theirs, dict)):
        return theirs
    sides = (base if isinstance(base, dict) else {}, ours, theirs)
    merged = {key: _merge(*(side.get(key, _ABSENT) for side in sides)) for key in theirs | ours}
    return {key: value for key, value in merged.items() if value is not _ABSENT}


def alert_url_script(name: str, url: str) -> str:
    """Return a script that writes a receiver's URL to the master's file `name`. As with sudoedit, its owner stays."""
    path = f"{layout.SECRETS}/monitoring/{name}"
    return f"test -e {path} || install -D -m 600 /dev/null {path}; echo {url} > {path}"
