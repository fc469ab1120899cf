"""
The version of each kind of file and record that outlives a command.

A writer adds the key ``format`` with `Format.dumps` or `Format.stamp`. A reader calls `Format.loads` or `Format.read`,
which convert earlier versions and refuse later ones. The first release wrote no such key.

docs/reference/formats.md lists the formats, and CONTRIBUTING.md says how to change one.
"""

from __future__ import annotations

import json
import os
from collections.abc import Callable
from dataclasses import dataclass
from typing import Any

from omega.system import compose_file, service_data
from omega.system.errors import Refused

KEY = "format"
HINT = "install the latest rpiomega (`rpiomega help nodes upgrade`); if the cluster is older, then run `rpiomega apply`"


class NewerFormat(Refused):
    """
    A later release has written the content, which must be neither replaced nor deleted.

    This is deliberately no ValueError: readers take that for damage, and many then start afresh.
    """

    def __init__(self, message: str, hint: str = HINT) -> None:
        super().__init__("newer_format", message, hint)


@dataclass(frozen=True)
class Format:
    """
    A kind of stored content.

    :param name: as in the documentation, and in the folder of its samples
    :param upgrades: the functions that convert the content of version 1 to version 2, of 2 to 3, and so on
    :param envelope: for a list, or a mapping with arbitrary keys: the key under which it is stored beside KEY
    :param unstamped: converts content without KEY to version 1, which it may have already
    """

    name: str
    upgrades: tuple[Callable[[Any], Any], ...] = ()
    envelope: str = ""
    unstamped: Callable[[Any], Any] | None = None

    @property
    def version(self) -> int:
        """The version that this release writes."""
        return len(self.upgrades) + 1

    def stamp(self, content: Any) -> dict[str, Any]:
        """Return the JSON object to store: `content` with its version."""
        fields = {self.envelope: content} if self.envelope else content
        return {KEY: self.version, **fields}

    def read(self, stored: Any, source: str) -> Any:
        """
        Return the content of a stored JSON value, converted to the present version. The caller validates it.

        :param source: the file or key, for the error
        :raises NewerFormat: a later release has written it
        :raises ValueError: it is too damaged to be converted
        """
        content = stored
        conversions = self.upgrades
        if isinstance(stored, dict) and type(stored.get(KEY)) is int:
            version = stored[KEY]
            if version > self.version:
                versions = f"it has format {version}, and this release reads up to format {self.version}"
                raise NewerFormat(f"{source} was written by a newer rpiomega: {versions}")
            fields = _without(stored, KEY)
            content = fields.get(self.envelope) if self.envelope else fields
            conversions = self.upgrades[version - 1 :]
        elif isinstance(stored, dict) and self.unstamped:
            conversions = (self.unstamped, *self.upgrades)
        try:
            for convert in conversions:
                content = convert(content)
        except (AttributeError, LookupError, TypeError):
            raise ValueError(f"{source} is damaged") from None
        return content

    def dumps(self, content: Any, **options: Any) -> str:
        """Return the result of `stamp` as text. The options are those of `json.dumps`."""
        return json.dumps(self.stamp(content), **options)

    def loads(self, text: str | bytes, source: str) -> Any:
        """Like `read`, for text. Raise ValueError if that is not JSON."""
        return self.read(json.loads(text), source)


def _without(fields: dict[str, Any], *keys: str) -> dict[str, Any]:
    return {key: value for key, value in fields.items() if key not in keys}


def _with_defaults(content: Any) -> Any:
    """The next version only has more fields, which an earlier release would take for damage."""
    return content


# -- what the first release stored -------------------------------------------------------------------------


def _first_site(site: dict[str, Any]) -> dict[str, Any]:
    """Drop the keys that no longer have an effect. The schema reports a section of the wrong type."""
    site = dict(site)
    if isinstance(site.get("consul"), dict):
        site["consul"] = _without(site["consul"], "ready_timeout")
    if isinstance(site.get("swarm"), dict):
        site["swarm"] = _without(site["swarm"], "readdress")
        if isinstance(site["swarm"].get("spec"), dict):
            site["swarm"]["spec"] = _without(site["swarm"]["spec"], "election_tick")
    return site


def _first_deployment(record: dict[str, Any]) -> dict[str, Any]:
    """Apps and stacks had one kind of record, in which an app's routes were a part of its supervisor's stack."""
    if not {"compose", "version"} <= record.keys():
        return record
    if record["version"] is None:
        return _without(record, "version", "node", "auto_update", "update_key")
    supervisor = compose_file.unescaped(record["compose"])["services"]["supervisor"]
    labels = _without(supervisor["deploy"]["labels"], "rpiomega.supervisor", "rpiomega.services", "rpiomega.address")
    return {
        **_without(record, "compose", "files", "with_registry_auth"),
        "version": _first_app_version(record["version"]),
        "routes": {"labels": labels, "entries": supervisor.get("x-ingress", [])},
    }


def _first_app_version(version: dict[str, Any]) -> dict[str, Any]:
    """The label `shared` kept a path out of the backups. `AppVersion.uses` remembers that."""
    if "uses" in version:
        return version
    compose = version["compose"]
    uses = {}
    for service in compose["services"].values():
        for mount in service["volumes"]:
            path = source = mount.get("source", "")
            if mount["type"] == "volume":
                path = service_data.bound_folder(compose["volumes"][source].get("driver_opts", {}))
                source = compose["volumes"][source]["name"]
            if path and service_data.exemption(service["labels"], source, mount["target"]) == service_data.SHARED:
                uses[path] = service_data.SHARED
    return {**version, "uses": uses}


def _first_checkpoint(checkpoint: dict[str, Any]) -> dict[str, Any]:
    """A copy was in APP.checkpoints, from where `omega.apps.run.first_release` moves it to APP.kept."""
    if "is_failed" not in checkpoint:
        return checkpoint
    converted = _without(checkpoint, "is_failed")
    converted["reason"] = "failed" if checkpoint["is_failed"] else "before-update"
    if checkpoint["kind"] == "copy" and checkpoint["location"]:
        folder = os.path.realpath(checkpoint["location"].replace(".checkpoints/", ".kept/"))
        converted.update(location=folder, folders={tree["path"]: folder for tree in checkpoint["trees"]})
    return converted


def _first_release_journal(journal: dict[str, Any]) -> dict[str, Any]:
    converted = dict(journal)
    for key in journal.keys() & {"previous", "version"}:
        converted[key] = _first_app_version(journal[key])
    if journal.get("checkpoint"):
        converted["checkpoint"] = _first_checkpoint(journal["checkpoint"])
    return converted


# -- conversions to later versions -------------------------------------------------------------------------


def _journal_of_swaps(journal: dict[str, Any]) -> dict[str, Any]:
    """Version 1 was of one volume, whose data was renamed whole, or else by a list of `moves`."""
    if "inode" not in journal:  # it was still downloading
        return {"begun": journal["begun"], "volumes": {}, "swaps": [], "leftovers": journal["staging"]}
    made = journal["made"]
    data = journal["data"]
    kept = journal["kept"] or f"{data}.before-restore-empty"
    swaps = [_swap(made, data, kept, journal["inode"])]
    if "moves" in journal:
        swaps = []
        for source, target in journal["moves"]:
            if service_data.within(source, made):
                swaps.append(_swap(source, target, kept + target.removeprefix(data)))
            else:
                swaps.append(_swap("", source, target))
    volumes = {journal["volume"]: data}
    return {"begun": journal["begun"], "volumes": volumes, "swaps": swaps, "leftovers": [journal["staging"]]}


def _swap(new: str, path: str, old: str, inode: int = 0) -> dict[str, Any]:
    paths = {"new": new, "path": path, "old": old}
    return {"inode": inode, **{key: _in_real_directory(value) for key, value in paths.items()}}


def _in_real_directory(path: str) -> str:
    return path and os.path.join(os.path.realpath(os.path.dirname(path)), os.path.basename(path))


# -- the formats -------------------------------------------------------------------------------------------

# On the workstation, or on paper.
SITE = Format("site", unstamped=_first_site)
SITE_LIST = Format("site-list")
PENDING_SETUP = Format("pending-setup", (_with_defaults,))
RECOVERY_KIT = Format("recovery-kit")
MASTER_ARCHIVE = Format("master-archive")

# On the master.
DEPLOYMENT = Format("deployment", (_with_defaults, _with_defaults), unstamped=_first_deployment)
APP_HISTORY = Format("app-history", (_with_defaults,), envelope="entries")
PLACEMENT_HISTORY = Format("placement-history", envelope="assignments")
SOURCES = Format("sources")
SOURCES_SUMMARY = Format("sources-summary", (_with_defaults,))
BUILT_IMAGES = Format("built-images", envelope="tags")
UNATTENDED_JOURNAL = Format("unattended-journal")
UPGRADE_JOURNAL = Format("upgrade-journal")
EVICTION = Format("eviction")
REVOKED_KEYS = Format("revoked-keys", envelope="digests")
TUNNEL_PEER = Format("tunnel-peer")
BUCKET = Format("bucket")
GENERATIONS = Format("generations")
SEEN_SNAPSHOTS = Format("seen-snapshots", envelope="repositories")

# On each node.
APP_VERSION = Format("app-version", unstamped=_first_app_version)
DATA_STATE = Format("data-state")
RELEASE_JOURNAL = Format("release-journal", (_with_defaults,), unstamped=_first_release_journal)
IMPORT_JOURNAL = Format("import-journal", (_with_defaults,))
CHECKPOINT = Format("checkpoint", unstamped=_first_checkpoint)
RESTORE_JOURNAL = Format("restore-journal", (_journal_of_swaps,))
BACKUP_STATE = Format("backup-state")
BACKUP_REQUEST = Format("backup-request")
KNOWN_REPOSITORIES = Format("known-repositories", envelope="urls")
SNAPSHOT_INVENTORY = Format("snapshot-inventory", envelope="repositories")
DOCKER_SETTINGS = Format("docker-settings")

# In Consul.
SWARM = Format("swarm")
MAINTENANCE = Format("maintenance")
REPLICA = Format("replica")
DEPLOYMENT_TIME = Format("deployment-time")

# In each backup.
MANIFEST = Format("manifest")
