"""Lists all file versions in a bucket, including hidden ones, through the S3 API with restic's credentials.

The b2 CLI could do this too, but takes seconds to start. See AWS, "Signature Version 4" and "ListObjectVersions".
"""

from __future__ import annotations

import configparser
import hashlib
import hmac
import http.client
import time
import urllib.parse
import urllib.request
import xml.etree.ElementTree as ET
from collections.abc import Iterator
from dataclasses import dataclass

from omega.core import files
from omega.core.errors import Failure

PAGE_TIMEOUT = 60  # seconds
_EMPTY_SHA256 = hashlib.sha256(b"").hexdigest()


@dataclass(frozen=True)
class FileVersion:
    """One version of a file in the bucket."""

    name: str
    size: int
    current: bool  # the latest version, and not hidden
    time: str  # ISO 8601


def versions(endpoint: str, bucket: str, prefix: str, aws_file: str, region: str) -> Iterator[FileVersion]:
    """Yield all versions below a prefix, sorted by name. Each page of 1,000 costs one B2 class C transaction.

    :param endpoint: for example ``https://s3.us-west-004.backblazeb2.com``
    :param aws_file: path of an AWS shared credentials file
    :raises Failure: the request failed or the response is malformed
    """
    try:
        yield from _pages(endpoint, bucket, prefix, aws_file, region)
    except (OSError, http.client.HTTPException, ET.ParseError, KeyError, ValueError, configparser.Error) as error:
        cause = f"cannot list {prefix} in bucket {bucket} ({error or type(error).__name__})"
        raise Failure(cause, "the next backup will retry") from None


def _pages(endpoint: str, bucket: str, prefix: str, aws_file: str, region: str) -> Iterator[FileVersion]:
    parser = configparser.RawConfigParser()
    parser.read_string(files.read(aws_file) or "[default]")
    key = (parser.get("default", "aws_access_key_id"), parser.get("default", "aws_secret_access_key"))
    query = {"versions": "", "prefix": prefix, "encoding-type": "url"}
    truncated = True
    while truncated:
        with urllib.request.urlopen(
            _signed_request(endpoint, bucket, query, key, region), timeout=PAGE_TIMEOUT
        ) as response:
            page = ET.fromstring(response.read())
        for entry in page:
            if entry.tag.endswith("}Version"):
                fields = {item.tag.rpartition("}")[2]: item.text or "" for item in entry}
                name = urllib.parse.unquote_plus(fields["Key"])
                yield FileVersion(name, int(fields["Size"]), fields["IsLatest"] == "true", fields["LastModified"])
        header = {item.tag.rpartition("}")[2]: item.text or "" for item in page}
        truncated = header.get("IsTruncated") == "true"
        for name, marker in (("key-marker", "NextKeyMarker"), ("version-id-marker", "NextVersionIdMarker")):
            if header.get(marker):
                query[name] = urllib.parse.unquote_plus(header[marker])


def _signed_request(
    endpoint: str, bucket: str, query: dict[str, str], key: tuple[str, str], region: str
) -> urllib.request.Request:
    """Return a signed GET request for the bucket."""
    host, now = urllib.parse.urlsplit(endpoint).netloc, time.strftime("%Y%m%dT%H%M%SZ", time.gmtime())
    query_string = "&".join(f"{_quote(name)}={_quote(query[name])}" for name in sorted(query))
    headers = {"host": host, "x-amz-content-sha256": _EMPTY_SHA256, "x-amz-date": now}
    names = ";".join(headers)
    lines = "".join(f"{name}:{value}\n" for name, value in headers.items())
    canonical_request = f"GET\n/{bucket}\n{query_string}\n{lines}\n{names}\n{_EMPTY_SHA256}"
    scope = f"{now[:8]}/{region}/s3/aws4_request"
    secret = f"AWS4{key[1]}".encode()
    for part in scope.split("/"):
        secret = hmac.digest(secret, part.encode(), "sha256")
    string_to_sign = f"AWS4-HMAC-SHA256\n{now}\n{scope}\n{hashlib.sha256(canonical_request.encode()).hexdigest()}"
    signature = hmac.digest(secret, string_to_sign.encode(), "sha256").hex()
    headers["Authorization"] = (
        f"AWS4-HMAC-SHA256 Credential={key[0]}/{scope}, SignedHeaders={names}, Signature={signature}"
    )
    return urllib.request.Request(f"{endpoint}/{bucket}?{query_string}", headers=headers)


def _quote(text: str) -> str:
    """Percent-encode a query component as Signature Version 4 requires."""
    return urllib.parse.quote(text, safe="-_.~")
