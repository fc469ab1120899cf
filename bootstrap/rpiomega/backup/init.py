"""`rpiomega backup init`: creates the bucket and the keys of a cluster's backups, and copies the keys to the master.

No key that leaves this machine can delete a file version: only the admin key has `deleteFiles` and `writeKeys`, and it
is never stored. The command also deletes the keys of removed nodes, and replaces the keys that the master has recorded
as exposed (see `omega.repository.generations`). It is idempotent, and resumes an interrupted run.
"""

from __future__ import annotations

import re
import time
from collections.abc import Callable, Collection, Mapping
from dataclasses import dataclass, field
from typing import Any

from omega.backup.backup_kit import FOLDER
from omega.backup.backup_secrets import BackupSecrets, BackupSecretsResult
from omega.repository import generations
from omega.repository.generations import DELETED, EXPOSED, key_path
from omega.system import formats
from rpiomega.backup import bucket, phrase
from rpiomega.backup.account import Account, format_key_file
from rpiomega.backup.bucket import Bucket, BucketSpec
from rpiomega.backup.discovery import newest_generation
from rpiomega.errors import Refused
from rpiomega.remote.node import Node
from rpiomega.site import Site

READ_CAPABILITIES = ("listBuckets", "listAllBucketNames", "listFiles", "readFiles")
WRITE_CAPABILITIES = (*READ_CAPABILITIES, "writeFiles")
ADMIN_CAPABILITIES = ("listBuckets", "writeBuckets", "listKeys", "writeKeys", "deleteKeys")
RETENTION_CAPABILITIES = ("readBucketRetentions", "writeBucketRetentions")

ApplicationKey = dict[str, Any]  # as `omega.repository.b2.worker` describes it


@dataclass(frozen=True)
class KeySpec:
    """An application key that the site needs. `file`: its path below FOLDER; `prefix`: the files that it may access."""

    name: str
    file: str
    capabilities: tuple[str, ...]
    prefix: str

    def matches(self, key: ApplicationKey) -> bool:
        """Return whether a key has exactly these permissions, and has not expired."""
        expired = key["expires"] is not None and key["expires"] <= time.time()
        return set(key["capabilities"]) == set(self.capabilities) and key["name_prefix"] == self.prefix and not expired


def required_keys(site: Site, oldest: Mapping[str, int]) -> list[KeySpec]:
    """Return the keys that a site's backups need. `oldest`: node -> the oldest generation that it may read."""
    prefix = f"rpiomega-{site.cluster}"
    node_keys = [
        KeySpec(
            f"{prefix}-node-{name}", key_path(name), WRITE_CAPABILITIES, generations.prefix(name, oldest.get(name, 1))
        )
        for name in site.backed_up
    ]
    return [
        *node_keys,
        KeySpec(f"{prefix}-maintenance", "maintenance", WRITE_CAPABILITIES, bucket.PREFIX),
        KeySpec(f"{prefix}-reader", "reader", READ_CAPABILITIES, bucket.PREFIX),
    ]


def region(endpoint: str) -> str:
    """Return the region of a B2 S3 endpoint (https://s3.REGION.backblazeb2.com); us-east-1 for any other endpoint."""
    match = re.fullmatch(r"https?://s3\.([a-z0-9-]+)\.backblazeb2\.com/?", endpoint)
    return match[1] if match else "us-east-1"


@dataclass
class BackupSetup:
    """One run of `rpiomega backup init`.

    :param say: receives a line for each change and each note
    :param rotate: replace all keys
    :param change_bucket: apply the site file's settings to the existing bucket
    :param rotate_all: replace all keys and the recovery phrase, and start a new repository for every node
    """

    site: Site
    account: Account
    master: Node
    say: Callable[[str], None]
    dry_run: bool = False
    rotate: bool = False
    change_bucket: bool = False
    rotate_all: bool = False
    secrets: BackupSecrets = field(default_factory=BackupSecrets, init=False)  # collects the changes for the master
    _changed: bool = field(default=False, init=False)

    def run(self) -> bool:
        """Return whether anything changed, or would change in a dry run.

        :raises Refused: ``admin_key``, ``other_bucket``, ``other_account``, ``foreign_key``; see also `bucket.ensure`
        :raises B2Error: a request failed
        """
        admin = self._check_admin_key()
        stored = self.master.step(BackupSecrets(), dry_run=True)
        if stored.bucket:
            self._require_same_bucket(stored.bucket)
        self.rotate_all |= stored.keys.get("recovery") == EXPOSED
        backup = self.site.backup
        spec = BucketSpec(backup.bucket, self.site.cluster, backup.immutable, backup.hidden_days)
        current = bucket.ensure(self.account, spec, self._report, self.dry_run, self.change_bucket)
        if "recovery" not in stored.present or self.rotate_all:
            self._report("generate the recovery phrase")
            self.secrets.files["recovery"] = phrase.generate() + "\n"
        if "recovery" in stored.present and self.rotate_all:
            self._start_repositories(stored)
        if not stored.bucket:
            self.secrets.files["bucket.json"] = self._bucket_file(current, admin["s3_endpoint"])
        self._reconcile_keys(current, stored)
        return self._changed

    def revoke(self, names: Collection[str]) -> None:
        """Replace the exposed keys of these nodes, or delete them if a node is not in the site. Raise as `run` does."""
        self._check_admin_key()
        stored = self.master.step(BackupSecrets(), dry_run=True)
        self._reconcile_keys(self._require_same_bucket(stored.bucket), stored, set(map(key_path, names)))

    def nodes_with_deleted_keys(self) -> list[str]:
        """Return the nodes whose key on the master no longer exists at B2. Raise B2Error."""
        stored = self.master.step(BackupSecrets(), dry_run=True).present
        valid = {key["key_id"] for key in self.account.call("keys", "application keys")}
        return [
            name for name in self.site.backed_up if key_path(name) in stored and stored[key_path(name)] not in valid
        ]

    def _report(self, change: str) -> None:
        self._changed = True
        self.say(f"would {change}" if self.dry_run else change)

    def _check_admin_key(self) -> dict[str, Any]:
        admin = self.account.call("whoami")
        required = ADMIN_CAPABILITIES + (RETENTION_CAPABILITIES if self.site.backup.immutable else ())
        missing = [name for name in required if name not in admin["capabilities"]]
        if missing:
            cause = f"the admin key {admin['key_id']} lacks {', '.join(missing)}"
            raise Refused(
                "admin_key", cause, "use the account's master key: see `rpiomega help backup add-a-copy-away-from-home`"
            )
        if admin["buckets"] or admin["name_prefix"]:
            cause = f"the admin key {admin['key_id']} is restricted to {', '.join(admin['buckets']) or 'a prefix'}"
            raise Refused("admin_key", cause, "use a key without restrictions: only such a key can create keys")
        return admin

    def _require_same_bucket(self, stored: dict[str, Any]) -> Bucket:
        """Return the bucket. Refuse a second bucket: the repositories in the first would be left without keys."""
        move_away = f"on the master: sudo mv {FOLDER}/{{bucket.json,maintenance,reader,nodes}} /root/"
        name = self.site.backup.bucket
        for key, value in (("bucket", name), ("cluster", self.site.cluster)):
            if stored.get(key) != value:
                cause = f"the master has keys for {key} {stored.get(key)}, but the site file has {value}"
                raise Refused("other_bucket", cause, f"change the site file back; or {move_away}")
        existing = self.account.call("buckets", f"bucket {name}", name=name)
        if not existing or existing[0]["id"] != stored.get("bucket_id"):
            cause = f"the master has keys for bucket {name}, which is not in this account"
            raise Refused("other_account", cause, f"use the bucket's account; if the bucket is lost, {move_away}")
        return existing[0]

    def _start_repositories(self, stored: BackupSecretsResult) -> None:
        """Start a new generation for all nodes, including removed nodes, whose names may return."""
        self.secrets.replace["recovery"] = ""
        for name in dict.fromkeys([*self.site.backed_up, *stored.generations]):
            newest = newest_generation(self.account, self.site.backup.bucket, name, stored.generations.get(name, 1))
            self.secrets.generations[name] = newest + 1
            if name in self.site.nodes:
                self._report(f"start the repository {generations.prefix(name, newest + 1)}")

    def _reconcile_keys(self, current: Bucket, stored: BackupSecretsResult, only: Collection[str] = ()) -> None:
        """Create the missing keys, write the secrets to the master, and delete the obsolete keys.

        :param only: the paths of the key files to consider; empty: all
        """
        account_keys = self.account.call("keys", "application keys")
        bucket_keys = [key for key in account_keys if current and key["bucket_ids"] == [current["id"]]]
        specs = [spec for spec in required_keys(self.site, stored.oldest) if not only or spec.file in only]
        obsolete = []
        for spec in specs:
            same_name = [key for key in bucket_keys if key["name"] == spec.name]
            others = [key for key in account_keys if key not in same_name]
            obsolete += self._ensure_key(spec, current, stored, same_name, others)
        states = {spec.file: "" for spec in specs if spec.file in stored.keys}
        if self.rotate_all:
            states["recovery"] = ""
        for name, keys in self._keys_of_former_nodes(bucket_keys, stored, only).items():
            obsolete += keys
            path = key_path(name)
            if path not in stored.keys and name in stored.generations:  # it left without `rpiomega remove`
                self.secrets.generations.setdefault(name, stored.generations[name] + 1)
            if stored.keys.get(path) != DELETED:
                states[path] = DELETED
        self._commit_keys(obsolete, states)

    def _keys_of_former_nodes(
        self, bucket_keys: list[ApplicationKey], stored: BackupSecretsResult, only: Collection[str]
    ) -> dict[str, list[ApplicationKey]]:
        """Return {name: its keys} of the nodes that the master or B2 knows, but the site file does not."""
        prefix = f"rpiomega-{self.site.cluster}-node-"
        at_b2 = {key["name"].removeprefix(prefix) for key in bucket_keys if key["name"].startswith(prefix)}
        former = {}
        for name in sorted({*stored.generations, *at_b2} - self.site.nodes.keys()):
            if not only or key_path(name) in only:
                former[name] = [key for key in bucket_keys if key["name"] == prefix + name]
        return former

    def _commit_keys(self, obsolete: list[ApplicationKey], states: dict[str, str]) -> None:
        """Write the new secrets, delete the obsolete keys, and record the `states` of the key files."""
        if (self.secrets.files or self.secrets.generations) and not self.dry_run:
            self._report(f"write the secrets to {self.site.master.name}")
            self.master.step(self.secrets)
        for key in obsolete:  # after the write, so that the master has valid keys after an interruption
            self._report(f"delete key {key['name']} ({key['key_id']})")
            if not self.dry_run:
                self.account.call("delete_key", f"key {key['name']}", key_id=key["key_id"])
        if states and not self.dry_run:  # last, so that the master reports an exposed key until it is deleted
            self.master.step(BackupSecrets(keys=states))

    def _ensure_key(
        self,
        spec: KeySpec,
        current: Bucket,
        stored: BackupSecretsResult,
        same_name: list[ApplicationKey],
        others: list[ApplicationKey],
    ) -> list[ApplicationKey]:
        """Create a key unless the master has a valid key; return the keys of `same_name` to delete."""
        stored_id = stored.present.get(spec.file)
        rotate = self.rotate or self.rotate_all
        exposed = stored.keys.get(spec.file) == EXPOSED
        valid = [key for key in same_name if key["key_id"] == stored_id and spec.matches(key)]
        if valid and not (rotate or exposed):
            return [key for key in same_name if key not in valid]
        foreign = [key for key in others if key["key_id"] == stored_id]
        if foreign and not rotate:
            path = f"{FOLDER}/{spec.file}"
            cause = f"{path} on the master contains the key {foreign[0]['name']}, which rpiomega did not create"
            raise Refused("foreign_key", cause, f"on the master: sudo mv {path} /root/; or add --rotate")
        reason = " (a former board or role knows the old key)" if exposed else self._reason(same_name, stored_id)
        self._report(f"create key {spec.name} for {spec.prefix}{reason}")
        if not self.dry_run:
            self._create_key(spec, current, stored_id)
        return same_name

    def _create_key(self, spec: KeySpec, current: Bucket, stored_id: str | None) -> None:
        key = self.account.call(
            "create_key",
            f"key {spec.name}",
            name=spec.name,
            capabilities=list(spec.capabilities),
            bucket_ids=[current["id"]],
            name_prefix=spec.prefix,
        )
        self.secrets.files[spec.file] = format_key_file(key["key_id"], key["key"])
        if stored_id is not None:
            self.secrets.replace[spec.file] = stored_id

    def _reason(self, same_name: list[ApplicationKey], stored_id: str | None) -> str:
        """Return why a key is replaced, in parentheses; empty for a first key."""
        if self.rotate or self.rotate_all:
            return " (rotation)"
        if not same_name:
            return "" if stored_id is None else " (the master's key was deleted at B2)"
        if stored_id not in [key["key_id"] for key in same_name]:
            return " (the secret of the existing key is lost)"
        return " (the existing key has expired, or has other permissions)"

    def _bucket_file(self, current: Bucket, endpoint: str) -> str:
        fields = {
            "cluster": self.site.cluster,
            "bucket": self.site.backup.bucket,
            "bucket_id": current.get("id", ""),
            "endpoint": endpoint,
            "region": region(endpoint),
            "made": int(time.time()),
        }
        return formats.BUCKET.dumps(fields) + "\n"
