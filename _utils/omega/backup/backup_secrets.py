"""Manages the backup secrets on the master, records the check of a recovery kit, and lends secrets to a new board."""

from __future__ import annotations

import json
import os
import re
import time
from dataclasses import dataclass, field
from typing import Any

from omega.agent.step import Diff, Step
from omega.backup import backup_kit
from omega.backup.backup_kit import FOLDER
from omega.repository.generations import GenerationRecord
from omega.system import files, formats, layout
from omega.system.errors import Failure

LOCK_TIMEOUT = 60.0  # seconds
ALLOWED = re.compile(r"bucket\.json|maintenance|reader|recovery|nodes/[a-z0-9][a-z0-9-]*/key")


@dataclass(frozen=True)
class BackupSecretsResult:
    """The state of the backup secrets, without any secret.

    :param bucket: the content of bucket.json, or empty
    :param present: existing file -> its key ID, or empty
    :param generations: node -> its current generation; `oldest`: the oldest generation that it may read
    :param keys: see `GenerationRecord`
    """

    bucket: dict[str, Any]
    present: dict[str, str]
    generations: dict[str, int]
    oldest: dict[str, int]
    keys: dict[str, str]


@dataclass
class BackupSecrets(Step[BackupSecretsResult]):
    """Writes missing files below FOLDER. Their content appears in no diff, note or log.

    An existing file that differs is an error, unless `replace` has the ID of its key.

    :param files: path below FOLDER -> content
    :param replace: path -> ID of the key that the new content may replace; empty for the recovery phrase
    :param generations: node -> the generation of its repository to advance to
    :param keys: path of a key file -> its new state in the `GenerationRecord`; empty: valid
    """

    step_name = "backup_secrets"

    files: dict[str, str] = field(default_factory=dict, repr=False)
    replace: dict[str, str] = field(default_factory=dict)
    generations: dict[str, int] = field(default_factory=dict)
    keys: dict[str, str] = field(default_factory=dict)

    def check(self) -> Diff:
        if not os.path.isdir(
            self.board.path(os.path.dirname(FOLDER))
        ):  # otherwise `init` would create keys that cannot be stored
            cause = f"the master is not bootstrapped: {os.path.dirname(FOLDER)} does not exist"
            raise Failure(cause, "run `rpiomega bootstrap` first")
        bucket = self.board.read(f"{FOLDER}/bucket.json")
        present = {name: self._key_id(name) for name in self._names() if self._read(name) is not None}
        record = self._record()
        current = {name: len(entry.passwords) for name, entry in record.nodes.items()}
        oldest = {name: entry.oldest for name, entry in record.nodes.items()}
        fields = _parse_bucket_file(bucket) if bucket is not None else {}
        self._result = BackupSecretsResult(fields, present, current, oldest, record.keys)
        diff = Diff()
        for name, generation in self.generations.items():
            if current.get(name, 0) < generation:
                diff.add(f"start generation {generation} of the repository of {name}")
        for name, state in self.keys.items():
            if record.keys.get(name, "") != state:
                diff.add(f"record the key in {FOLDER}/{name} as {state or 'valid'}")
        for name, text in self.files.items():
            if not ALLOWED.fullmatch(name):
                raise Failure(f"{name} is not an allowed file in {FOLDER}", "this is a defect of rpiomega")
            old = self._read(name)
            if old is None:
                diff.add(f"write {FOLDER}/{name}")
            elif old != text:
                if name not in self.replace or self.replace[name] != self._key_id(name):
                    cause = f"{FOLDER}/{name} exists with different content"
                    raise Failure(cause, f"compare it, then move it away: sudo mv {FOLDER}/{name} /root/")
                diff.add(f"replace the key in {FOLDER}/{name}")
        return diff

    def apply(self) -> None:
        owner = os.stat(self.board.path(os.path.dirname(FOLDER)))
        for name, text in self.files.items():
            if self._read(name) == text:
                continue
            path = self.board.path(f"{FOLDER}/{name}")
            self._create_folder(os.path.dirname(path), owner)
            files.rewrite(path, text, 0o600, (owner.st_uid, owner.st_gid))
        if self.generations or self.keys:
            self._update_record()

    def result(self) -> BackupSecretsResult:
        return self._result

    def _record(self) -> GenerationRecord:
        try:
            return GenerationRecord.load(self.board.path(FOLDER))
        except Failure as error:
            raise Failure(error.message, error.hint) from None

    def _update_record(self) -> None:
        secrets = self.board.path(layout.SECRETS)
        phrase = self._read("recovery")
        if not phrase:
            raise Failure(f"{FOLDER}/recovery is missing", backup_kit.INIT)
        # The Salt master updates the record under the same lock (omega.cluster.secrets.store).
        with open(f"{secrets}/.lock", "wb", opener=files.private) as lock:
            files.inherit_owner(lock.fileno(), secrets)
            files.lock(lock, LOCK_TIMEOUT, Failure(f"{layout.SECRETS} is locked", "see `lslocks`"))
            record = self._record()
            for name, generation in self.generations.items():
                record.advance(name, generation, phrase)
            record.keys = {name: state for name, state in {**record.keys, **self.keys}.items() if state}
            record.save(self.board.path(FOLDER))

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
class RecoveryPhrase(Step[None]):
    """Gives the master a recovery phrase, unless it has one. The master lacks the word list to generate it."""

    step_name = "recovery_phrase"

    phrase: str = field(repr=False)

    def check(self) -> Diff:
        diff = Diff()
        if not self.board.exists(f"{FOLDER}/recovery"):
            diff.add("generate the recovery phrase of the backups")
        return diff

    def apply(self) -> None:
        BackupSecrets({"recovery": self.phrase + "\n"}).on(self.board).apply()
        self.notes.append("if the master is lost, only the recovery kit opens the backups")


@dataclass
class BackupLoan(Step[None]):
    """Replaces the content of layout.BACKUP_LOAN, which `omega.backup.history` prefers to the node's own credentials.

    :param files: relative path -> content; empty: end the loan
    """

    step_name = "backup_loan"

    files: dict[str, str] = field(default_factory=dict, repr=False)

    def check(self) -> Diff:
        diff = Diff()
        if any(self.board.read(f"{layout.BACKUP_LOAN}/{name}") != text for name, text in self.files.items()):
            diff.add(f"write {layout.BACKUP_LOAN}")
        elif not self.files and self.board.exists(layout.BACKUP_LOAN):
            diff.add(f"remove {layout.BACKUP_LOAN}")
        return diff

    def apply(self) -> None:
        folder = self.board.path(layout.BACKUP_LOAN)
        files.remove_tree(folder)
        for name, text in self.files.items():
            os.makedirs(folder, 0o700, exist_ok=True)
            files.write(f"{folder}/{name}", text, 0o600)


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
        text = json.dumps({"hash": self.hash, "checked": at}) + "\n"
        files.rewrite(path, text, 0o600, (owner.st_uid, owner.st_gid))

    def verify(self) -> None:
        if backup_kit.mark(self.board)["hash"] != self.hash:
            raise Failure(f"{backup_kit.MARK} was not written", "see this node's log")

    def result(self) -> bool:
        return self.hash == backup_kit.digest(backup_kit.fields(self.board))


def _parse_bucket_file(text: str) -> dict[str, Any]:
    try:
        value = formats.BUCKET.loads(text, f"{FOLDER}/bucket.json")
    except ValueError:
        value = None
    if not isinstance(value, dict):
        raise Failure(f"{FOLDER}/bucket.json is damaged", f"sudo mv {FOLDER}/bucket.json /root/")
    return value
