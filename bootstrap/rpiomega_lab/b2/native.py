"""The native API of the stand-in (backblaze.com/apidocs): HTTP requests to calls of b2sdk's simulator."""

from __future__ import annotations

import inspect
import io
import json
import re
import urllib.parse
from base64 import b64decode
from typing import TYPE_CHECKING, Any, Protocol

from b2sdk.v3 import (
    BucketRetentionSetting,
    EncryptionSettingFactory,
    FileRetentionSetting,
    KeySimulator,
    RawSimulator,
    exception,
)

if TYPE_CHECKING:
    from collections import Counter
    from email.message import Message

    from rpiomega_lab.b2.service import Account, Bucket

# Values that the simulator expects as objects, by their name in B2's API.
OBJECTS = {
    "defaultServerSideEncryption": lambda value: EncryptionSettingFactory.from_file_version_dict(
        {"serverSideEncryption": value}
    ),
    "defaultRetention": BucketRetentionSetting.from_bucket_retention_dict,
    "fileRetention": FileRetentionSetting.from_file_retention_value_dict,
}
NAMES = {"fileLockEnabled": "is_file_lock_enabled", "validDurationInSeconds": "valid_duration_seconds"}
STATUS = (  # exception, status, code: the first match applies
    (exception.InvalidAuthToken, 401, "bad_auth_token"),
    (exception.Unauthorized, 401, "unauthorized"),
    (exception.DuplicateBucketName, 400, "duplicate_bucket_name"),
    (exception.NonExistentBucket, 400, "bad_bucket_id"),
    (exception.FileNotPresent, 400, "file_not_present"),
    (exception.Conflict, 409, "conflict"),
    (exception.BadJson, 400, "bad_json"),
    (exception.StorageCapExceeded, 403, "storage_cap_exceeded"),
    (exception.AccessDenied, 403, "access_denied"),
)
CODES = {  # fault kind -> error code
    "unavailable": "service_unavailable",
    "too_many": "too_many_requests",
    "capped": "storage_cap_exceeded",
    "revoked": "bad_auth_token",
    "expired": "expired_auth_token",
}
# call -> capability, for the calls in which the simulator ignores the key's bucket and name prefix.
RESTRICTED_CALLS = {
    "get_upload_url": "writeFiles",
    "start_large_file": "writeFiles",
    "hide_file": "writeFiles",
    "list_file_names": "listFiles",
    "list_file_versions": "listFiles",
    "list_unfinished_large_files": "listFiles",
    "delete_file_version": "deleteFiles",
    "get_file_info": "readFiles",
    "update_file_retention": "writeFileRetentions",
}
CLASSES = {"list_buckets": "C", "list_file_names": "C", "list_file_versions": "C", "list_keys": "C", "create_key": "C",
           "create_bucket": "C", "update_bucket": "C", "authorize_account": "C", "get_file_info": "B"}  # fmt: skip


class Service(Protocol):
    """The attributes of `server.Server` that the native API uses."""

    url: str
    simulator: Account
    requests: list[str]
    calls: Counter[str]


def respond(
    server: Service, method: str, path: str, headers: Message, body: bytes
) -> tuple[int, dict[str, str], bytes]:
    """Return status, headers and body of the response to a request."""
    try:
        content = _Call(server, headers).handle(method, path, body)
        if isinstance(content, tuple):
            return 200, *content
        return 200, {}, json.dumps(content, default=list).encode()
    except Exception as error:  # noqa: BLE001 - every request must get a response
        status, code = _status(error)
        return status, {}, json.dumps({"status": status, "code": code, "message": str(error)}).encode()


class _Call:
    """One request to a `Server`."""

    def __init__(self, server: Service, headers: Message) -> None:
        self.server = server
        self.simulator = server.simulator
        self.headers = headers
        self.token = headers.get("Authorization", "")

    def handle(self, method: str, path: str, body: bytes) -> dict[str, Any] | tuple[dict[str, str], bytes]:
        if method == "POST":
            plain = path.partition("?")[0]
            return self._upload(plain, body) if plain.startswith("/upload/") else self._call(plain, body)
        return self._download(path) if "/file/" in path or "by_id" in path else self._call(path)

    def _call(self, path: str, body: bytes = b"") -> dict[str, Any]:
        name = path.rpartition("/")[2].partition("?")[0]
        self.server.requests.append(name)
        call = name[len("b2_") :]
        self.server.calls[CLASSES.get(call, "A")] += 1
        if name == "b2_authorize_account":
            key_id, _, key = b64decode(self.token.partition(" ")[2]).decode().partition(":")
            response = self._rewrite_urls(self.simulator.authorize_account(self.server.url, key_id, key))
            response["apiInfo"]["storageApi"]["s3ApiUrl"] = self.server.url
            return response
        key = self._key()
        method = getattr(self.simulator, call)
        parameters = inspect.signature(getattr(RawSimulator, call)).parameters
        values = json.loads(body or b"{}")
        self._check(call, key, values)
        arguments = {}
        for field, value in values.items():
            parameter = NAMES.get(field) or re.sub("([A-Z])", lambda match: "_" + match[1].lower(), field)
            if parameter in parameters and (
                value is not None or parameters[parameter].default is inspect.Parameter.empty
            ):
                arguments[parameter] = OBJECTS[field](value) if field in OBJECTS else value
        return self._rewrite_urls(method(RawSimulator.API_URL, self.token, **arguments))

    def _key(self) -> KeySimulator:
        key = self.simulator.auth_token_to_key.get(self.token)
        if key is None or self.simulator.valid_key(key.application_key_id) is not key:
            raise exception.InvalidAuthToken("unknown token", "bad_auth_token")
        return key

    def _check(self, call: str, key: KeySimulator, values: dict[str, Any]) -> None:
        if call not in RESTRICTED_CALLS:
            return
        bucket_id = values.get("bucketId") or self.simulator.file_id_to_bucket_id.get(values.get("fileId"))
        bucket = self.simulator.bucket_id_to_bucket.get(bucket_id)
        name = values.get("fileName")
        if call.startswith("list_"):
            name = values.get("prefix") or ""
        self.simulator.require(key, RESTRICTED_CALLS[call], bucket, name)

    def _rewrite_urls(self, response: dict[str, Any]) -> dict[str, Any]:
        """Replace the simulator's addresses with this server's."""
        text = json.dumps(response, default=list)
        text = text.replace("https://upload.example.com", f"{self.server.url}/upload")
        text = text.replace(RawSimulator.API_URL, self.server.url).replace(RawSimulator.DOWNLOAD_URL, self.server.url)
        return json.loads(text)

    def _upload(self, path: str, body: bytes) -> dict[str, Any]:
        headers = self.headers
        simulator = self.simulator
        url = "https://upload.example.com" + path[len("/upload") :]
        token = headers["Authorization"].replace(f"{self.server.url}/upload", "https://upload.example.com")
        self.server.requests.append("upload")
        self.server.calls["A"] += 1
        stream = io.BytesIO(body)
        size = len(body)
        sha1 = headers["X-Bz-Content-Sha1"]
        if path.startswith("/upload/part/"):
            return simulator.upload_part(url, token, int(headers["X-Bz-Part-Number"]), size, sha1, stream)
        name = urllib.parse.unquote(headers["X-Bz-File-Name"])
        self.token = url.rpartition("/")[2]
        simulator.require(self._key(), "writeFiles", None, name)
        kind = headers.get("Content-Type", "b2/x-auto")
        return simulator.upload_file(url, token, name, size, kind, sha1, {}, stream)

    def _download(self, path: str) -> tuple[dict[str, str], bytes]:
        simulator = self.simulator
        key = self._key()
        self.server.calls["B"] += 1
        bucket, file = self._download_target(path)
        simulator.require(key, "readFiles", bucket, file)
        match = re.fullmatch(r"bytes=(\d+)-(\d+)", self.headers.get("Range") or "")
        span = (int(match[1]), int(match[2])) if match else None
        with simulator.download_file_from_url(self.token, RawSimulator.DOWNLOAD_URL + path, range_=span) as response:
            return dict(response.headers), response.raw.data_bytes

    def _download_target(self, path: str) -> tuple[Bucket | None, str]:
        """Return the bucket and the name of the file that a download asks for."""
        if "/file/" in path:
            bucket, _, name = path.partition("/file/")[2].partition("/")
            return self.simulator.bucket_name_to_bucket.get(bucket), urllib.parse.unquote(name.partition("?")[0])
        file_id = urllib.parse.parse_qs(path.partition("?")[2]).get("fileId", [""])[0]
        bucket = self.simulator.bucket_id_to_bucket.get(self.simulator.file_id_to_bucket_id.get(file_id))
        return bucket, bucket.file_id_to_file[file_id].name if bucket else ""


def _status(error: Exception) -> tuple[int, str]:
    for kind, status, code in STATUS:
        if isinstance(error, kind):
            return status, code
    return 400, getattr(error, "code", "bad_request")
