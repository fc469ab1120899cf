"""`rpiomega site add --from`: copy the site from a running cluster's master to this workstation.

The master's answers are untrusted. Its site file must not choose a path on the workstation: `apply` would send the file
at that path to the master, and ssh would write host keys to it. So all paths are replaced.
"""

from __future__ import annotations

import contextlib
import shutil
from dataclasses import dataclass
from ipaddress import IPv4Address
from pathlib import Path

from omega.board.formula.installation import SITE_FILES, WIFI_SECRET
from omega.board.formula.site_files import SITE
from omega.board.salt.inventory import SERVED
from omega.board.salt.keys import read_host_keys
from omega.cluster.membership import Membership
from omega.system import files
from rpiomega.errors import Refused
from rpiomega.remote import boundary, known_hosts, reach
from rpiomega.remote.cloud import inventory
from rpiomega.remote.node import Node
from rpiomega.remote.session import Session
from rpiomega.remote.ssh import Pool, Remote, SshError
from rpiomega.setup import preflight
from rpiomega.setup.fetch_apps import fetch_apps
from rpiomega.setup.site_sync import SiteSync
from rpiomega.site import Site, document, load, selection
from rpiomega.site.board import Users
from rpiomega.site.load import parse
from rpiomega.site.selection import FETCHED

KNOWN_HOSTS = f"{FETCHED}/known_hosts"
NAME_TAKEN_HINT = "run the command in that folder to update it, choose another --name"


@dataclass(frozen=True)
class FetchRequest:
    """The arguments of `rpiomega site add --from`. Unset login settings are those of an existing site file.

    :param source: the master, as [USER@]HOST
    :param name: the name under which the site is registered; default: its current name, or that of its cluster
    :param force: replace an existing site file that has other settings
    """

    source: str
    name: str | None = None
    identity: Path | None = None
    port: int | None = None
    force: bool = False


def fetch_site(session: Session, request: FetchRequest) -> str:
    """Write the master's site to `session.site_file` and its folder, and register it; return its name.

    :raises Refused: ``not_master``; ``other_cluster``, ``differs``: an existing site file would be lost
    :raises SshError, SiteError: the master is unreachable, or a site file is invalid
    """
    path = session.site_file
    own_users = _own_users(path, request)
    user, _, host = request.source.rpartition("@")
    login = session.ssh_settings(own_users.model_copy(update={"admin": user or own_users.admin}))
    with Pool(login) as pool:
        master = pool.remote([host])
        membership = _read_membership(session, master)
        text = membership.site
        site = parse(text, Path(f"{host}:{selection.FILE_NAME}"), files=False)
        registered = selection.RegisteredSites.read()
        name = request.name or registered.name_of(path) or site.cluster
        registered.require_free(name, path, NAME_TAKEN_HINT)
        _require_replaceable(path, text, request.force)
        sync = SiteSync(session, membership)
        salt_files = _salt_files_to_fetch(path.parent, sync, membership, request.force)

        _take_site_file(session, master, site, text, own_users)
        sync.fetch(Node(master), [SITE, *salt_files])
        selection.register(name, path, NAME_TAKEN_HINT)

        inventory.refresh(session)  # finds the addresses of the cloud nodes
        # The master chooses the host names, so their keys must not get into a file that other connections use.
        if session.site.users.known_hosts == KNOWN_HOSTS:
            _store_host_keys(session, master)
    _print_destinations(session)
    return name


def fetch_changes(session: Session) -> bool:
    """Take the master's changes that this copy of the site has not seen; return whether there were any.

    :raises Refused: ``other_cluster``
    :raises SshError, SiteError: the master is unreachable, or its site file is invalid
    """
    master = session.master()
    membership = preflight.membership(master.remote)
    sync = SiteSync(session, membership)
    unseen = sync.unseen()
    if SITE in unseen:
        site = parse(membership.site, Path(f"{session.site.master.name}:{selection.FILE_NAME}"), files=False)
        _require_replaceable(session.site_file, membership.site, force=True)
        _take_site_file(session, master.remote, site, membership.site, session.site.users)
        del session.site  # it is read again
        _print_destinations(session)
    sync.fetch(master, unseen)
    return bool(unseen)


def _take_site_file(session: Session, master: Remote, site: Site, text: str, own_users: Users) -> None:
    """Write the master's site file, the files that it names and its apps, with this workstation's paths."""
    paths = _fetch_files(session, master, site, text)
    paths[document.IDENTITY] = own_users.identity
    paths[document.KNOWN_HOSTS] = own_users.known_hosts if session.site_file.exists() else KNOWN_HOSTS
    own = files.read(str(session.site_file)) or ""
    keeps_own = document.APPS in document.settings(own) and document.same_settings(own, text)
    text = fetch_apps(session, Node(master), own if keeps_own else text, keeps_own)
    _write_site_file(session, document.with_values(text, paths))


def _salt_files_to_fetch(folder: Path, sync: SiteSync, master: Membership, force: bool) -> list[str]:
    """Return the files of salt/ and pillar/ that differ, except those that were never sent."""
    unseen = sync.unseen()
    names = [name for name in sync.changed() if name in master.site_files or name in unseen]
    for name in names:
        if (folder / name).exists() and not force:
            hint = "add --force to replace it; a copy of your file is kept"
            raise Refused("differs", f"{folder / name} differs from the master's", hint)
    return names


def _own_users(path: Path, request: FetchRequest) -> Users:
    """Return this workstation's login settings: those of the request, of an existing site file, or the defaults."""
    users = load(path, files=False).users if path.exists() else Users()
    identity = str(request.identity.absolute()) if request.identity else users.identity
    return users.model_copy(update={"identity": identity, "port": request.port or users.port})


def _read_membership(session: Session, master: Remote) -> Membership:
    """Connect, and return the facts of a machine that serves a site file as a Salt master."""
    try:
        master.connect(0)
    except SshError as error:
        if error.kind == "auth":
            error.hint = (
                "check USER@ and --identity; to add your key, or after losing one: `rpiomega help access admins`"
            )
        raise
    session.say(f"{master.at} has the host key {', '.join(sorted(known_hosts.fingerprints(master)))}")
    membership = preflight.membership(master)
    if not membership.site:
        raise Refused("not_master", f"{master.at} is not the master of a cluster", _master_hint(membership))
    return membership


def _master_hint(membership: Membership) -> str:
    """Name the node's master. Only the user may follow that claim, because a worker could name any machine."""
    hint = "give --from the master's address"
    with contextlib.suppress(ValueError):
        hint += f", which this node says is {IPv4Address(membership.master)}"
    return hint


def _require_replaceable(path: Path, text: str, force: bool) -> None:
    if not path.exists():
        return
    own = path.read_text(encoding="utf-8")
    if document.settings(own).get("cluster") != document.settings(text).get("cluster"):
        raise Refused("other_cluster", f"{path} belongs to another cluster", "run the command in a new folder")
    if not (force or document.same_settings(own, text)):
        hint = "add --force to replace it; a copy of your file is kept"
        raise Refused("differs", f"{path} differs from the master's site file", hint)


def _fetch_files(session: Session, master: Remote, site: Site, text: str) -> dict[str, str]:
    """Download the files that the master's site file names; return key -> path on this workstation.

    A file that the existing site file has under the same name, outside FETCHED, is the owner's original and is kept.
    """
    folder = session.site_file.parent
    own_files = document.named_files(files.read(str(session.site_file)) or "")
    (folder / FETCHED).mkdir(mode=0o700, parents=True, exist_ok=True)
    selection.ignore_in_git(folder, (*selection.SECRET_FILES, f"/{FETCHED}/"))
    paths = {}
    for key, value in document.named_files(text).items():
        name = document.file_name(value)
        paths[key] = f"{FETCHED}/{name}"
        if not name or paths[key] == KNOWN_HOSTS:
            raise boundary.invalid(f"{key} has no usable file name")
        own = own_files.get(key, "")
        if own != paths[key] and document.file_name(own) == name and (folder / Path(own).expanduser()).exists():
            paths[key] = own
        elif key == WIFI_SECRET and not site.network.manage:
            session.say(f"{key}: the master has no copy; `network.manage` needs the secret in {paths[key]}")
        else:
            session.say(f"{key}: downloading {paths[key]}")
            is_served = key.startswith(document.CONSUL_ARCHIVE)
            source = f"{SERVED}/{Path(value).name}" if is_served else f"{SITE_FILES}/{key}"
            master.download(source, folder / paths[key])
    return paths


def _write_site_file(session: Session, text: str) -> None:
    path = str(session.site_file)
    if files.read(path) not in (None, text):
        copy = files.free_name(f"{path}.old")
        shutil.copy(path, copy)
        session.say(f"your previous site file is kept as {copy}")
    files.write(path, text)


def _store_host_keys(session: Session, master: Remote) -> None:
    """Store the nodes' host keys, which the master gets over Salt's authenticated connections."""
    site = session.site
    others = [name for name in site.nodes if name != site.master.name]
    host_keys = Node(master).query(read_host_keys, others) if others else {}
    host_keys[site.master.name] = [" ".join(key) for key in known_hosts.stored(master)]
    for name, node in site.nodes.items():
        # A worker's invalid answer must not keep the other nodes' keys from being stored.
        keys = [key for key in host_keys.get(name, []) if known_hosts.PUBLIC_KEY.fullmatch(key)]
        if keys:
            board = reach.board(session.pool, site, node)
            known_hosts.replace(board, keys[: known_hosts.MAX_HOST_KEYS])
            known_hosts.add_name(board, known_hosts.node_name(site.cluster, name))
        else:
            session.warn(f"warning: {name} did not report its host key; an unknown key is trusted at the first login")


def _print_destinations(session: Session) -> None:
    """Show where later commands send the user's login and secrets."""
    site = session.site
    for node in site.nodes.values():
        session.say(f"  {node.name:15}  {' -> '.join(node.destinations)}  {', '.join(node.roles)}")
    if site.b2.endpoint:
        session.warn(f"warning: b2.endpoint sends your B2 admin key to {site.b2.endpoint} instead of Backblaze")
