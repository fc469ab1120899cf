"""
Calls to Backblaze B2 through b2sdk.

The workstation imports this module and uses `respond` with CALLS. A node runs it as a script in the virtual environment
of the b2 command, with ACCOUNT_FILE_CALLS: it reads a JSON request from standard input and writes a JSON response to
standard output, so that the credentials appear in neither the arguments nor the environment.
"""

from __future__ import annotations

import contextlib
import itertools
import json
import logging
import os
import pwd
import re
import sys
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from typing import TYPE_CHECKING, Any

if TYPE_CHECKING:
    from types import ModuleType

    from b2sdk.v3 import AbstractAccountInfo, B2Api, Bucket, BucketRetentionSetting, FileVersion

CONNECT_TIMEOUT, READ_TIMEOUT = 10, 60
DELETE_THREADS = 8  # B2 deletes one file version per request
KINDS = (  # (kind, class names in b2sdk.v3.exception); the first match wins
    ("denied", ("InvalidAuthToken",)),
    ("not_allowed", ("Unauthorized", "RestrictedBucket", "NotAllowedByAppKeyError", "AccessDenied")),
    ("not_found", ("NonExistentBucket", "BucketIdNotFound", "FileOrBucketNotFound")),
    ("taken", ("DuplicateBucketName",)),
    ("conflict", ("Conflict",)),
    ("capped", ("CapExceeded", "StorageCapExceeded", "TransactionCapExceeded")),
    ("clock", ("ClockSkew",)),
    ("unreachable", ("B2ConnectionError", "UnknownHost", "B2RequestTimeout", "ServiceError", "ConnectionReset")),
    ("unreachable", ("TooManyRequests", "InvalidJsonResponse", "BrokenPipe")),
)


def main() -> None:
    """Handle the request on standard input."""
    json.dump(respond(json.load(sys.stdin)), sys.stdout)


def respond(request: dict[str, Any]) -> dict[str, Any]:
    """
    Make one call and return the response.

    :param request: account (key_id, key, endpoint), call (a key of CALLS or ACCOUNT_FILE_CALLS), arguments, and user
        (None for the current user)
    :return: ``{"result": ...}``, or ``{"error": {"kind", "message"}}`` with a kind from
        `omega.repository.b2.client.HINTS`
    """
    try:
        import b2sdk.v3
        import b2sdk.v3.exception  # makes b2sdk.v3.exception an attribute

        if request.get("user"):
            _become(request["user"])
        return {"result": _dispatch(b2sdk.v3, request)}
    except ImportError as error:
        return {"error": {"kind": "missing", "message": str(error)}}
    except Exception as error:  # noqa: BLE001 - every error is reported to the caller as data
        return {"error": {"kind": _kind(error), "message": _message(error)}}


def _become(user: str) -> None:
    """Change this process to ``user``, so that the account file is in their home and belongs to them."""
    entry = pwd.getpwnam(user)
    if os.geteuid() != entry.pw_uid:
        os.initgroups(user, entry.pw_gid)
        os.setgid(entry.pw_gid)
        os.setuid(entry.pw_uid)
    os.environ["HOME"] = entry.pw_dir
    os.umask(0o077)


def _dispatch(sdk: ModuleType, request: dict[str, Any]) -> Any:
    # At level DEBUG, b2sdk logs the secret of each key that it creates.
    logging.getLogger("b2sdk").setLevel(logging.CRITICAL)
    logging.getLogger().addHandler(logging.NullHandler())
    call = request["call"]
    arguments = request.get("arguments") or {}
    account = request["account"]
    if call in ACCOUNT_FILE_CALLS:
        return ACCOUNT_FILE_CALLS[call](sdk, account)
    api = _login(sdk, sdk.InMemoryAccountInfo(), account)
    return CALLS[call](sdk, api, **arguments)


def _login(sdk: ModuleType, info: AbstractAccountInfo, account: dict[str, str]) -> B2Api:
    import requests

    class SessionWithTimeout(requests.Session):
        def request(self, *args: Any, **kwargs: Any) -> requests.Response:
            return super().request(*args, **{**kwargs, "timeout": (CONNECT_TIMEOUT, READ_TIMEOUT)})

    api = sdk.B2Api(info, api_config=sdk.B2HttpApiConfig(http_session_factory=SessionWithTimeout))
    api.authorize_account(account["key_id"], account["key"], account.get("endpoint") or "production")
    return api


def _account_file(sdk: ModuleType) -> str:
    # Ignore the caller's environment: the file must be where the user's own shell finds it.
    for name in ("B2_ACCOUNT_INFO", "XDG_CONFIG_HOME"):
        os.environ.pop(name, None)
    old = os.path.expanduser("~/.b2_account_info")
    return old if os.path.exists(old) else os.path.expanduser("~/.config/b2/account_info")


def _is_authorized(sdk: ModuleType, account: dict[str, str]) -> bool:
    """Return whether the user's account file contains exactly this account. Nothing is written."""
    path = _account_file(sdk)
    if not os.path.exists(path) or os.stat(path).st_mode & 0o077:
        return False
    try:
        info = sdk.SqliteAccountInfo(file_name=path)
        realm = info.get_realm()
        stored = (info.get_application_key_id(), info.get_application_key(), sdk.REALM_URLS.get(realm, realm))
    except (sdk.exception.MissingAccountData, sdk.exception.CorruptAccountInfo):
        return False
    endpoint = account.get("endpoint") or "production"
    return stored == (account["key_id"], account["key"], sdk.REALM_URLS.get(endpoint, endpoint))


def _authorize(sdk: ModuleType, account: dict[str, str]) -> None:
    """Replace the user's account file, but only if B2 accepts the key."""
    path = _account_file(sdk)
    temporary = f"{path}.rpiomega"
    os.makedirs(os.path.dirname(path), mode=0o700, exist_ok=True)
    with contextlib.suppress(FileNotFoundError):
        os.unlink(temporary)
    try:
        _login(sdk, sdk.SqliteAccountInfo(file_name=temporary), account)
        os.chmod(temporary, 0o600)
        os.replace(temporary, path)
    finally:
        with contextlib.suppress(FileNotFoundError):
            os.unlink(temporary)


def _deauthorize(sdk: ModuleType, account: dict[str, str]) -> None:
    if _is_authorized(sdk, account):
        os.unlink(_account_file(sdk))


def _whoami(sdk: ModuleType, api: B2Api) -> dict[str, Any]:
    allowed = api.account_info.get_allowed()
    return {
        "key_id": api.account_info.get_application_key_id(),
        "capabilities": sorted(allowed["capabilities"]),
        "buckets": [bucket["name"] or bucket["id"] for bucket in allowed.get("buckets") or []],
        "name_prefix": allowed.get("namePrefix") or "",
        "s3_endpoint": api.account_info.get_s3_api_url(),
    }


def _bucket_dict(bucket: Bucket) -> dict[str, Any]:
    return {
        "name": bucket.name,
        "id": bucket.id_,
        "type": bucket.type_,
        "info": dict(bucket.bucket_info or {}),
        "lifecycle_rules": [dict(rule) for rule in bucket.lifecycle_rules or []],
        "retention": _retention(bucket.default_retention),
        "revision": bucket.revision,
    }


def _retention(setting: BucketRetentionSetting | None) -> dict[str, Any]:
    """
    Return a bucket's default retention as ``{"mode", "days"}``, counting a year as 365 days.

    The mode is "none" without a retention, and "unknown" if the key may not read it.
    """
    if setting is None:
        return {"mode": "unknown", "days": 0}
    period = setting.period
    days = period.duration * (365 if period.unit == "years" else 1) if period else 0
    return {"mode": setting.mode.value or "none", "days": days}


def _buckets(sdk: ModuleType, api: B2Api, name: str) -> list[dict[str, Any]]:
    return [_bucket_dict(bucket) for bucket in api.list_buckets(bucket_name=name)]


def _find(sdk: ModuleType, api: B2Api, name: str) -> Bucket:
    # With a bucket-restricted key, get_bucket_by_name returns a cached object that has only the name.
    buckets = api.list_buckets(bucket_name=name)
    if not buckets:
        raise sdk.exception.NonExistentBucket(name)
    return buckets[0]


def _create_bucket(
    sdk: ModuleType,
    api: B2Api,
    name: str,
    type: str,
    info: dict[str, str],
    lifecycle_rules: list[dict[str, Any]],
    file_lock: bool | None,
) -> dict[str, Any]:
    bucket = api.create_bucket(
        name, type, bucket_info=info, lifecycle_rules=lifecycle_rules, is_file_lock_enabled=file_lock
    )
    return _bucket_dict(bucket)


def _update_bucket(
    sdk: ModuleType,
    api: B2Api,
    name: str,
    revision: int,
    type: str,
    info: dict[str, str],
    lifecycle_rules: list[dict[str, Any]],
    file_lock: bool | None,
    retention: dict[str, Any] | None,
) -> dict[str, Any]:
    """Update a bucket if it still has `revision`. A `file_lock` or `retention` of None is left unchanged."""
    default_retention = None
    if retention is not None:
        period = sdk.RetentionPeriod(days=retention["days"]) if retention["days"] else None
        default_retention = sdk.BucketRetentionSetting(sdk.RetentionMode(retention["mode"]), period)
    bucket = _find(sdk, api, name).update(
        if_revision_is=revision,
        bucket_type=type,
        bucket_info=info,
        lifecycle_rules=lifecycle_rules,
        is_file_lock_enabled=file_lock,
        default_retention=default_retention,
    )
    return _bucket_dict(bucket)


def _has_files(sdk: ModuleType, api: B2Api, name: str, prefix: str) -> bool:
    """Return whether a bucket has any file version below `prefix`."""
    return any(_find(sdk, api, name).ls(prefix, latest_only=False, recursive=True, fetch_count=1))


def _versions(bucket: Bucket, prefix: str, exclude: str) -> list[FileVersion]:
    """Return the file versions below `prefix` but not below `exclude`: by name, and for each name the newest first."""
    versions = (version for version, _ in bucket.ls(prefix, latest_only=False, recursive=True))
    return [version for version in versions if not version.file_name.startswith(exclude)]


def _stored_bytes(sdk: ModuleType, api: B2Api, name: str, prefix: str, exclude: str) -> int:
    """Return the size of all file versions below `prefix` but not below `exclude`, hidden files included."""
    return sum(version.size or 0 for version in _versions(_find(sdk, api, name), prefix, exclude))


def _delete_files(sdk: ModuleType, api: B2Api, name: str, prefix: str, exclude: str) -> int:
    """
    Permanently delete all file versions below `prefix` but not below `exclude`. Return the bytes that remain.

    A version under object lock cannot be deleted. It is hidden instead, so that a lifecycle rule deletes it later.
    """
    bucket = _find(sdk, api, name)

    def delete(versions: list[FileVersion]) -> int:
        while versions:  # oldest first: deleting a hide marker would reveal the version below it
            try:
                bucket.delete_file_version(versions[-1].id_, versions[-1].file_name)
            except sdk.exception.AccessDenied:
                if versions[0].action == "upload":
                    bucket.hide_file(versions[0].file_name)
                break
            versions.pop()
        return sum(version.size or 0 for version in versions)

    by_name = itertools.groupby(_versions(bucket, prefix, exclude), lambda version: version.file_name)
    with ThreadPoolExecutor(DELETE_THREADS) as pool:
        return sum(pool.map(delete, [list(versions) for _, versions in by_name]))


def _fetch_at(sdk: ModuleType, api: B2Api, name: str, prefix: str, at: float, folder: str) -> dict[str, int]:
    """
    Download the files below `prefix` as they were at Unix time `at`.

    Files that were hidden or overwritten later are read from their older versions, so the key needs only list and read
    capabilities. Existing files of the right size are skipped, which resumes an interrupted download.
    """
    bucket = _find(sdk, api, name)
    counts = {"files": 0, "bytes": 0, "later": 0}
    seen = set()
    for version, _ in bucket.ls(prefix, latest_only=False, recursive=True):  # newest version first
        if version.upload_timestamp > at * 1000 or version.file_name in seen:
            counts["later"] += version.upload_timestamp > at * 1000
            continue
        seen.add(version.file_name)
        if version.action != "upload":
            continue
        target = os.path.normpath(os.path.join(folder, version.file_name[len(prefix) :]))
        if not target.startswith(os.path.join(os.path.normpath(folder), "")):
            raise ValueError(f"the bucket's file {version.file_name} would be written outside {folder}")
        if not (os.path.isfile(target) and os.path.getsize(target) == version.size):
            os.makedirs(os.path.dirname(target), mode=0o700, exist_ok=True)
            # b2sdk verifies the SHA-1 of the download.
            api.download_file_by_id(version.id_).save_to(f"{target}.part")
            os.replace(f"{target}.part", target)
        counts["files"] += 1
        counts["bytes"] += version.size
    return counts


def _keys(sdk: ModuleType, api: B2Api) -> list[dict[str, Any]]:
    return [
        {
            "name": key.key_name,
            "key_id": key.id_,
            "capabilities": sorted(key.capabilities),
            "bucket_ids": key.bucket_ids or [],
            "name_prefix": key.name_prefix or "",
            "expires": key.expiration_timestamp_millis and key.expiration_timestamp_millis // 1000,
        }
        for key in api.list_keys()
    ]


def _create_key(
    sdk: ModuleType, api: B2Api, name: str, capabilities: list[str], bucket_ids: list[str], name_prefix: str
) -> dict[str, str]:
    key = api.create_key(capabilities, name, bucket_ids=bucket_ids, name_prefix=name_prefix or None)
    return {"key_id": key.id_, "key": key.application_key}


def _delete_key(sdk: ModuleType, api: B2Api, key_id: str) -> None:
    api.delete_key_by_id(key_id)


# Calls that manage the account file of the user's b2 command. They receive the account instead of a session.
ACCOUNT_FILE_CALLS: dict[str, Callable[[ModuleType, dict[str, str]], bool | None]] = {
    "is_authorized": _is_authorized,
    "authorize": _authorize,
    "deauthorize": _deauthorize,
}
CALLS: dict[str, Callable[..., Any]] = {
    "whoami": _whoami,
    "buckets": _buckets,
    "create_bucket": _create_bucket,
    "update_bucket": _update_bucket,
    "has_files": _has_files,
    "stored_bytes": _stored_bytes,
    "delete_files": _delete_files,
    "fetch_at": _fetch_at,
    "keys": _keys,
    "create_key": _create_key,
    "delete_key": _delete_key,
}


def _kind(error: Exception) -> str:
    names = {base.__name__ for base in type(error).__mro__}
    return next((kind for kind, classes in KINDS if names & set(classes)), "bad_request")


def _message(error: Exception) -> str:
    cause = re.search(r"\[Errno -?\d+\] ([^\"')]+)", str(error))
    if cause and _kind(error) == "unreachable":
        return f"no connection to B2 ({cause[1]})"  # extracted from the nested errors of several libraries
    return " ".join(str(error).split()) or type(error).__name__


if __name__ == "__main__":
    main()
