"""Reads the nodes' repositories with the workstation's restic and the recovery kit alone."""

from __future__ import annotations

import json
import os
import re
import subprocess
from dataclasses import dataclass, field
from typing import Any

from omega.core import generations
from omega.core.errors import ClassifiedFailure
from omega.core.process import last_line
from omega.core.service_data import within
from omega.core.snapshots import validated
from rpiomega.backup.account import kit_account
from rpiomega.backup.discovery import newest_generation
from rpiomega.backup.kit import Kit, aws_credentials
from rpiomega.errors import NodeError

TIMEOUT = 1800.0  # seconds, for one run of restic
NO_REPOSITORY, WRONG_PASSWORD = 10, 12  # exit codes of restic (its documentation, "Scripting")
KEY_ERRORS = ("not valid", "Access Denied", "InvalidAccessKeyId", "Signature")
NEW_KIT_HINT = "the kit's key is no longer valid: write a new kit with `rpiomega backup kit`"
ENDPOINT_HINT = "check the kit's bucket and endpoint, and the network"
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


class RepositoryError(ClassifiedFailure, NodeError):
    """A repository cannot be read. `kind`: ``no_repository``, ``wrong_phrase``, ``denied``, ``timeout``, ``failed``."""


@dataclass(frozen=True)
class Repositories:
    """The repositories that a kit opens. `restic`: the path of the program. All methods raise RepositoryError."""

    kit: Kit = field(repr=False)
    restic: str
    _generations: dict[tuple[str, str], int] = field(default_factory=dict, init=False)  # (node, snapshot ID) -> number

    def snapshots(self, node: str, group: str = "") -> list[dict[str, Any]]:
        """Return the snapshots of a group, or of all groups, as `restic snapshots --json` does; oldest first.

        They come from all generations of the node's repository. The other methods take the IDs of these snapshots.
        """
        tags = ["rpiomega", f"group={group}"] if group else ["rpiomega"]
        newest = self._newest_generation(node)
        listed: list[list[dict[str, Any]]] = []
        for generation in range(1, newest + 1):
            try:
                output = self._run(node, generation, "snapshots", "--json")
            except RepositoryError as error:
                if error.kind == "no_repository" and (listed or generation < newest):
                    continue  # a generation that ended before the master created it
                raise
            listed.append(validated(json.loads(output or b"null") or [], tags))
            self._generations.update({(node, snapshot["id"]): generation for snapshot in listed[-1]})
        return generations.merge(listed)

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

    def _newest_generation(self, node: str) -> int:
        try:
            return newest_generation(kit_account(self.kit), self.kit["bucket"], node)
        except ClassifiedFailure as error:
            kind, hint = ("denied", NEW_KIT_HINT) if error.kind == "denied" else ("failed", ENDPOINT_HINT)
            raise RepositoryError(kind, error.message, hint, f"repository of {node}") from None

    def _read(self, node: str, snapshot: str, path: str, *command: str) -> bytes:
        return self._run(node, self._generations[node, snapshot], *command, "--", snapshot, path)

    def _run(self, node: str, generation: int, *arguments: str) -> bytes:
        kit = self.kit
        url = generations.url(kit, node, generation)
        # No cache: restic uses the repository's ID as a path in it, and the node can change that ID.
        command = ["sh", "-c", WITH_SECRETS, "sh", self.restic, "-r", url, "--no-lock", "--no-cache", *arguments]
        secrets = f"{kit['recovery']}\n{aws_credentials(kit)}".encode()
        # restic would prefer the user's own key or password to those of the kit.
        environment = {name: value for name, value in os.environ.items() if not name.startswith(("AWS_", "RESTIC_"))}
        environment |= {"AWS_DEFAULT_REGION": kit["region"], "GOGC": "20"}
        try:
            process = subprocess.run(
                command, input=secrets, env=environment, capture_output=True, timeout=TIMEOUT, check=False
            )
        except subprocess.TimeoutExpired:
            cause = f"restic timed out after {TIMEOUT:.0f} s"
            raise RepositoryError("timeout", cause, "check the network", f"repository of {node}") from None
        if process.returncode:
            raise RepositoryError(*_classify(process.returncode, last_line(process.stderr)), f"repository of {node}")
        return process.stdout


def _classify(exit_code: int, message: str) -> tuple[str, str, str]:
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
    return "failed", cause, ENDPOINT_HINT
