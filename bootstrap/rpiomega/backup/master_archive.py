"""Saves the master archive, and loads it for `rpiomega replace` and `rpiomega restore cluster`."""

from __future__ import annotations

from pathlib import Path

from omega.backup.master_saved import MasterSaved
from omega.board import authorized_keys
from omega.board.formula import site_tree
from omega.board.formula.installation import SITE_FILES
from omega.board.salt.inventory import SERVED
from omega.repository.backup_disk import DiskLocation
from rpiomega.backup import site_files
from rpiomega.backup.archive import content, encrypted, live, snapshot
from rpiomega.backup.archive.content import MasterArchive
from rpiomega.backup.archive.encrypted import EncryptedArchive
from rpiomega.backup.kit import Kit
from rpiomega.backup.repositories import Repositories, open_repositories
from rpiomega.errors import BadInput, Refused
from rpiomega.remote import admins
from rpiomega.remote.session import Session
from rpiomega.site import Site, salt_folders, seen, selection
from rpiomega.site import load as load_site
from rpiomega.site.document import CONSUL_ARCHIVE

Source = EncryptedArchive | Kit  # the value of --from
OTHER_CLUSTER_HINT = "use a file of this cluster, or restore the saved site file into a new folder with --site ./FOLDER"


def save(session: Session, file: Path, passphrase_file: Path | None) -> MasterArchive:
    """Write the running master's archive to an encrypted file, verify the file, and record that on the master.

    An existing file is replaced only if it is an archive of the same master with the same passphrase. Any other
    archive may be the only copy of its secrets.

    :param passphrase_file: None: prompt
    :raises Refused: ``not_an_archive``, ``passphrase``, ``damaged`` or ``other_master``, about the existing file
    """
    if not file.parent.is_dir():
        raise BadInput(f"{file.parent} is not a folder", "create it, or name another file")
    existing = encrypted.read(file) if file.exists() else None
    passphrase = encrypted.get_passphrase(passphrase_file, new=True)
    master = session.master()
    digest = master.step(MasterSaved(), dry_run=True)  # first, so that a concurrent change makes the archive stale
    archive = live.read(master.remote, session.site)
    if existing:
        _require_replaceable(existing, passphrase, archive)
    site_files.write_private(file.resolve(), encrypted.encrypt(archive, passphrase))
    encrypted.read(file).decrypt(passphrase)
    master.step(MasterSaved(int(archive.created), digest))
    return archive


def check(file: Path, passphrase_file: Path | None) -> MasterArchive:
    """Decrypt and validate an archive file. Raise Refused as `EncryptedArchive.decrypt` does."""
    return encrypted.read(file).decrypt(encrypted.get_passphrase(passphrase_file))


def load(
    session: Session,
    source: Source,
    passphrase_file: Path | None = None,
    at: float = 0,
    disk: DiskLocation | None = None,
) -> MasterArchive:
    """Return a lost master's archive. Restore the site file and the files that it names, if they are missing.

    Without any site, the current folder becomes the site. Call this before the first use of `session.site`. A dry run
    writes nothing. The workstation's files then replace those on the new master, which may be older.

    :param passphrase_file: for an archive file; None: prompt
    :param at: for a kit: use the newest backup up to this time, in seconds since 1970; 0: the newest
    :param disk: where the backup disk is now; the site file is changed accordingly
    :raises Refused: ``other_cluster``, ``other_master``, ``other_bucket``: the source does not match the site file;
        ``outdated_keys``: see `admins.conflicts`;
        ``no_backup_keys``; the kinds of `EncryptedArchive.decrypt`, `snapshot.find` and `snapshot.read`
    :raises BadInput: there is no site, and the current folder has a site file that is not registered
    """
    session.overwrite = True
    if session.no_site and session.site_file.exists():
        hint = "if it is this cluster's, run `rpiomega site add .`; otherwise run the command in a new folder"
        raise BadInput(f"{session.site_file.absolute()} exists, but is not a registered site", hint)
    site = load_site(session.site_file, files=False) if session.site_file.exists() else None
    if isinstance(source, EncryptedArchive):
        archive = source.decrypt(encrypted.get_passphrase(passphrase_file))
        _require_matching_archive(site or archive.site, archive, source.name)
        session.say(f"{source.name}: {archive.describe()}")
        _restore_site_files(session, archive, lambda key, _name: archive.read(f"{SITE_FILES}/{key}"))
        _record_disk(session, disk)
        return archive

    if site:
        _require_matching_kit(site, source)
    with open_repositories(session, source, site, disk) as repositories:
        archive = _read_backup(session, repositories, site.master.name if site else source["master"], at)
    if repositories.disk and (disk or not site):
        _record_disk(session, repositories.disk.location)
    return archive


def _record_disk(session: Session, location: DiskLocation | None) -> None:
    """Write the place of the backup disk to the site file, if the disk is on a node and the file says otherwise."""
    if session.dry_run or not location:
        return
    site = load_site(session.site_file, files=False)
    host = location.destinations[0]
    name = next((name for name, node in site.home_nodes.items() if host in (name, *node.destinations)), "")
    if name and (name, location.path) != (site.backup_node, site.backup.disk):
        site_files.set_disk(session.site_file, name, location.path)
        session.say(f"{session.site_file}: the backup disk is now {location.path} on {name}")


def _read_backup(session: Session, repositories: Repositories, master: str, at: float) -> MasterArchive:
    session.say(f"reading the master's backup with {repositories.restic}")
    newest = snapshot.find(repositories, master, at)
    archive = snapshot.read(repositories, newest, session.warn)
    session.say(f"{newest} {repositories.place_of(master, newest.id)}: {archive.describe()}")

    def read_copy(key: str, name: str) -> bytes:
        if key.startswith(CONSUL_ARCHIVE):  # too large for an archive
            return snapshot.read_file(repositories, newest, f"{SERVED}/{name}")
        return archive.read(f"{SITE_FILES}/{key}")

    _restore_site_files(session, archive, read_copy)
    return archive


def _require_replaceable(existing: EncryptedArchive, passphrase: str, archive: MasterArchive) -> None:
    hint = "the file was not replaced: name another file, or move this file away"
    try:
        previous = existing.decrypt(passphrase)
    except Refused as error:
        error.hint = hint
        raise
    if (previous.site.cluster, previous.identity) != (archive.site.cluster, archive.identity):
        cause = f"it contains other secrets, and may be their only copy ({previous.describe()})"
        raise Refused("other_master", cause, hint, existing.name)


def _require_matching_archive(site: Site, archive: MasterArchive, name: str) -> None:
    cluster = archive.site.cluster
    master = archive.site.master.name
    if cluster != site.cluster:
        cause = f"{name} is for cluster {cluster}, but the site file is for cluster {site.cluster}"
        raise Refused("other_cluster", cause, OTHER_CLUSTER_HINT)
    if master != site.master.name:
        cause = f"{name} is for the master {master}, but the site file gives that role to {site.master.name}"
        raise Refused("other_master", cause, f"give the role master back to {master}, or use a newer archive")
    needed = content.BUCKET_FILE if site.backup.bucket else snapshot.RECOVERY_PHRASE
    if site.backup.enabled and not archive.read(needed):
        cause = f"{name} was saved before `rpiomega backup init`, so it cannot open the backups"
        hint = "use the recovery kit; if there are no backups, remove the section `backup` from the site file"
        raise Refused("no_backup_keys", cause, hint)


def _require_matching_kit(site: Site, kit: Kit) -> None:
    if kit["cluster"] != site.cluster:
        cause = f"the kit is for cluster {kit['cluster']}, but the site file is for cluster {site.cluster}"
        raise Refused("other_cluster", cause, OTHER_CLUSTER_HINT)
    bucket = kit.get("bucket", "")
    if site.backup.disk and not (bucket and site.backup.bucket):  # the bucket was added or removed since
        return
    if bucket != site.backup.bucket or not site.backup.enabled:
        target = f"bucket {bucket}" if bucket else "a disk that the site file lacks"
        cause = f"the kit is for {target}, and backup.bucket is {site.backup.bucket or 'empty'}"
        raise Refused("other_bucket", cause, "correct the site file, or move it away to restore the saved site file")


def _restore_site_files(session: Session, archive: MasterArchive, read_copy: site_files.ReadCopy) -> None:
    path = session.site_file
    saved = archive.read(content.SITE_FILE).decode(errors="replace")
    if path.exists():
        current = path.read_text(encoding="utf-8")
        for cause, hint in admins.conflicts(load_site(path, files=False), saved):
            raise Refused("outdated_keys", cause, hint)
        if current != saved:
            session.say(f"{path}: differs from the saved site file; using yours")
        if not session.dry_run:
            site_files.restore(current, path.parent, read_copy, True, session.say)
    elif session.dry_run:
        session.say(f"{path}: would be restored, with the files that it names")
    else:
        if session.no_site:
            selection.register(archive.site.cluster, path, "select it with --site")
            session.no_site = False
            session.say(f"{archive.site.cluster} is now the current site, in {Path.cwd()}")
        if not session.site_option:
            path.parent.mkdir(parents=True, exist_ok=True)
            selection.ignore_in_git(path.parent)
        site_files.write_private(path, site_files.restore(saved, path.parent, read_copy, False, session.say).encode())
        session.say(f"{path}: restored")
        for key in archive.site.users.authorized_keys:
            session.say(f"the saved site file authorizes the key {authorized_keys.label(key)}; revoke it if it is lost")
    _restore_salt_folders(session, archive.site_files())


def _restore_salt_folders(session: Session, saved: dict[str, bytes]) -> None:
    """Restore the saved files of salt/ and pillar/ that this workstation has not seen. Its own files stay."""
    folder = session.site_file.parent
    own = salt_folders.read(folder)
    own_digests = {name: site_tree.digest(content) for name, content in own.items() if name in saved}
    saved_digests = {name: site_tree.digest(content) for name, content in saved.items()}
    # Without any file, the folders were lost with the site file, whatever the workstation has seen.
    unseen = seen.unseen(session.site_file, own_digests, saved_digests) if own else list(saved)
    missing = {name: saved[name] for name in unseen if name not in own}
    for name in missing:
        session.say(f"{folder / name}: {'would be restored' if session.dry_run else 'restored'}")
    if session.dry_run:
        return
    salt_folders.write(folder, missing)
    if copies := salt_folders.keep(folder, {name: saved[name] for name in unseen if name in own}):
        session.say(f"salt/ and pillar/ differ from the saved files, which are now in {copies}; using yours")
