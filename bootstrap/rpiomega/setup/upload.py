"""What the master gets from the workstation: the files that the site file names, the formula and its settings."""

from __future__ import annotations

import functools
import shutil
import tempfile
from dataclasses import replace
from pathlib import Path
from typing import Any

from omega.agent.call import Call
from omega.agent.step import Step
from omega.backup.backup_secrets import RecoveryPhrase
from omega.board.docker import image_archive
from omega.board.formula.installation import CA_BUNDLE, WIFI_SECRET, InstallFormula
from omega.board.salt.inventory import Inventory, SaltSpec, ServedFile, read_inventory
from omega.board.salt.master import Master
from omega.board.salt.salt_onedir import AptRepository
from omega.system import files as core_files
from rpiomega.backup import phrase
from rpiomega.errors import NodeError
from rpiomega.remote.bulk import Row
from rpiomega.remote.session import Session
from rpiomega.remote.ssh import Remote
from rpiomega.setup import formula, static_address
from rpiomega.site import Site, salt_folders

INCOMING = "/srv/rpiomega/incoming"


def salt_spec(site: Site) -> SaltSpec:
    """Return the Salt release and source that the site selects."""
    return SaltSpec(site.salt.version, site.salt.source, AptRepository(**site.salt.repository.model_dump()))


def check_workstation(session: Session) -> None:
    """Raise NodeError if this machine lacks a program or a file that a bootstrap needs. Contacts no board.

    `Pool` looks for ssh, and loading the site file for the other files that it names.
    """
    if not shutil.which("ssh-keygen"):
        raise NodeError("the ssh-keygen command is missing on this machine", "install openssh-client")
    _backup_copies(session)
    salt_folders.read_checked(session.site_file.parent)
    if not session.site.formula.remote:
        formula.find()


def inventory_call(session: Session) -> Call[Inventory]:
    """Return the step that reads which uploads the master already has."""
    site = session.site
    return Call.of(read_inventory, salt_spec(site), list(served_files(session).values()), site.formula.branch)


def master_steps(site: Site, inventory: Inventory) -> list[Step[Any]]:
    """Return the steps that configure the Salt master, including the managers' peer permissions."""
    steps: list[Step[Any]] = [Master(inventory.salt.kind, [node.name for node in site.managers])]
    if site.backup.disk:
        steps.append(RecoveryPhrase(phrase.generate()))
    return steps


def served_files(session: Session) -> dict[Path, ServedFile]:
    """Return the large files that the master serves to all nodes, by their path on the workstation."""
    files = {}
    for name in session.site.consul.archives.values():
        path = session.site_file.parent / Path(name).expanduser()
        status = path.stat()
        files[path] = ServedFile(path.name, _sha256(path, status.st_mtime_ns), status.st_size)
    return files


def check_consul_archive(session: Session, architecture: str) -> None:
    """Raise NodeError if the site has Consul archives, but none with an image for a node's Debian `architecture`."""
    archives = session.site.consul.archives
    if not archives:
        return
    name = archives.get(("consul", "archive")) or archives.get(("consul", "archive", architecture))
    if not name:
        raise NodeError(f"consul.archive has no file for {architecture}", image_archive.hint(architecture), "site")
    if problem := image_archive.mismatch(str(session.site_file.parent / Path(name).expanduser()), architecture):
        raise NodeError(f"consul.archive: {name} {problem}", image_archive.hint(architecture), "site")


@functools.cache
def _sha256(path: Path, _mtime_ns: int) -> str:
    """Return a file's checksum, computed once for each modification time: a run needs it twice."""
    return core_files.sha256(str(path))


def ca_bundle(session: Session) -> str:
    """Return the content of the site's `sources.ca_bundle`, or ""."""
    name = session.site.sources.ca_bundle
    path = session.site_file.parent / Path(name).expanduser()
    return path.read_text(encoding="utf-8", errors="replace") if name else ""  # its comments may not be UTF-8


def _backup_copies(session: Session) -> dict[str, str]:
    """Return the small files that the site file names, for the master's backup. For Wi-Fi, only the derived key."""
    site = session.site
    wifi = static_address.wifi_settings(site, session.site_file.parent) if site.network.manage else None
    texts = {CA_BUNDLE: ca_bundle(session), WIFI_SECRET: wifi.psk if wifi else ""}
    return {key: text for key, text in texts.items() if text}


def formula_step(session: Session, remote: Remote, row: Row, inventory: Inventory) -> InstallFormula:
    """Upload the large files that the master lacks, unless this is a dry run; return the step that installs everything.

    :param inventory: the result of `inventory_call` on the master
    """
    source = session.site.formula
    files = []
    for path, file in served_files(session).items():
        if file.name in inventory.files and not session.dry_run:
            row.start(f"sending {file.name}")
            file = replace(file, incoming=f"{INCOMING}/{file.name}")
            remote.upload(path, file.incoming)
        files.append(file)
    signers = list(source.signers) if source.remote else []
    step = InstallFormula(source.branch, source.remote, signers, files=files, named=_backup_copies(session))
    if source.remote:
        return step
    own = formula.find()
    if own.dirty:
        row.notes.append("the formula has uncommitted changes: the master gets the last commit")
    step = replace(step, commit=own.commit)
    if inventory.formula != own.commit and not session.dry_run:
        step = replace(step, bundle=f"{INCOMING}/formula.bundle")
        with tempfile.TemporaryDirectory(prefix="rpiomega-") as folder:
            remote.upload(own.bundle(Path(folder), source.branch), step.bundle)
    return step
