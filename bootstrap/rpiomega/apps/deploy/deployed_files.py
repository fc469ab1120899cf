"""Keeps an outdated copy of a project from undoing a deployment, as `apply` does for the site's own files.

The master has a digest of each file with which the last deployment began. `rpiomega.site.seen` knows which of them this
copy of the site has seen.
"""

from __future__ import annotations

import json
import uuid
from collections.abc import Mapping

from omega.apps.records import history, source_store
from omega.apps.records.record_store import DeploymentRecord
from omega.apps.records.source_store import SourceSummary
from omega.board.formula import site_tree
from omega.board.formula.site_tree import ABSENT
from omega.system import layout
from rpiomega.apps.deploy import stored_sources
from rpiomega.apps.deploy.stored_sources import StoredSources
from rpiomega.apps.project import sources
from rpiomega.apps.project.compose import Project
from rpiomega.errors import Refused
from rpiomega.remote import boundary
from rpiomega.remote.managers import connect_master
from rpiomega.remote.session import Session
from rpiomega.site import seen
from rpiomega.site.apps import ListedApp

# They are compared like files, under these names.
ENTRY = "its entry in the site file"
OTHER_INPUTS = "its large files or the shell's variables"
REMOVAL = "its removal"
MAX_SHOWN_FILES = 10


def digests_of(project: Project, entry: ListedApp | None) -> dict[str, str]:
    """Return {name: digest} of all that a `listing.located` project takes from this workstation."""
    stored = [path for path in sources.files_of(project) if project.site_path(path) or not project.site_folder]
    others = {OTHER_INPUTS: sources.digest_of(project, without=stored)}
    return _of_stored(stored_sources.collect(project), entry) | others


def _of_stored(stored: StoredSources, entry: ListedApp | None) -> dict[str, str]:
    digests = {path: site_tree.digest(file.content) for path, file in stored.files.items()}
    if entry:
        answers = entry.model_dump(exclude={"node", "allow"}, exclude_defaults=True)
        digests[ENTRY] = site_tree.digest(json.dumps(answers, sort_keys=True).encode())
    return digests


def require_seen(
    session: Session, project: Project, own: Mapping[str, str], summary: SourceSummary, record: DeploymentRecord | None
) -> None:
    """Raise Refused (``unseen_changes``) if these digests would undo a change that this copy of the site has not seen.

    The caller has read the master's `summary` and `record` under the lock of the app or stack.
    """
    if session.overwrite:
        return
    name = project.name
    if not all(map(stored_sources.is_safe, summary.files)):
        raise boundary.invalid(f"the source files of {name} have an invalid path")
    has_begun = not summary.digest and REMOVAL not in summary.files  # a first deployment that failed has no record
    if summary.files and (record or has_begun):
        unseen = seen.unseen(session.site_file, own, summary.files, name)
    elif record:
        unseen = _older_than_deployment(session, name, record)
    else:
        # In the site folder, a pull takes the entry away. Any other project stays as it was.
        was_deployed = bool(seen.versions_of(session.site_file, name).keys() - {REMOVAL})
        if ENTRY in own or (was_deployed and not project.site_folder):
            _require_removal_seen(session, name, summary)
        return
    if unseen:
        author = f" by {summary.author}" if summary.author else ""
        shown = ", ".join(unseen[:MAX_SHOWN_FILES])
        cause = f"{name} was last deployed{author}, with changes that this copy of the site has not seen: {shown}"
        fetch = f"rpiomega site add --from {session.site.master.address}"
        hint = f"run `git pull`; move away the files that git ignores, and run `{fetch}`; or undo them with --overwrite"
        raise Refused("unseen_changes", cause, hint)


def _require_removal_seen(session: Session, name: str, summary: SourceSummary) -> None:
    """Raise Refused if an app without a record was removed, and not by this copy of the site."""
    removal = summary.files.get(REMOVAL)
    if not removal and not summary.digest:  # an interrupted `rm` leaves the digest of the last deployment
        return
    if removal in seen.versions_of(session.site_file, name).get(REMOVAL, []):
        return
    author = f" by {summary.author}" if removal else ""
    hint = "to deploy it again, add --overwrite"
    if name in session.site.apps:
        hint = f"run `git pull`, or remove apps.{name} from the site file; {hint}"
    raise Refused("unseen_changes", f"{name} was removed{author}, and this copy of the site has not seen that", hint)


def _older_than_deployment(session: Session, name: str, record: DeploymentRecord) -> list[str]:
    """Without digests on the master, return the files that differ from its copies and were not edited since."""
    stored = stored_sources.read(connect_master(session), name)
    if not stored or not stored.entry:
        return []
    unseen = []
    for path, file in stored.files.items():
        own = session.site_file.parent / path
        if own.is_file() and own.stat().st_mtime < record.created and own.read_bytes() != file.content:
            unseen.append(path)
    return unseen


def begin(session: Session, name: str, own: Mapping[str, str], summary: SourceSummary) -> None:
    """Before a deployment: make these the master's digests. One that fails may still leave its version running.

    `deploy` without a file repeats it until `listing.remember` has been called.
    """
    if session.dry_run:
        return
    earlier = summary.files
    either = {path: [own.get(path, ABSENT), earlier.get(path, ABSENT)] for path in {*own, *earlier}}
    if not session.overwrite:  # after an interruption, the master has either
        seen.remember(session.site_file, either, name)
    connect_master(session).invoke(source_store.clear_digest, layout.SECRETS, name, dict(own), history.author())
    remember(session, name, own)


def record_removal(session: Session, name: str) -> None:
    """Replace the master's digests with the mark of a removal, which only this copy of the site has seen."""
    mark = {REMOVAL: uuid.uuid4().hex}
    remember(session, name, mark)
    connect_master(session).invoke(source_store.clear_digest, layout.SECRETS, name, mark, history.author())


def remember(session: Session, name: str, deployed: Mapping[str, str]) -> None:
    """Record that this copy of the site has seen these digests on the master."""
    seen.replace_all(session.site_file, {path: [digest] for path, digest in deployed.items()}, name)


def remember_fetched(session: Session, name: str, stored: StoredSources, entry: ListedApp | None) -> None:
    """Record those of the master's files that the site folder has now. `entry`: the master's, if it was taken."""
    versions = {}
    for path, digest in _of_stored(stored, entry).items():
        own = session.site_file.parent / path
        if path == ENTRY or (own.is_file() and site_tree.digest(own.read_bytes()) == digest):
            versions[path] = [digest]
    seen.remember(session.site_file, versions, name)
