"""Creates the restic repository of each node and adds the recovery passphrase as a key. Runs on the master."""

from __future__ import annotations

import hashlib
import json
import os
from collections.abc import Iterable
from dataclasses import dataclass, field, replace
from typing import Any

from omega.backup.config_files import MAINTENANCE
from omega.repository import fingerprint, restic
from omega.repository.backup_targets import DISK
from omega.repository.errors import ResticError
from omega.repository.restic import Repository
from omega.system import files, formats, polling, schema

# In the configuration directory: the URLs of the repositories known to have existed, and URL#DIGEST for each check.
RECORD = "repositories.json"
TIMEOUT = 120  # seconds per restic call; restic itself would retry an unreachable store for 15 minutes
RECOVERY_KEY_OWNER = ("rpiomega", "recovery")  # user and host, as shown by `restic key list`


@dataclass(frozen=True)
class RepositoryStatus:
    """Whether a repository exists and whether the recovery passphrase opens it."""

    exists: bool
    has_recovery_key: bool

    @property
    def change(self) -> str:
        """The change that `initialize` makes, as reported by the Salt state; "" if none is needed."""
        if not self.exists:
            return "repository created, recovery key added"
        return "" if self.has_recovery_key else "recovery key added"


def all_repositories(
    folder: str, program: str = "restic", kind: str = "nodes", target: str = ""
) -> dict[str, Repository]:
    """Return {node: its repository on one target, opened with the maintenance credentials}.

    :param folder: the master's /etc/rpiomega/backup
    :param kind: ``nodes``; or ``retired`` for the repositories that no node backs up to, by NODE.GENERATION
    :param target: one of `restic.configured_targets`; by default the nearest
    :raises ResticError: bad_request: the maintenance files are missing
    """
    own = restic.target_repository(folder, target or restic.configured_targets(folder)[0])
    maintenance = os.path.join(own.folder, MAINTENANCE)
    if not os.path.isdir(os.path.join(maintenance, "nodes")):
        raise ResticError("bad_request", f"{maintenance}/nodes is missing", "apply the state `backup` on the master")
    parent = os.path.join(maintenance, kind)
    names = sorted(os.listdir(parent)) if os.path.isdir(parent) else []
    template = replace(restic.with_credentials(own, maintenance), program=program, folder="")
    return {name: restic.open_folder(template, os.path.join(parent, name)) for name in names}


@dataclass
class RepositorySetup:
    """Creates the missing repositories on all targets, and collects the outcome.

    A repository that has passed the check is not opened again until its files or its passwords change.

    :param folder: the master's /etc/rpiomega/backup
    :param server_timeout: seconds to wait for the disk's node, which may be applying the same change
    """

    folder: str
    program: str = "restic"
    dry_run: bool = False
    server_timeout: float = 0
    changes: dict[str, str] = field(default_factory=dict, init=False)  # by node
    problems: list[str] = field(default_factory=list, init=False)
    warnings: list[str] = field(default_factory=list, init=False)

    @property
    def _recovery(self) -> str:
        return os.path.join(self.folder, MAINTENANCE, "recovery")

    def run(self) -> None:
        """Set up each target. Raise ResticError (bad_request) if the maintenance files are missing."""
        targets = restic.configured_targets(self.folder)
        for target in targets:
            repositories = all_repositories(self.folder, self.program, target=target)
            try:
                self._set_up_target(target, repositories, must_wait=DISK in targets)
            except ResticError as error:
                # A disk gets unplugged, and a restore from it must work without the bucket.
                outcome = self.warnings if DISK in targets else self.problems
                outcome.append(f"skipped the repositories of the {target}: {error}; then apply again")

    def _wait_for_server(self, repository: Repository) -> None:
        if repository.target != DISK or self.dry_run:
            restic.require_reachable(repository)
            return
        is_new = repository.url not in recorded_urls(self.folder)

        def is_pending(error: BaseException) -> bool:
            return isinstance(error, ResticError) and (error.kind == "denied" or (is_new and error.transient))

        polling.until(
            lambda: _accepts_login(repository),
            self.server_timeout,
            "the server of the backup disk",
            retry_on=is_pending,
            failure=lambda timeout: timeout.error,
            extend=False,
        )

    def _set_up_target(self, target: str, repositories: dict[str, Repository], must_wait: bool) -> None:
        for node, repository in repositories.items():
            if self._check_entry(repository) in recorded_urls(self.folder):
                continue
            if must_wait:
                self._wait_for_server(repository)
                must_wait = False
            label = f"{node} (disk)" if target == DISK else node
            try:
                self._set_up(label, repository)
            except ResticError as error:
                if error.transient or error.kind == "killed":
                    raise  # the other repositories would also fail, each after a timeout of minutes
                self.problems.append(f"{label}: {error}")
        if not (self.dry_run or self.problems):
            self.warnings += add_recovery_key_to_retired(self.folder, self._recovery, self.program, target)

    def _set_up(self, label: str, repository: Repository) -> None:
        status = probe(repository, self._recovery)
        if not status.exists and repository.url in recorded_urls(self.folder):
            if repository.target != DISK:
                raise missing_error(repository, self.folder)
            self.warnings.append(f"{label}: this disk lacks the earlier backups; run `rpiomega backup now`")
        if not self.dry_run:
            initialize(repository, self._recovery, status)
            record_urls(self.folder, [repository.url])
            if entry := self._check_entry(repository):
                record_urls(self.folder, [entry])
        if status.change:
            self.changes[label] = status.change

    def _check_entry(self, repository: Repository) -> str:
        """Return the entry of RECORD for a repository's present files and passwords; "" if the files are unreadable."""
        stored = fingerprint.read(repository)
        if not stored:
            return ""
        inputs = [stored, restic.read_config(repository.password_file), restic.read_config(self._recovery)]
        return f"{repository.url}#{hashlib.sha256(json.dumps(inputs).encode()).hexdigest()}"


def read_settings(folder: str) -> dict[str, Any]:
    """Return the content of settings.json.

    :raises ResticError: bad_request: the file is missing
    """
    content: dict[str, Any] = json.loads(restic.read_config(os.path.join(folder, "settings.json")))
    return content


def recorded_urls(folder: str) -> list[str]:
    """Return the URLs of the repositories that are known to have existed. Raise ResticError (damaged)."""
    path = os.path.join(folder, RECORD)
    text = files.read(path)
    if text is None:
        return []
    try:
        return list(schema.decode(list[str], formats.KNOWN_REPOSITORIES.loads(text, path), path))
    except ValueError:  # an empty list would let a new repository hide the loss of one
        hint = "see with `rpiomega backup list` that this node's backups exist, then delete the file"
        raise ResticError("damaged", f"{path} is damaged", hint) from None


def record_urls(folder: str, urls: Iterable[str]) -> None:
    """Record that these repositories exist."""
    before = recorded_urls(folder)
    after = sorted({*before, *urls})
    if after != before:
        files.write(os.path.join(folder, RECORD), formats.KNOWN_REPOSITORIES.dumps(after, indent=1) + "\n", 0o600)


def missing_error(repository: Repository, folder: str) -> ResticError:
    """Return the error for a repository that has disappeared. Recreating it automatically would hide the data loss."""
    node = os.path.basename(os.path.dirname(repository.password_file))
    cause = f"{repository.url} has disappeared (its files were deleted or hidden) and was not recreated"
    hint = (
        f"recover it with `rpiomega backup past {node} --at TIME --into FOLDER` on the workstation; to start an "
        f"empty repository instead, delete its line from {os.path.join(folder, RECORD)}"
    )
    return ResticError("no_repository", cause, hint)


def probe(repository: Repository, recovery: str) -> RepositoryStatus:
    """Return the status of a repository.

    :param recovery: path of the file that contains the recovery passphrase
    :raises ResticError: the repository is unreachable, or the node's password does not open it
    """
    try:
        _open(repository)
    except ResticError as error:
        if error.kind == "no_repository":
            return RepositoryStatus(False, False)
        if error.kind == "wrong_password":
            raise _wrong_password_error(repository) from None
        raise
    try:
        _open(replace(repository, password_file=recovery))
    except ResticError as error:
        if error.kind != "wrong_password":
            raise
        return RepositoryStatus(True, False)
    return RepositoryStatus(True, True)


def initialize(repository: Repository, recovery: str, status: RepositoryStatus) -> None:
    """Create the repository and the recovery key if they are missing. Never overwrites a repository or removes a key.

    :raises ResticError: restic failed
    """
    if not status.exists:
        restic.run(repository, ["init"], timeout=TIMEOUT)
    if not status.has_recovery_key:
        user, host = RECOVERY_KEY_OWNER
        arguments = ["key", "add", "--user", user, "--host", host, "--new-password-file", recovery]
        restic.run(repository, arguments, timeout=TIMEOUT)


def add_recovery_key_to_retired(folder: str, recovery: str, program: str = "restic", target: str = "") -> list[str]:
    """Let the recovery passphrase open the repositories that no node backs up to. Each is checked once per passphrase.

    An old board may have written anything to such a repository, so a failure is only a warning.

    :return: one warning for each repository that failed
    """
    digest = hashlib.sha256(restic.read_config(recovery).encode()).hexdigest()[:16]
    warnings = []
    for repository in all_repositories(folder, program, "retired", target).values():
        entry = f"{repository.url}#{digest}"
        if entry in recorded_urls(folder):
            continue
        try:
            status = probe(repository, recovery)
            if status.exists:
                initialize(repository, recovery, status)
            record_urls(folder, [entry])
        except ResticError as error:
            warnings.append(f"the recovery kit may not open {repository.url}: {error.message}")
    return warnings


def _accepts_login(repository: Repository) -> bool:
    """Return True, or raise the ResticError of a server that is unavailable or rejects the login."""
    try:
        _open(repository)
    except ResticError as error:
        if error.transient or error.kind in ("denied", "killed"):
            raise
    return True


def _open(repository: Repository) -> None:
    restic.run(repository, ["cat", "config", "--no-lock"], timeout=TIMEOUT)


def _wrong_password_error(repository: Repository) -> ResticError:
    cause = f"this cluster's password does not open {repository.url}; the repository was left unchanged"
    hint = (
        "restore the previous /etc/rpiomega/secrets/backup/generations.json on the master, or start new repositories "
        "with `rpiomega backup init --rotate-all`"
    )
    if repository.target == DISK:
        hint = (
            "the disk has the backups of another cluster of this name: restore that with `rpiomega restore cluster`, "
            "or rename its folder rpiomega-CLUSTER on the disk and apply again"
        )
    return ResticError("wrong_password", cause, hint)
