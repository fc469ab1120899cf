"""Reads the nodes' repositories with the workstation's restic and the recovery kit alone."""

from __future__ import annotations

import contextlib
import json
import os
import re
import subprocess
from collections.abc import Callable, Iterator
from dataclasses import dataclass, field
from typing import Any

from omega.repository import backup_targets, generations
from omega.repository.backup_disk import DiskLocation
from omega.repository.snapshots import validated
from omega.system.process import last_line
from omega.system.service_data import within
from rpiomega.backup import restic_program
from rpiomega.backup.kit import Kit, aws_credentials
from rpiomega.backup.targets import (
    NEW_KIT_HINT,
    BucketAccess,
    DiskAccess,
    RepositoryError,
    TargetAccess,
    locate_disk,
    open_disk,
)
from rpiomega.errors import NodeError
from rpiomega.remote.session import Session
from rpiomega.site import Site

TIMEOUT = 1800.0  # seconds, for one run of restic
NO_REPOSITORY, WRONG_PASSWORD = 10, 12  # exit codes of restic (its documentation, "Scripting")
KEY_ERRORS = ("not valid", "Access Denied", "InvalidAccessKeyId", "Signature")
# Runs its arguments with the password and the key from standard input, so that neither is in argv or the environment.
# They are kept in private files, in memory where possible. The shell removes them even if rpiomega is killed.
WITH_SECRETS = r"""
umask 077
ulimit -c 0
folder=$(mktemp -d /dev/shm/rpiomega-kit.XXXXXX 2>/dev/null || mktemp -d) || exit 93
trap 'rm -rf "$folder"' EXIT
trap 'exit 129' HUP INT TERM
IFS= read -r line && printf '%s\n' "$line" >"$folder/password" && cat >"$folder/aws" || exit 93
export RESTIC_PASSWORD_FILE="$folder/password" AWS_SHARED_CREDENTIALS_FILE="$folder/aws"
"$@" </dev/null
"""


@dataclass
class Repositories:
    """The repositories that a kit opens. All methods raise RepositoryError.

    :param restic: the path of the program
    :param disk: preferred to the kit's bucket
    :param warn: receives a line for a target that is skipped, because the other one has the snapshots
    """

    kit: Kit = field(repr=False)
    restic: str
    disk: DiskAccess | None = None
    warn: Callable[[str], object] = lambda line: None
    # (node, snapshot ID) -> its target and generation
    _sources: dict[tuple[str, str], tuple[TargetAccess, int]] = field(default_factory=dict, init=False)

    @property
    def targets(self) -> list[TargetAccess]:
        """The targets, nearest first."""
        targets: list[TargetAccess] = [self.disk] if self.disk else []
        if "bucket" in self.kit:
            targets.append(BucketAccess(self.kit))
        return targets

    def snapshots(self, node: str, group: str = "") -> list[dict[str, Any]]:
        """Return the snapshots of a group, or of all groups, as `restic snapshots --json` does; oldest first.

        They come from all targets and generations. The other methods take the IDs of these snapshots.
        """
        listed = []
        errors = {}
        for target in self.targets:
            try:
                listed.append(self.snapshots_of(target, node, group))
            except RepositoryError as error:
                errors[target.place] = error
        for place, problem in errors.items():
            if not any(listed):
                raise problem
            self.warn(f"warning: skipped the backups {place}, which may be newer: {problem.message}")
        return backup_targets.merge(listed)

    def snapshots_of(self, target: TargetAccess, node: str, group: str = "") -> list[dict[str, Any]]:
        """Return the `snapshots` of one target."""
        tags = ["rpiomega", f"group={group}"] if group else ["rpiomega"]
        numbers = target.generations(node)
        listed: list[list[dict[str, Any]]] = []
        for generation in numbers:
            try:
                output = self._run(node, target, generation, "snapshots", "--json")
            except RepositoryError as error:
                if error.kind == "no_repository" and (listed or generation < numbers[-1]):
                    continue  # a generation that ended before the master created it
                raise
            listed.append(validated(json.loads(output or b"null") or [], tags))
            self._sources.update({(node, snapshot["id"]): (target, generation) for snapshot in listed[-1]})
        return generations.merge(listed)

    def place_of(self, node: str, snapshot: str) -> str:
        """Return the `TargetAccess.place` of a snapshot."""
        return self._sources[node, snapshot][0].place

    def list_files(self, node: str, snapshot: str, path: str) -> list[dict[str, Any]]:
        """Return the entries of a snapshot at and below a path, as `restic ls --json` does."""
        lines = self._read(node, snapshot, path, "ls", "--json", "--recursive").splitlines()
        return [entry for entry in map(json.loads, lines) if within(entry.get("path", ""), path)]

    def dump(self, node: str, snapshot: str, path: str) -> bytes:
        """Return the content of a file in a snapshot."""
        return self._read(node, snapshot, path, "dump")

    def dump_folder(self, node: str, snapshot: str, path: str) -> bytes:
        """Return a folder of a snapshot as a tar file, with owners and modes."""
        return self._read(node, snapshot, path, "dump", "--archive", "tar")

    def _read(self, node: str, snapshot: str, path: str, *command: str) -> bytes:
        return self._run(node, *self._sources[node, snapshot], *command, "--", snapshot, path)

    def _run(self, node: str, target: TargetAccess, generation: int, *arguments: str) -> bytes:
        kit = self.kit
        options = target.restic_options(node, generation)
        subject = f"repository of {node} {target.place}"
        # No cache: restic uses the repository's ID as a path in it, and the node can change that ID.
        command = ["sh", "-c", WITH_SECRETS, "sh", self.restic, *options, "--no-lock", "--no-cache", *arguments]
        key = aws_credentials(kit) if "bucket" in kit else ""
        secrets = f"{kit['recovery']}\n{key}".encode()
        # restic would prefer the user's own key or password to those of the kit.
        environment = {name: value for name, value in os.environ.items() if not name.startswith(("AWS_", "RESTIC_"))}
        environment["GOGC"] = "20"
        try:
            process = subprocess.run(
                command, input=secrets, env=environment, capture_output=True, timeout=TIMEOUT, check=False
            )
        except subprocess.TimeoutExpired:
            cause = f"restic timed out after {TIMEOUT:.0f} s"
            raise RepositoryError("timeout", cause, "check the network", subject) from None
        if process.returncode:
            raise RepositoryError(*_classify(process.returncode, last_line(process.stderr), target), subject)
        return process.stdout


@contextlib.contextmanager
def open_repositories(
    session: Session, kit: Kit, site: Site | None, disk: DiskLocation | None = None
) -> Iterator[Repositories]:
    """Open a kit's targets. If the disk is unavailable, the bucket is used alone, with a warning.

    :param site: None if this machine has no site file
    :param disk: where the user says that the disk is; see `locate_disk`
    :raises NodeError: the disk is unavailable, and the user has named it or there is no bucket
    """
    repositories = Repositories(kit, restic_program.path(session.say), warn=session.warn)
    with contextlib.ExitStack() as stack:
        if location := locate_disk(kit, site, disk):
            session.say(f"looking for the backup disk at {location}")
            try:
                repositories.disk = stack.enter_context(open_disk(session, location, kit["cluster"], site))
            except NodeError as error:
                if disk or "bucket" not in kit:
                    raise
                session.warn(f"warning: skipped the backups on the disk, which may be newer: {error}")
        yield repositories


def _classify(exit_code: int, message: str, target: TargetAccess) -> tuple[str, str, str]:
    """Return kind, cause and hint for restic's exit code and the last line of its standard error."""
    # A deleted key also gives the exit code of a missing repository: the response to HEAD has no error code.
    if exit_code == NO_REPOSITORY and "Access Denied" not in message:
        return "no_repository", "it does not exist", "apply the state `backup` on the master to create it"
    if exit_code == WRONG_PASSWORD and "Access Denied" not in message:
        hint = "apply the state `backup` on the master, then run `rpiomega backup kit`"
        return "wrong_phrase", "the recovery phrase does not open it", hint
    cause = re.sub(r'^\{.*"message":"(.*?)".*\}$', r"\1", message)
    if any(text in cause for text in KEY_ERRORS):
        return "denied", cause, NEW_KIT_HINT
    return "failed", cause, target.hint
