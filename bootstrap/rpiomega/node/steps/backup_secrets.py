"""Reads and writes the backup secrets on the master, and records the check of a recovery kit."""

from __future__ import annotations

import json
import os
import re
import time
from dataclasses import dataclass, field
from typing import Any

from rpiomega.node import backup_kit, files
from rpiomega.node.backup_kit import FOLDER
from rpiomega.node.errors import StepError
from rpiomega.node.step import Diff, Step

ALLOWED = re.compile(r"bucket\.json|maintenance|reader|recovery|nodes/[a-z0-9][a-z0-9-]*/key")


@dataclass(frozen=True)
class BackupSecretsResult:
    """`bucket`: the content of bucket.json, or empty; `present`: existing file -> its key ID, or empty."""

    bucket: dict[str, Any]
    present: dict[str, str]


@dataclass
class BackupSecrets(Step[BackupSecretsResult]):
    """Writes missing files below FOLDER. Their content appears in no diff, note or log.

    An existing file that differs is an error, unless `replace` has the ID of its key.

    :param files: path below FOLDER -> content
    :param replace: path -> ID of the key that the new content may replace
    """

    step_name = "backup_secrets"

    files: dict[str, str] = field(default_factory=dict, repr=False)
    replace: dict[str, str] = field(default_factory=dict)

    def check(self) -> Diff:
        if not os.path.isdir(
            self.board.path(os.path.dirname(FOLDER))
        ):  # otherwise `init` would create keys that cannot be stored
            cause = f"the master is not bootstrapped: {os.path.dirname(FOLDER)} does not exist"
            raise StepError(cause, "run `rpiomega bootstrap` first")
        bucket = self.board.read(f"{FOLDER}/bucket.json")
        present = {name: self._key_id(name) for name in self._names() if self._read(name) is not None}
        self._result = BackupSecretsResult(_parse_bucket_file(bucket) if bucket is not None else {}, present)
        diff = Diff()
        for name, text in self.files.items():
            if not ALLOWED.fullmatch(name):
                raise StepError(f"{name} is not an allowed file in {FOLDER}", "this is a defect of rpiomega")
            old = self._read(name)
            if old is None:
                diff.add(f"write {FOLDER}/{name}")
            elif old != text:
                if name not in self.replace or self.replace[name] != self._key_id(name):
                    cause = f"{FOLDER}/{name} exists with different content"
                    raise StepError(cause, f"compare it, then move it away: sudo mv {FOLDER}/{name} /root/")
                diff.add(f"replace the key in {FOLDER}/{name}")
        return diff

    def apply(self) -> None:
        owner = os.stat(self.board.path(os.path.dirname(FOLDER)))
        for name, text in self.files.items():
            if self._read(name) == text:
                continue
            path = self.board.path(f"{FOLDER}/{name}")
            self._create_folder(os.path.dirname(path), owner)
            files.write(path, text, 0o600, (owner.st_uid, owner.st_gid))

    def result(self) -> BackupSecretsResult:
        return self._result

    def _create_folder(self, path: str, owner: os.stat_result) -> None:
        if not os.path.isdir(path):
            self._create_folder(os.path.dirname(path), owner)
            os.mkdir(path, 0o700)
            os.chown(path, owner.st_uid, owner.st_gid)

    def _names(self) -> list[str]:
        nodes = [path[len(FOLDER) + 1 :] for path in self.board.glob(f"{FOLDER}/nodes/*/key")]
        return ["bucket.json", "maintenance", "reader", "recovery", *nodes]

    def _read(self, name: str) -> str | None:
        return self.board.read(f"{FOLDER}/{name}")

    def _key_id(self, name: str) -> str:
        if name in ("bucket.json", "recovery"):
            return ""
        return backup_kit.key_file(self._read(name)).get("key_id", "")


@dataclass
class BackupKit(Step[bool]):
    """Records that a recovery kit was checked, if it matches the master's secrets; returns whether it does.

    :param hash: of the kit; empty: record nothing
    :param checked: when, in seconds since 1970
    """

    step_name = "backup_kit"

    hash: str = ""
    checked: int = 0

    def check(self) -> Diff:
        previous = backup_kit.mark(self.board)
        diff = Diff()
        if self.hash and self.result() and previous["checked"] < self.checked:
            diff.add(f"record in {backup_kit.MARK} that the recovery kit was checked")
        return diff

    def apply(self) -> None:
        path = self.board.path(backup_kit.MARK)
        owner = os.stat(os.path.dirname(path))
        # No later than the board's clock: a time in the future would hide a stale kit.
        at = min(self.checked, int(time.time())) if self.board.live else self.checked
        text = json.dumps({"version": 1, "hash": self.hash, "checked": at}) + "\n"
        files.write(path, text, 0o600, (owner.st_uid, owner.st_gid))

    def verify(self) -> None:
        if backup_kit.mark(self.board)["hash"] != self.hash:
            raise StepError(f"{backup_kit.MARK} was not written", "see this node's log")

    def result(self) -> bool:
        return self.hash == backup_kit.digest(backup_kit.fields(self.board))


def _parse_bucket_file(text: str) -> dict[str, Any]:
    try:
        value = json.loads(text)
    except ValueError:
        value = None
    if not isinstance(value, dict):
        raise StepError(f"{FOLDER}/bucket.json is damaged", f"sudo mv {FOLDER}/bucket.json /root/")
    return value
