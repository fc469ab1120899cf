"""`rpiomega backup init`: creates the bucket and the keys of a cluster's backups, and copies the keys to the master.

No key that leaves this machine can delete a file version: only the admin key has `deleteFiles` and `writeKeys`, and it
is never stored. The command is idempotent, and resumes an interrupted run.
"""

from __future__ import annotations

import json
import re
import time
from collections.abc import Callable
from dataclasses import dataclass, field
from typing import Any

from rpiomega.backup import bucket, phrase
from rpiomega.backup.account import Account, format_key_file
from rpiomega.backup.bucket import Bucket, BucketSpec
from rpiomega.errors import Refused
from rpiomega.node.backup_kit import FOLDER
from rpiomega.node.steps.backup_secrets import BackupSecrets
from rpiomega.remote.node import Node
from rpiomega.site import Site

READ_CAPABILITIES = ("listBuckets", "listAllBucketNames", "listFiles", "readFiles")
WRITE_CAPABILITIES = (*READ_CAPABILITIES, "writeFiles")
ADMIN_CAPABILITIES = ("listBuckets", "writeBuckets", "listKeys", "writeKeys", "deleteKeys")
RETENTION_CAPABILITIES = ("readBucketRetentions", "writeBucketRetentions")

ApplicationKey = dict[str, Any]  # as `omega.b2.worker` describes it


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


def required_keys(site: Site) -> list[KeySpec]:
    """Return the keys that a site's backups need."""
    prefix = f"rpiomega-{site.cluster}"
    node_keys = [
        KeySpec(f"{prefix}-node-{name}", f"nodes/{name}/key", WRITE_CAPABILITIES, f"{bucket.PREFIX}{name}/")
        for name in site.nodes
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
    """

    site: Site
    account: Account
    master: Node
    say: Callable[[str], None]
    dry_run: bool = False
    rotate: bool = False
    change_bucket: bool = False
    _changed: bool = field(default=False, init=False)
    _secrets: BackupSecrets = field(default_factory=BackupSecrets, init=False)  # collects the files for the master

    def run(self) -> bool:
        """Return whether anything changed, or would change in a dry run.

        :raises Refused: ``admin_key``, ``other_bucket``, ``other_account``, ``foreign_key``; see also `bucket.ensure`
        :raises B2Error: a request failed
        """
        admin = self._check_admin_key()
        stored = self.master.step(BackupSecrets(), dry_run=True)
        if stored.bucket:
            self._require_same_bucket(stored.bucket)
        backup = self.site.backup
        spec = BucketSpec(backup.bucket, self.site.cluster, backup.immutable, backup.hidden_days)
        current = bucket.ensure(self.account, spec, self._report, self.dry_run, self.change_bucket)
        obsolete = self._ensure_keys(current, stored.present)
        files = self._secrets.files
        if "recovery" not in stored.present:
            self._report("generate the recovery phrase")
            files["recovery"] = phrase.generate() + "\n"
        if not stored.bucket:
            files["bucket.json"] = self._bucket_file(current, admin["s3_endpoint"])
        if files and not self.dry_run:
            self._report(f"write the secrets to {self.site.master.name}")
            self.master.step(self._secrets)
        for key in obsolete:  # last, so that the master has valid keys after an interruption
            self._report(f"delete key {key['name']} ({key['key_id']})")
            if not self.dry_run:
                self.account.call("delete_key", f"key {key['name']}", key_id=key["key_id"])
        return self._changed

    def _report(self, change: str) -> None:
        self._changed = True
        self.say(f"would {change}" if self.dry_run else change)

    def _check_admin_key(self) -> dict[str, Any]:
        admin = self.account.call("whoami")
        required = ADMIN_CAPABILITIES + (RETENTION_CAPABILITIES if self.site.backup.immutable else ())
        missing = [name for name in required if name not in admin["capabilities"]]
        if missing:
            cause = f"the admin key {admin['key_id']} lacks {', '.join(missing)}"
            raise Refused("admin_key", cause, "use the account's master key: see docs/how-to/backup.md")
        if admin["buckets"] or admin["name_prefix"]:
            cause = f"the admin key {admin['key_id']} is restricted to {', '.join(admin['buckets']) or 'a prefix'}"
            raise Refused("admin_key", cause, "use a key without restrictions: only such a key can create keys")
        return admin

    def _require_same_bucket(self, stored: dict[str, Any]) -> None:
        """Refuse a second bucket: the repositories in the first would be left without keys."""
        move_away = f"on the master: sudo mv {FOLDER} /root/backup-secrets-old"
        name = self.site.backup.bucket
        for key, value in (("bucket", name), ("cluster", self.site.cluster)):
            if stored.get(key) != value:
                cause = f"the master has keys for {key} {stored.get(key)}, but the site file has {value}"
                raise Refused("other_bucket", cause, f"change the site file back; or {move_away}")
        existing = self.account.call("buckets", f"bucket {name}", name=name)
        if not existing or existing[0]["id"] != stored.get("bucket_id"):
            cause = f"the master has keys for bucket {name}, which is not in this account"
            raise Refused("other_account", cause, f"use the bucket's account; if the bucket is lost, {move_away}")

    def _ensure_keys(self, current: Bucket, stored_ids: dict[str, str]) -> list[ApplicationKey]:
        """Create the missing keys; return the keys to delete. `stored_ids`: file on the master -> key ID."""
        account_keys = self.account.call("keys", "application keys")
        bucket_keys = [key for key in account_keys if current and key["bucket_ids"] == [current["id"]]]
        specs, obsolete = required_keys(self.site), []
        for spec in specs:
            stored_id = stored_ids.get(spec.file)
            same_name = [key for key in bucket_keys if key["name"] == spec.name]
            valid = [key for key in same_name if key["key_id"] == stored_id and spec.matches(key) and not self.rotate]
            obsolete += [key for key in same_name if key not in valid]
            if valid:
                continue
            foreign = [key for key in account_keys if key["key_id"] == stored_id and key not in same_name]
            if foreign and not self.rotate:
                path = f"{FOLDER}/{spec.file}"
                cause = f"{path} on the master contains the key {foreign[0]['name']}, which rpiomega did not create"
                raise Refused("foreign_key", cause, f"on the master: sudo mv {path} /root/; or add --rotate")
            self._report(f"create key {spec.name} for {spec.prefix}{self._reason(same_name, stored_id)}")
            if not self.dry_run:
                self._create_key(spec, current, stored_id)
        names = {spec.name for spec in specs}
        for key in bucket_keys:
            if key["name"].startswith(f"rpiomega-{self.site.cluster}-node-") and key["name"] not in names:
                self.say(f"note: keeping key {key['name']} ({key['key_id']}), whose node is not in the site file")
        return obsolete

    def _create_key(self, spec: KeySpec, current: Bucket, stored_id: str | None) -> None:
        key = self.account.call(
            "create_key",
            f"key {spec.name}",
            name=spec.name,
            capabilities=list(spec.capabilities),
            bucket_ids=[current["id"]],
            name_prefix=spec.prefix,
        )
        self._secrets.files[spec.file] = format_key_file(key["key_id"], key["key"])
        if stored_id is not None:
            self._secrets.replace[spec.file] = stored_id

    def _reason(self, same_name: list[ApplicationKey], stored_id: str | None) -> str:
        """Return why a key is replaced, in parentheses; empty for a first key."""
        if self.rotate:
            return " (--rotate)"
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
        return json.dumps(fields) + "\n"
