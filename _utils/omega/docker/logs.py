"""Validate the options of Docker's built-in log drivers, which `dockerd --validate` does not check."""

from __future__ import annotations

import re
from collections.abc import Iterable, Iterator
from typing import Any

# Every option of releases 20.10 to 29.7 (moby daemon/logger/*/). If the installed release does not know an option, it
# fails to start and the settings are rolled back.
_COMMON = frozenset({"mode", "max-buffer-size"})
_CACHE = frozenset({"cache-disabled", "cache-max-size", "cache-max-file", "cache-compress"})
_METADATA = frozenset({"env", "env-regex", "labels", "labels-regex", "tag"})
_FILE = frozenset({"max-size", "max-file", "compress"})


def _prefixed(prefix: str, names: str) -> frozenset[str]:
    return frozenset(f"{prefix}-{name}" for name in names.split())


OPTIONS = {
    "json-file": _METADATA | _FILE,
    "local": _FILE,
    "journald": _METADATA,
    "syslog": _METADATA | _prefixed("syslog", "address facility format tls-ca-cert tls-cert tls-key tls-skip-verify"),
    "gelf": _METADATA
    | _prefixed("gelf", "address compression-level compression-type tcp-max-reconnect tcp-reconnect-delay"),
    "fluentd": _METADATA
    | _prefixed(
        "fluentd",
        "address async async-connect async-reconnect-interval buffer-limit max-retries read-timeout request-ack "
        "retry-wait sub-second-precision write-timeout",
    ),
    "awslogs": frozenset({"tag"})
    | _prefixed(
        "awslogs",
        "create-group create-stream credentials-endpoint datetime-format endpoint force-flush-interval-seconds format "
        "group max-buffered-events multiline-pattern region stream",
    ),
    "splunk": _METADATA
    | _prefixed(
        "splunk",
        "caname capath format gzip gzip-level index index-acknowledgment insecureskipverify source sourcetype token "
        "url verify-connection",
    ),
    "gcplogs": (_METADATA - {"tag"}) | _prefixed("gcp", "log-cmd meta-id meta-name meta-zone project"),
    "logentries": _METADATA | {"logentries-token", "line-only"},
}
DEFAULT = "json-file"
# As Go's strconv.ParseBool reads them.
TRUE, FALSE = ("1", "t", "T", "TRUE", "true", "True"), ("0", "f", "F", "FALSE", "false", "False")


def unknown(driver: str, options: Iterable[str]) -> list[str]:
    """Return the sorted options that a log driver does not support. Plugins and the driver `none` are not checked."""
    if driver not in OPTIONS:
        return []
    return sorted(set(options) - OPTIONS[driver] - _COMMON - _CACHE)


def invalid(driver: str, options: dict[str, Any]) -> Iterator[str]:
    """
    Yield a message for each option value that prevents the engine or its containers from starting.

    With `max-size: 10x`, for example, the engine starts but every new container fails, including Consul's (moby
    daemon/logger/factory.go, jsonfilelog/jsonfilelog.go, local/local.go).
    """
    size, mode = re.compile(r"\d+(\.\d+)? ?([kmgtp]?i?b?)?", re.IGNORECASE), options.get("mode", "")
    text = {key: str(value) for key, value in options.items()}
    if mode not in ("", "blocking", "non-blocking"):
        yield f"mode {mode}: use blocking or non-blocking"
    elif "max-buffer-size" in text and mode != "non-blocking":
        yield "max-buffer-size: requires `mode: non-blocking`"
    elif not size.fullmatch(text.get("max-buffer-size", "1m")):
        yield f"max-buffer-size {text['max-buffer-size']}: use a size such as 4m"
    if driver not in ("json-file", "local"):
        return
    limit = text.get("max-size", "1m")
    if not size.fullmatch(limit) or not float(re.findall(r"[\d.]+", limit)[0]):
        yield f"max-size {limit}: use a size such as 10m, or omit it for no limit"
    files = text.get("max-file", "1")
    if not re.fullmatch(r"\+?0*[1-9]\d*", files):
        yield f"max-file {files}: use a number of at least 1"
    compress = text.get("compress", "")
    if compress and compress not in (*TRUE, *FALSE):
        yield f"compress {compress}: use true or false"
    elif driver == "json-file" and compress in TRUE and ("max-size" not in text or files == "1"):
        yield "compress: requires max-size and a max-file of 2 or more"
