"""The stand-in's account: b2sdk's simulator plus the checks of the real service that it omits.

Added: bucket and name prefix of a key for each call, expired keys, default retention, a clock that tests move,
lifecycle rules, caps. Sources: backblaze.com/docs, "Application Keys", "Lifecycle Rules", "Object Lock".
"""

from __future__ import annotations

import base64
import hashlib
import itertools
import os
import re
import threading
import time
from collections import defaultdict
from typing import Any

from b2sdk.v3 import (
    BucketRetentionSetting,
    EncryptionMode,
    EncryptionSetting,
    FileRetentionSetting,
    FileSimulator,
    KeySimulator,
    RetentionMode,
    exception,
)
from b2sdk.v3 import BucketSimulator as B2Bucket
from b2sdk.v3 import RawSimulator as B2Simulator

DAY = 86400
FIRST_ID = 10**12 - 1
LOCKED = (RetentionMode.COMPLIANCE, RetentionMode.GOVERNANCE)


class Clock:
    """The service's clock: this machine's plus `offset` seconds. The check of a request's date does not use it."""

    def __init__(self) -> None:
        self.offset = 0.0
        self._last = 0

    def now(self) -> float:
        """Return the time in seconds since 1970."""
        return time.time() + self.offset

    def stamp(self) -> int:
        """Return the time in milliseconds; no two calls return the same."""
        self._last = max(int(self.now() * 1000), self._last + 1)
        return self._last


class Bucket(B2Bucket):  # type: ignore[misc]  # b2sdk has no types
    """A bucket with any number of files, times of the service's clock, and default retention."""

    FIRST_FILE_NUMBER = FIRST_ID
    FIRST_FILE_ID = str(FIRST_ID)

    def __init__(self, api: Account, *args: Any, **kwargs: Any) -> None:
        super().__init__(api, *args, **kwargs)
        self.upload_url_counter = iter(range(FIRST_ID))
        self.file_id_counter = api.file_ids  # one for all buckets: the service finds a file by its ID alone
        self.upload_timestamp_counter = iter(api.clock.stamp, None)

    def versions(self, name: str) -> list[FileSimulator]:
        """Return the versions of a file, newest first, hide markers included and unfinished large files not."""
        matching = (file for (each, _), file in self.file_name_and_id_to_file.items() if each == name)
        return sorted((file for file in matching if file.action != "start"), key=lambda file: file.file_id)

    def put(
        self, name: str, data: bytes, content_type: str, retention: FileRetentionSetting | None = None
    ) -> FileSimulator:
        """Store a new version of a file; return it."""
        if self.api.capped:
            raise exception.StorageCapExceeded()
        plain = EncryptionSetting(EncryptionMode.NONE)
        digest = hashlib.sha1(data).hexdigest()
        file = self.FILE_SIMULATOR_CLASS(
            self.account_id, self, self._next_file_id(), "upload", name, content_type, digest, {}, data,
            next(self.upload_timestamp_counter), server_side_encryption=plain, file_retention=retention,
        )  # fmt: skip
        self._add_version(file)
        return file

    def _add_version(self, file: FileSimulator) -> None:
        self.file_id_to_file[file.file_id] = file
        self.file_name_and_id_to_file[file.sort_key()] = file
        self.api.file_id_to_bucket_id[file.file_id] = self.bucket_id
        self.retain(file)

    def retain(self, file: FileSimulator) -> None:
        """Give a new file the bucket's default retention unless it has its own."""
        if self.is_file_lock_enabled and file.file_retention is None and self.default_retention.mode in LOCKED:
            period = self.default_retention.period
            days = period.duration * (365 if period.unit == "years" else 1)
            until = file.upload_timestamp + days * DAY * 1000
            file.file_retention = FileRetentionSetting(self.default_retention.mode, until)

    def upload_file(self, *args: Any, **kwargs: Any) -> dict[str, Any]:
        """Store a file uploaded through the native API."""
        if self.api.capped:
            raise exception.StorageCapExceeded()
        response = super().upload_file(*args, **kwargs)
        self.retain(self.file_id_to_file[response["fileId"]])
        return response

    def locked(self, file: FileSimulator, bypass: bool = False) -> bool:
        """Return whether a version may not be deleted now; `bypass`: the caller may overrule mode governance."""
        retention = file.file_retention
        if retention is None or not retention.retain_until or retention.retain_until <= self.api.clock.now() * 1000:
            return False
        return retention.mode is RetentionMode.COMPLIANCE or (retention.mode is RetentionMode.GOVERNANCE and not bypass)

    def remove_version(self, file: FileSimulator) -> None:
        """Delete a version, regardless of its retention."""
        del self.file_name_and_id_to_file[file.sort_key()], self.file_id_to_file[file.file_id]

    def delete_file_version(
        self, account_auth_token: str, file_id: str, file_name: str, bypass_governance: bool = False
    ) -> dict[str, Any]:
        """Delete a version unless its retention forbids it."""
        file = self.get_file(file_id, file_name)
        bypass = bypass_governance and self._check_capability(account_auth_token, "bypassGovernance")
        if self.locked(file, bypass):
            raise exception.AccessDenied()
        self.remove_version(file)
        return {"fileId": file_id, "fileName": file_name, "uploadTimestamp": file.upload_timestamp}

    def update_file_retention(
        self,
        account_auth_token: str,
        file_id: str,
        file_name: str,
        file_retention: FileRetentionSetting,
        bypass_governance: bool = False,
    ) -> dict[str, Any]:
        """Set a version's retention; a compliance retention cannot be removed or shortened."""
        file = self.get_file(file_id, file_name)
        old = file.file_retention
        later = file_retention.retain_until or 0
        if self.locked(file) and old.mode is RetentionMode.COMPLIANCE:
            if file_retention.mode is not RetentionMode.COMPLIANCE or later < old.retain_until:
                raise exception.AccessDenied()
        elif self.locked(file) and later < old.retain_until and not bypass_governance:
            raise exception.AccessDenied()
        return super().update_file_retention(account_auth_token, file_id, file_name, file_retention, bypass_governance)

    def lifecycle(self, now: float) -> list[str]:
        """Apply the bucket's lifecycle rules, as at time `now` (seconds); return the names of deleted versions."""
        deleted = []
        for name in sorted({name for name, _ in self.file_name_and_id_to_file}):
            rule = next((r for r in self.lifecycle_rules if name.startswith(r["fileNamePrefix"])), None)
            if rule:
                version_count = self._apply_rule(name, rule, now * 1000)
                deleted += [name] * version_count
        return deleted

    def _apply_rule(self, name: str, rule: dict[str, Any], now: float) -> int:
        hide = rule.get("daysFromUploadingToHiding")
        delete = rule.get("daysFromHidingToDeleting")
        versions = self.versions(name)
        deleted = 0
        if hide and versions and versions[0].is_visible() and versions[0].upload_timestamp + hide * DAY * 1000 <= now:
            self.hide_file(self.api.current_token, name)
            versions = self.versions(name)
        if not delete:
            return 0
        for newer, file in reversed(list(itertools.pairwise(versions))):  # oldest first
            if newer.upload_timestamp + delete * DAY * 1000 <= now and not self.locked(file):
                self.remove_version(file)
                deleted += 1
        left = self.versions(name)
        # A hide marker is deleted once there is no older version of the file.
        if len(left) == 1 and left[0].action == "hide" and left[0].upload_timestamp + delete * DAY * 1000 <= now:
            self.remove_version(left[0])
        return deleted


class Account(B2Simulator):  # type: ignore[misc]  # b2sdk has no types
    """The service as seen by one account. `clock` moves its time; `capped`: uploads are refused."""

    BUCKET_SIMULATOR_CLASS = Bucket

    def __init__(self) -> None:
        super().__init__()
        self.clock = Clock()
        self.capped = False
        # Ranges, because Python 3.14 cannot pickle `itertools.count`.
        self.file_ids = iter(range(FIRST_ID, 0, -1))
        self.bucket_id_counter = iter(range(FIRST_ID))
        self.taken: set[str] = set()  # names of buckets of other accounts

    def __getstate__(self) -> dict[str, Any]:
        """Return the state for pickle, without the locks of running uploads."""
        return vars(self) | {"currently_used_auth_tokens": defaultdict(_new_lock)}

    # -- keys --------------------------------------------------------------------------------------------------

    def create_key(self, *args: Any, **kwargs: Any) -> dict[str, Any]:
        """Create an application key whose secret, like B2's, contains characters that need quoting."""
        response = super().create_key(*args, **kwargs)
        key = self.key_id_to_key[response["applicationKeyId"]]
        key.key = response["applicationKey"] = "K004" + base64.b64encode(os.urandom(20)).decode().rstrip("=")
        return response

    def delete_key(self, api_url: str, account_auth_token: str, application_key_id: str) -> dict[str, Any]:
        """Delete an application key, if the caller has the capability."""
        self.require(self.auth_token_to_key[account_auth_token], "deleteKeys")
        return super().delete_key(api_url, account_auth_token, application_key_id)

    def valid_key(self, key_id: str) -> KeySimulator | None:
        """Return a key by its ID, or None if there is none or it is expired."""
        key = self.key_id_to_key.get(key_id)
        expires = key and key.expiration_timestamp_or_none
        return None if expires and expires <= self.clock.now() else key

    def authorize_account(self, realm_url: str, application_key_id: str, application_key: str) -> dict[str, Any]:
        """Return a token for a key."""
        if self.valid_key(application_key_id) is None:
            raise exception.InvalidAuthToken("application key ID not valid", "unauthorized")
        return super().authorize_account(realm_url, application_key_id, application_key)

    def require(
        self, key: KeySimulator, capability: str, bucket: Bucket | None = None, name: str | None = None
    ) -> None:
        """Raise Unauthorized unless a key has a capability, in a bucket, for a file name or a prefix of names."""
        inside = not key.buckets_or_none or bucket is None or bucket.bucket_id in key._get_bucket_ids()
        prefix = key.name_prefix_or_none or ""
        if capability not in key.capabilities or not inside or (name is not None and not name.startswith(prefix)):
            raise exception.Unauthorized(f"not entitled: {capability}", "unauthorized")

    def _assert_account_auth(
        self,
        api_url: str,
        token: str,
        account_id: str,
        capability: str,
        bucket_id: str | None = None,
        file_name: str | None = None,
    ) -> None:
        # The simulator knows the bucket of few calls; for the others `native.RESTRICTED_CALLS` checks bucket and name.
        key = self.auth_token_to_key[token]
        if token in self.expired_auth_tokens:
            raise exception.InvalidAuthToken("auth token expired", "auth_token_expired")
        if key.account_id != account_id:
            raise exception.Unauthorized("not of this account", "unauthorized")
        bucket = self.bucket_id_to_bucket.get(bucket_id)
        if capability == "listBuckets" and key.buckets_or_none and bucket is None:
            raise exception.Unauthorized("the key is restricted to a bucket", "unauthorized")
        self.require(key, capability, bucket, file_name)

    # -- buckets -----------------------------------------------------------------------------------------------

    def create_bucket(
        self, api_url: str, account_auth_token: str, account_id: str, bucket_name: str, *args: Any, **kwargs: Any
    ) -> dict[str, Any]:
        """Create a bucket; names are unique across all accounts."""
        if not re.fullmatch(r"[-a-zA-Z0-9]{6,63}", bucket_name):
            raise exception.BadRequest("Invalid characters in bucketName", "bad_request")
        if bucket_name in self.taken:
            raise exception.DuplicateBucketName(bucket_name)
        return super().create_bucket(api_url, account_auth_token, account_id, bucket_name, *args, **kwargs)

    def delete_bucket(self, api_url: str, account_auth_token: str, account_id: str, bucket_id: str) -> dict[str, Any]:
        """Delete a bucket that is empty."""
        if self._get_bucket_by_id(bucket_id).file_id_to_file:
            raise exception.BadRequest("Cannot delete non-empty bucket", "cannot_delete_non_empty_bucket")
        return super().delete_bucket(api_url, account_auth_token, account_id, bucket_id)

    def update_bucket(
        self,
        api_url: str,
        account_auth_token: str,
        account_id: str,
        bucket_id: str,
        default_retention: BucketRetentionSetting | None = None,
        **kwargs: Any,
    ) -> dict[str, Any]:
        """Change a bucket; changing its retention needs a separate capability."""
        if default_retention is not None:
            self.require(self.auth_token_to_key[account_auth_token], "writeBucketRetentions")
        return super().update_bucket(
            api_url, account_auth_token, account_id, bucket_id, default_retention=default_retention, **kwargs
        )

    def lifecycle(self, now: float | None = None) -> list[str]:
        """Run the daily lifecycle job as at `now` (epoch seconds; default: the clock); return the deleted names."""
        if now is None:
            now = self.clock.now()
        return [name for bucket in self.bucket_name_to_bucket.values() for name in bucket.lifecycle(now)]

    def stored(self) -> dict[str, dict[str, int]]:
        """Return bucket -> {"bytes", "hidden_bytes", "files", "versions"}; hidden: all but the newest versions."""
        return {name: _sums(bucket) for name, bucket in self.bucket_name_to_bucket.items()}


def _new_lock() -> threading.Lock:
    return threading.Lock()


def _sums(bucket: Bucket) -> dict[str, int]:
    files = [file for file in bucket.file_id_to_file.values() if file.data_bytes is not None]
    newest = {}
    for file in sorted(bucket.file_id_to_file.values(), key=lambda file: file.sort_key(), reverse=True):
        newest[file.name] = file  # the smallest ID last: the newest
    total = sum(len(file.data_bytes) for file in files)
    current = [file for file in newest.values() if file.is_visible()]
    visible = sum(len(file.data_bytes) for file in current)
    return {"bytes": total, "hidden_bytes": total - visible, "files": len(current), "versions": len(files)}
