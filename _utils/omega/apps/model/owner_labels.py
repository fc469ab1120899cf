"""
The labels `rpiomega.*` that an owner may write, and the checks that refuse one without effect. Pure functions.

Only a deployment checks an app's labels. One that has a mistyped label already must still start and be restored.
"""

from __future__ import annotations

import posixpath
from collections.abc import Collection, Iterator, Mapping
from typing import Any

from omega.apps.model import naming, ownership
from omega.apps.model.version import AppVersion
from omega.system import remote_placement, service_data

BACKUP = "rpiomega.backup"  # see omega.backup.modes
BACKUP_MODES = ("dump", "pause", "hot", "no")  # in order of precedence, if the containers of a volume disagree
DUMP = "rpiomega.backup.dump"
RESTORE = "rpiomega.backup.restore"
CHECK = "rpiomega.backup.check"
START = "rpiomega.backup.start"  # one of NO on any service: the drill does not start this app
NO = ("no", "false")
APP_DATA = (ownership.OWN, ownership.LIBRARY, *service_data.EXEMPTIONS)  # a stack has only the exemptions

# {section of a Compose file: {label: its values; none for free text}}
_VALID: dict[str, dict[str, tuple[str, ...]]] = {
    "services": {
        service_data.LABEL: (),
        BACKUP: BACKUP_MODES,
        DUMP: (),
        RESTORE: (),
        CHECK: (),
        START: (*NO, "yes", "true"),
        remote_placement.LABEL: (remote_placement.ALLOW,),
    },
    "volumes": {BACKUP: BACKUP_MODES},
}


def problems(model: Mapping[str, Any], data_kinds: Collection[str]) -> Iterator[str]:
    """Yield a message for each unknown label or value in a project, before rpiomega has added its own labels."""
    for section, valid in _VALID.items():
        for name, entry in model[section].items():
            for labels in (entry.get("labels") or {}, (entry.get("deploy") or {}).get("labels") or {}):
                for problem in _label_problems(labels, valid, data_kinds):
                    yield f"{section[:-1]} {name}: {problem}"


def _label_problems(
    labels: Mapping[str, str], valid: Mapping[str, Collection[str]], data_kinds: Collection[str]
) -> Iterator[str]:
    for key, value in labels.items():
        if key.lower().startswith("rpiomega.") and key not in valid:
            yield f"unknown label {key}; use one of {', '.join(valid)}"
        elif key == service_data.LABEL:
            yield from unknown_kinds(labels, data_kinds)
        elif valid.get(key) and value not in valid[key]:
            yield f"label {key}: unknown value {value!r}; use one of {', '.join(valid[key])}"


def unknown_kinds(labels: Mapping[str, str], kinds: Collection[str]) -> Iterator[str]:
    """Yield a message for each entry of a service's data label that has none of these kinds."""
    for kind, _ in service_data.exemptions(labels):
        if kind not in kinds:
            hint = f"use one of {', '.join(kinds)}, alone or as VALUE:PATH"
            yield f"label {service_data.LABEL}: unknown value {kind!r}; {hint}"


def unknown_mounts(labels: Mapping[str, str], targets: Collection[str], sources: Collection[str]) -> Iterator[str]:
    """Yield a message for each entry of a service's data label that names neither end of any of its mounts."""
    names = {posixpath.normpath(name) for name in (*targets, *sources) if name}
    hint = f"use one of {', '.join(sorted(targets))}" if targets else "it has none, so remove the entry"
    for _, name in service_data.exemptions(labels):
        if name and name not in names:
            yield f"label {service_data.LABEL}: the service has no mount {name!r}; {hint}"


def mount_problems(version: AppVersion, known_images: Collection[str]) -> Iterator[str]:
    """Yield the `unknown_mounts` of an app that has the volumes of some images. Any other may declare more."""
    for name, service in version.services.items():
        if service["image"] not in known_images:
            continue
        targets = version.mount_targets(name, {}) - {naming.GATE}
        sources = [mount["source"] for mount in service["volumes"] if mount["type"] == "bind"]
        keys = [mount["source"] for mount in service["volumes"] if mount["type"] == "volume"]
        sources += [version.compose["volumes"][key]["name"] for key in keys]
        for problem in unknown_mounts(service["labels"], targets, sources):
            yield f"service {name}: {problem}"
