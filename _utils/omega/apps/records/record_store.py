"""The record of an app or stack of `rpiomega deploy`: a private file on the master, which only managers receive."""

from __future__ import annotations

import contextlib
import glob
import os
import re
from collections.abc import Mapping
from dataclasses import asdict, dataclass, field
from typing import Any, Optional, Union

from omega.apps.model.version import AppVersion, WebPort
from omega.apps.records import placement_history
from omega.apps.records.proxied import ProxiedUrl
from omega.system import files, formats, layout, schema
from omega.system.errors import Refused

FOLDER = "stacks"  # in the master's secrets folder
# A stack's name prefixes its service names, which are DNS names.
NAME = re.compile(r"[a-z0-9]([a-z0-9_-]{0,61}[a-z0-9])?")
VERSIONED = "rpiomega.versioned"  # the label of a config or secret whose name ends with a digest of its content
DIGEST_LENGTH = 12  # hexadecimal digits
EXTERNAL = "rpiomega.external"  # the label of a service that lists its external volumes, separated by commas
ADDRESS_PERMISSION = "address:"  # the prefix of the permission for an app's address
PUBLIC_PERMISSION = "public:"  # the prefix of the permission for a public route
# With `minion_data_cache`, the master keeps each minion's last pillar (salt/pillar/__init__.py, PillarCache).
PILLAR_CACHE = "/var/cache/salt/master/pillar"
FAILURE_LOG = "/run/rpiomega/app-failure.log"  # written by omega.master.cluster
HISTORY_LENGTH = 50  # earlier records of an app, for `rpiomega rollback` and `restore app`
_VERSION_ID = re.compile("[0-9a-f]{1,64}")


class DamagedRecord(Refused):
    """A file of the master is unreadable. Like `formats.NewerFormat`, it is deliberately no ValueError."""

    def __init__(self, file: str, hint: str = "`rpiomega status` shows how to repair it") -> None:
        super().__init__("damaged_record", f"on the master, {file} is damaged", hint)


@dataclass(frozen=True)
class CommonRecord:
    """
    What the records of apps and stacks have in common.

    :param created: on the workstation, in seconds since 1970
    :param timeout: seconds to wait for the services
    :param private_values: the values of variables, to redact in results
    :param source: the path of the project's first file on the workstation; relative if it is in the site folder
    :param images: {image as the project names it: the same with its digest}, without those that were built
    :param ingress_option: the last value of `deploy --ingress`
    :param web_port: the port to which `deploy` has given the name of the app or stack
    :param pages: {name without .local: port} of the other pages that it has named
    :param permissions: what the owner has allowed; see rpiomega.apps.project.permissions
    """

    created: float
    timeout: int
    private_values: list[str] = field(default_factory=list, repr=False)
    source: str = ""
    images: dict[str, str] = field(default_factory=dict)
    ingress_option: str = ""
    web_port: Optional[WebPort] = None
    permissions: dict[str, str] = field(default_factory=dict)
    pages: dict[str, WebPort] = field(default_factory=dict)

    def to_text(self) -> str:
        """Return the record as JSON. It travels as one string, which Salt neither merges nor converts."""
        return formats.DEPLOYMENT.dumps(asdict(self), sort_keys=True)


@dataclass(frozen=True)
class StackRecord(CommonRecord):
    """
    All that the cluster needs to run a stack.

    :param compose: the Compose file for `docker stack deploy`, with every ``$`` escaped
    :param files: {file name: content in base64} of its configs and secrets
    :param with_registry_auth: send the deploying manager's registry credentials to the nodes
    """

    compose: dict[str, Any] = field(default_factory=dict, repr=False)
    files: dict[str, str] = field(default_factory=dict, repr=False)
    with_registry_auth: bool = False

    @property
    def services(self) -> dict[str, dict[str, Any]]:
        """The services of the project by name."""
        return dict(self.compose.get("services", {}))


@dataclass(frozen=True)
class AppRoutes:
    """
    The routes of an app. Their ports are those of its supervisor; see `AppVersion.forwards`.

    :param labels: Traefik's labels of all its services
    :param entries: the entries of `x-ingress` of all its services
    """

    labels: dict[str, str] = field(default_factory=dict, repr=False)
    entries: list[dict[str, Any]] = field(default_factory=list)


@dataclass(frozen=True)
class AppRecord(CommonRecord):
    """
    All that the cluster needs to run an app. `omega.apps.records.supervisor_service` derives its Swarm service.

    :param node: its node. A replicated app may have left it: its node label counts
    :param auto_update: the master updates this app by itself; see `omega.master.unattended`
    :param replaces_proxy: the ingress has the routes of the project's own proxy: `deploy --proxy ingress`
    :param update_key: the project's `x-update`. `deploy --update` holds until that changes
    :param proxied: its URLs at the owner's own reverse proxy
    """

    version: AppVersion = field(default_factory=lambda: AppVersion({}))
    node: str = ""
    routes: AppRoutes = field(default_factory=AppRoutes)
    auto_update: bool = False
    update_key: str = ""
    replaces_proxy: bool = False
    proxied: list[ProxiedUrl] = field(default_factory=list)

    @property
    def home(self) -> str:
        """The node of the current `placement_history.Assignment`."""
        return placement_history.MANAGERS if self.version.replicate else self.node

    @property
    def services(self) -> dict[str, dict[str, Any]]:
        """The services of the project by name."""
        return self.version.services


DeploymentRecord = Union[AppRecord, StackRecord]


def parse(text: str, name: str = "NAME") -> DeploymentRecord:
    """Return the record of `CommonRecord.to_text`. Raise DamagedRecord or NewerFormat, with its name."""
    file = path(layout.SECRETS, name)
    try:
        fields = formats.DEPLOYMENT.loads(text, f"on the master, {file}")
        is_app = isinstance(fields, dict) and "version" in fields
        record: DeploymentRecord = schema.decode(AppRecord if is_app else StackRecord, fields, "record")
    except ValueError:
        raise DamagedRecord(file) from None
    return record


def path(secrets: str, name: str) -> str:
    """Return the path of a stack's record in the secrets folder `secrets`."""
    return os.path.join(secrets, FOLDER, f"{name}.json")


def placement_history_path(secrets: str, name: str) -> str:
    """Return the path of the list of an app's nodes; see `omega.apps.records.placement_history`."""
    return os.path.join(secrets, FOLDER, f"{name}.placements")


def read_all(secrets: str) -> dict[str, str]:
    """Return {stack: record as text} for all records in the secrets folder. A damaged one may be empty."""
    records = {}
    with contextlib.suppress(FileNotFoundError):
        for file in sorted(os.listdir(os.path.join(secrets, FOLDER))):
            name, suffix = os.path.splitext(file)
            if suffix == ".json" and NAME.fullmatch(name) and (text := files.read(path(secrets, name))) is not None:
                records[name] = text if text.isascii() else ""  # as `to_text` is; Salt could not send other bytes
    return records


def parse_all(texts: dict[str, str]) -> dict[str, DeploymentRecord]:
    """Return the records of {name: text}. Raise as `parse`: an unreadable app must not count as absent."""
    return {name: parse(text, name) for name, text in texts.items()}


def intact(texts: dict[str, str]) -> dict[str, DeploymentRecord]:
    """Return the records without the damaged ones. Only for callers that decide nothing by an app's absence."""
    records = {}
    for name, text in texts.items():
        with contextlib.suppress(DamagedRecord):
            records[name] = parse(text, name)
    return records


def intact_apps(texts: dict[str, str]) -> dict[str, AppRecord]:
    """Return `intact` without the records of stacks."""
    return only_apps(intact(texts))


def damaged(texts: dict[str, str]) -> list[str]:
    """Return the names of the damaged records."""
    return sorted(texts.keys() - intact(texts).keys())


def only_apps(records: Mapping[str, DeploymentRecord]) -> dict[str, AppRecord]:
    """Return `records` without those of stacks."""
    return {name: record for name, record in records.items() if isinstance(record, AppRecord)}


def save(secrets: str, name: str, text: Optional[str]) -> None:
    """Replace a record, and add that of an app to its history. None deletes the record, and keeps the history."""
    record = parse(text, name) if text else None
    write(secrets, name, text)
    if isinstance(record, AppRecord):
        save_earlier(secrets, name, record)
        placement_history.add(placement_history_path(secrets, name), record.home, secrets)


def save_earlier(secrets: str, name: str, record: AppRecord) -> None:
    """Add the record of an app to its history only."""
    _add_to_history(secrets, name, record.version.id, record.to_text())


def write(secrets: str, name: str, text: str | None) -> None:
    """Replace a stack's record with a file that only the owner of the secrets folder can read; None deletes it."""
    folder = os.path.join(secrets, FOLDER)
    os.makedirs(folder, 0o700, exist_ok=True)
    files.inherit_owner(folder, secrets)
    if text is None:
        files.remove(path(secrets, name))
        files.sync_folder(folder)
    else:
        files.write(path(secrets, name), text, 0o600, secrets)


def history_path(secrets: str, name: str, version: str = "") -> str:
    """Return the path of an app's earlier record with this version ID; without one, the directory of all."""
    return os.path.join(secrets, FOLDER, f"{name}.history", version)


def delete_history(secrets: str, name: str) -> None:
    """Delete all earlier records of an app or stack, also from Salt's cache, which the next apply fills again."""
    files.remove_tree(os.path.dirname(history_path(secrets, name)))
    for cached in glob.glob(f"{PILLAR_CACHE}/*.p"):
        files.remove(cached)
    files.remove(FAILURE_LOG)  # a failed version may have printed its passwords


def read_earlier(secrets: str, name: str, version: str) -> Optional[AppRecord]:
    """
    Return the record of an app's version with this ID, which may come from a node; None if there is none.

    :raises DamagedRecord:
    """
    file = history_path(secrets, name, version)
    text = files.read(file) if _VERSION_ID.fullmatch(version) else None
    if text is None:
        return None
    try:
        return only_apps(parse_all({name: text})).get(name)
    except DamagedRecord:
        hint = f"rpiomega restore file MASTER:{file}; or delete it, and do without that version"
        raise DamagedRecord(file, hint) from None


def create_history(secrets: str, name: str) -> None:
    """Create the directory of an app's earlier records."""
    for folder in (os.path.join(secrets, FOLDER), history_path(secrets, name)):
        os.makedirs(folder, 0o700, exist_ok=True)
        files.inherit_owner(folder, secrets)


def _add_to_history(secrets: str, name: str, version: str, text: str) -> None:
    """Keep a copy of an app's record, and delete the oldest copies."""
    create_history(secrets, name)
    files.write(history_path(secrets, name, version), text, 0o600, secrets)
    copies = [entry for entry in os.scandir(history_path(secrets, name)) if _VERSION_ID.fullmatch(entry.name)]
    for entry in sorted(copies, key=os.path.getmtime)[:-HISTORY_LENGTH]:
        files.remove(entry.path)


def apps_on(records: dict[str, str], node: str) -> dict[str, str]:
    """Return {app: its version as text} for the apps of a node that are not replicated. `records`: of `read_all`."""
    versions = [record.version for record in intact_apps(records).values() if record.node == node]
    return {version.name: version.to_text() for version in versions if not version.replicate}


def replicated_apps(records: dict[str, str]) -> dict[str, str]:
    """Like `apps_on`, for the replicated apps. After a failover, their records name the wrong node."""
    versions = [record.version for record in intact_apps(records).values()]
    return {version.name: version.to_text() for version in versions if version.replicate}


def former_host_data(secrets: str, records: dict[str, str], node: str) -> dict[str, list[str]]:
    """Return {app that the first release has had on a node: its host data}, for `omega.apps.run.first_release`."""
    found = {}
    for name, text in records.items():
        first_list = os.path.join(secrets, FOLDER, name + placement_history.FIRST_SUFFIX)
        if f'"{node}"' in (files.read(first_list) or ""):
            found.update({app: record.version.host_data() for app, record in intact_apps({name: text}).items()})
    return found


def auto_updated(secrets: str) -> list[str]:
    """Return the apps that have unattended updates, or may have: those whose records are damaged."""
    texts = read_all(secrets)
    return [name for name, record in intact_apps(texts).items() if record.auto_update] + damaged(texts)


def is_versioned(name: str, stack: str) -> bool:
    """Return whether the name of a config or secret is one that `rpiomega deploy` generates for a stack."""
    return bool(re.fullmatch(rf"{re.escape(stack)}_.*-[0-9a-f]{{{DIGEST_LENGTH}}}", name))
