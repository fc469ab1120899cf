"""Says where the data of each new mount of an app comes from. Changes nothing, and prints nothing."""

from __future__ import annotations

import os
import re
from collections.abc import Iterator, Mapping
from dataclasses import dataclass
from pathlib import Path

from omega.apps.model import ownership
from omega.apps.model.version import ONCE, AppVersion
from omega.apps.records.record_store import AppRecord
from omega.apps.run.preflight import NodeReport
from omega.system.service_data import within
from rpiomega.apps import locations
from rpiomega.apps.deploy.consent import Confirmation, InScript
from rpiomega.apps.locations import ServiceMount

# What a mount starts with. BLANK: nothing, and no sign that it should have more, as with a directory that is empty.
CONTENT, BLANK, MISSING = "content", "blank", "missing"
EMPTY = "STARTS EMPTY"
IMPORT_HINT = "if its data is on another machine: rpiomega import USER@HOST"
MAX_CONFIGURATION_FILES = 50
_PLACEHOLDERS = {".gitignore", ".gitkeep", ".keep"}  # git keeps no directory without a file
_CONFIGURATION = re.compile(r"^/etc/|(^|[/_.-])(conf|configs?|configuration|certs?|ssl|ini|toml|json|ya?ml|d)$", re.I)


@dataclass(frozen=True)
class Origin:
    """What a mount starts with: CONTENT, BLANK or MISSING; `text` says from where."""

    mount: ServiceMount
    start: str
    text: str
    local: Path | None = None


def review(
    record: AppRecord, old: AppVersion | None, sources: Mapping[str, Path | bytes], report: NodeReport
) -> list[Confirmation]:
    """Return the origin of each mount that `old` lacks, and the questions about them.

    The owner confirms that the app gets files that the node already has, and at a first deployment that some mounts
    have data while others are missing.

    :param sources: as `Conversion.sources`
    """
    version = record.version
    known = {mount.source for mount in locations.data_mounts(old)} if old else set()
    mounts = [mount for mount in locations.data_mounts(version) if mount.source not in known]
    origins = [_Finder(record, sources, report).origin_of(mount) for mount in mounts]
    table = [f"{'new mounts' if old else 'mounts'} of {version.name}:", *_table(origins)] if origins else []
    node_files = Confirmation("\n".join(_node_files(record, old, report)), in_script=InScript.GOES_ON, lines=table)
    if old:
        return [node_files, Confirmation(lines=list(_undeployed_changes(version, sources, report)))]
    return [node_files, _missing_data(version, origins)]


def _node_files(record: AppRecord, old: AppVersion | None, report: NodeReport) -> Iterator[str]:
    version = record.version
    uses = version.paths()
    earlier = old.paths() if old else {}
    allowed = {key.partition(":")[2].removesuffix(":ro") for key in record.permissions}
    for path in sorted((uses.keys() & report.found) - allowed):
        if uses[path] != "read-only" and earlier.get(path, "read-only") == "read-only":
            yield f"{version.name} can change and delete the files that {record.node} has in {path}"
        elif path in version.read_only_paths() and path not in earlier:
            yield f"{version.name} can read the files that {record.node} has in {path}"


def _missing_data(version: AppVersion, origins: list[Origin]) -> Confirmation:
    own = {claim.path for claim in ownership.claims_of(version) if claim.use == ownership.OWN}
    data = [origin for origin in origins if origin.mount.source in own]
    missing = _names([origin for origin in data if origin.start == MISSING])
    filled = _names([origin for origin in data if origin.start == CONTENT and not _is_configuration(origin, version)])
    if not missing:
        return Confirmation()
    statement = f"{version.name} has data in {filled}, but starts with nothing in {missing}" if filled else ""
    hint = f"if that is intended, add --yes; {IMPORT_HINT}"
    return Confirmation(statement, hint, InScript.NEEDS_YES_AND_WARNS, [f"  {IMPORT_HINT}"])


class _Finder:
    def __init__(self, record: AppRecord, sources: Mapping[str, Path | bytes], report: NodeReport) -> None:
        self.version = record.version
        self.node = record.node
        self.sources = sources
        self.report = report

    def origin_of(self, mount: ServiceMount) -> Origin:
        path = mount.source
        if not path.startswith("/"):
            is_found = path in self.report.found
            return Origin(mount, BLANK, f"found on {self.node}" if is_found else "provided by its driver or share")
        sent = [root for root in self.report.files_to_send if within(path, root) and root in self.sources]
        if sent:
            return self._copied(mount, sent[0])
        for volume in self.version.own_volumes():
            original = self.report.adopted.get(volume["name"])
            if original and volume["driver_opts"]["device"] == path:
                text = f"copied from volume {volume['name']} on {self.node}, which is kept as {original}"
                return Origin(mount, CONTENT, text)
        unused = f"; {self.sources[path]!s} is not copied" if path in self.report.kept_files else ""
        if self.report.contents.get(path):
            return Origin(mount, CONTENT, f"found on {self.node}{unused}")
        return Origin(mount, BLANK if path in self.report.contents else MISSING, EMPTY + unused)

    def _copied(self, mount: ServiceMount, root: str) -> Origin:
        source = self.sources[root]
        if isinstance(source, bytes):
            return Origin(mount, BLANK, "copied from the Compose file or its variables")
        local = Path(os.path.normpath(source / os.path.relpath(mount.source, root)))
        start = _start_of(local)
        if start != CONTENT:
            return Origin(mount, start, EMPTY)
        once = "once " if self.version.files[root].policy == ONCE else ""
        return Origin(mount, CONTENT, f"copied {once}from {local}", local)


def _start_of(path: Path) -> str:
    try:
        names = set(os.listdir(path))
    except FileNotFoundError:
        return MISSING
    except OSError:  # a file, or the directory of another user
        return CONTENT
    if names - _PLACEHOLDERS:
        return CONTENT
    return MISSING if names else BLANK


def _is_configuration(origin: Origin, version: AppVersion) -> bool:
    """A new project has its settings, too, so these do not show that it has run before."""
    file = version.files.get(origin.mount.source)
    if file and file.policy != ONCE:
        return True
    if not (_CONFIGURATION.search(origin.mount.written) or _CONFIGURATION.search(origin.mount.target)):
        return False
    count = sum(len(names) for _, _, names in os.walk(origin.local)) if origin.local else 0
    return count <= MAX_CONFIGURATION_FILES  # Home Assistant and others keep all their data in /config


def _names(origins: list[Origin]) -> str:
    return ", ".join(dict.fromkeys(origin.mount.written for origin in origins))


def _table(origins: list[Origin]) -> list[str]:
    targets = [f"{origin.mount.service}:{origin.mount.target}" for origin in origins]
    target_width = max(map(len, targets))
    source_width = max(len(origin.mount.written) for origin in origins)
    return [
        f"  {target:{target_width}}  {origin.mount.written:{source_width}}  {origin.text}"
        for target, origin in zip(targets, origins, strict=True)
    ]


def _undeployed_changes(version: AppVersion, sources: Mapping[str, Path | bytes], report: NodeReport) -> Iterator[str]:
    for path in sorted(sources.keys() & report.kept_files):
        is_directory = version.files[path].policy == ONCE
        file = locations.notation(version.name, f"{path}/FILE" if is_directory else path)
        yield f"warning: your changes to {sources[path]!s} are not deployed; use `rpiomega edit {file}`, or `cp`"
