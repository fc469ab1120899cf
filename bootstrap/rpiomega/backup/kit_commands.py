"""Writes and checks the recovery kit, and downloads an earlier state of a repository with its key."""

from __future__ import annotations

import json
import re
import time
from pathlib import Path
from typing import Any

from omega.backup import backup_kit
from omega.backup.backup_secrets import BackupKit
from omega.repository import generations
from omega.repository.backup_disk import DiskLocation
from omega.system.files import replacing
from rpiomega.backup import kit as kits
from rpiomega.backup.account import kit_account
from rpiomega.backup.repositories import Repositories, open_repositories
from rpiomega.backup.targets import RepositoryError, TargetAccess, locate_disk
from rpiomega.errors import BadInput, ChecksFailed, NodeError, Refused
from rpiomega.output import report
from rpiomega.remote.session import Session
from rpiomega.site.selection import KIT_PREFIX


def render(session: Session) -> tuple[str, str]:
    """Return the kit's page, and its QR code as SVG."""
    session.require_backups()
    fields = kits.read_from_master(session.master().remote, session.site.master.name)
    formula = session.site.formula
    install = kits.install_instructions(formula.remote, formula.branch)
    return kits.render_page(fields, time.time(), install), kits.render_qr_code(fields)


def write(session: Session, path: Path | None, overwrite: bool) -> tuple[Path, Path]:
    """Write the page and the QR code with mode 0600; return their paths.

    :param path: of the page; None: rpiomega-kit-CLUSTER.txt
    :raises NodeError: a file exists, and `overwrite` is not set
    """
    page = path or Path(f"{KIT_PREFIX}{session.site.cluster}.txt")
    files = page, page.with_name(f"{page.name}.svg")
    for file in files:
        if file.exists() and not overwrite:
            raise NodeError(f"{file} already exists", "name another file with --out, or add --overwrite")
    for file, content in zip(files, render(session), strict=True):
        with replacing(str(file.absolute())) as stream:
            stream.write(content.encode())
    return files


def check(session: Session, kit: dict[str, Any], disk: DiskLocation | None = None) -> None:
    """Open every repository with the kit alone, then record the check on the master if it is reachable.

    :param disk: see `locate_disk`
    :raises NodeError: the disk is unavailable
    :raises ChecksFailed: a repository did not open
    :raises Refused: ``stale``: the master has a newer key, phrase or list of nodes
    """
    site = session.site if session.has_site_file else None
    with open_repositories(session, kit, site, locate_disk(kit, site, disk)) as repositories:
        session.say(f"opening the repositories of {report.count(len(kit['nodes']), 'node')} with {repositories.restic}")
        results = [
            _opens(session, repositories, target, node) for target in repositories.targets for node in kit["nodes"]
        ]
    if not all(results):
        raise ChecksFailed
    try:
        current = session.master().step(BackupKit(backup_kit.digest(kit), int(time.time())))
    except NodeError as error:
        session.say(f"cannot ask the master whether this kit is current: {error.message}")
        return
    if not current:
        missing = [name for name in session.site.backed_up if name not in kit["nodes"]]
        reason = f"it lacks {', '.join(missing)}" if missing else "its disk, key, phrase, master or nodes have changed"
        raise Refused("stale", f"this kit opens its repositories, but is stale: {reason}", "rpiomega backup kit")
    session.say(f"the kit is complete and current; {session.site.master.name} recorded the check")


def _opens(session: Session, repositories: Repositories, target: TargetAccess, node: str) -> bool:
    try:
        snapshots = repositories.snapshots_of(target, node)
    except RepositoryError as error:
        if error.kind == "no_repository" and node not in session.site.backed_up:  # see `rpiomega backup delete`
            session.say(f"{node}: has left the cluster, and has no repository {target.place}")
            return True
        session.warn(f"{error.subject}: {error.message}", f"  next: {error.hint}")
        return False
    session.say(f"{node}: the kit opens {report.count(len(snapshots), 'snapshot')} {target.place}")
    return True


def download_repository(
    session: Session, node: str, at: float, folder: Path, kit: dict[str, Any] | None
) -> dict[str, int]:
    """Download a node's repository as it was at a time. An interrupted download is resumed.

    :param at: seconds since 1970
    :param kit: None: use the master's key
    :return: ``files`` and ``bytes`` downloaded; ``later``: the number of newer file versions
    :raises NodeError: the folder has other content, or the repository did not exist at that time
    """
    if not re.fullmatch(r"[a-z0-9][a-z0-9-]*", node):
        raise BadInput(f"{node} is not a valid node name")
    kit = kit or kits.read_from_master(session.master().remote, session.site.master.name)
    if "bucket" not in kit:
        raise BadInput("only a bucket keeps deleted files", "for an earlier backup on the disk, restore with --at")
    account = kit_account(kit)
    bucket = kit["bucket"]
    marker = _start_download(folder, {"bucket": bucket, "node": node, "at": at})
    result = account.call(
        "fetch_at", f"bucket {bucket}", name=bucket, prefix=generations.prefix(node), at=at, folder=str(folder)
    )
    if not result["files"]:
        raise NodeError(f"the bucket had no files of {node} at that time", "choose a later time, or another node")
    marker.unlink()
    return result


def _start_download(folder: Path, request: dict[str, Any]) -> Path:
    """Create the folder; return the path of a marker beside it that exists until the download is complete."""
    if not folder.name:
        raise NodeError("cannot download into /", "name a new folder with --into")
    marker = folder.with_name(f"{folder.name}.partial")
    text = json.dumps(request)
    folder.mkdir(mode=0o700, parents=True, exist_ok=True)
    if any(folder.iterdir()) and not (marker.is_file() and marker.read_text() == text):
        raise NodeError(f"{folder} is not empty", "name a new folder with --into")
    marker.write_text(text)
    return marker
