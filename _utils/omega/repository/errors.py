"""The errors of backups and restores, and the classification of restic's failures.

Exit codes are from the restic manual, chapter "Scripting": 3 some source files unreadable, 10 no repository, 11 locked,
12 wrong password, 130 interrupted. Any other non-zero code is a failure. Object store messages come from the S3 client
library, and restic prints them unchanged.
"""

from __future__ import annotations

import contextlib
import errno
import re
from collections.abc import Collection, Iterator
from dataclasses import dataclass, field
from typing import Any

from omega.system.errors import ClassifiedFailure


class RestoreError(ClassifiedFailure):
    """A restore or a drill failed.

    `kind` is one of: bad_request, not_found, in_use, no_space, damaged, busy, mounted, not_restored, link, forbidden,
    app_data, newer_format.
    """


class ResticError(ClassifiedFailure):
    """A backup operation failed.

    `kind` is one of: missing, no_repository, locked, wrong_password, denied, unreachable, busy, capped, clock,
    no_space, unreadable, missing_path, dump_failed, damaged, killed, bad_request, future (a snapshot is dated in the
    future), updating (an app is).

    `events` holds restic's output, including a summary with a `snapshot_id` if it created an incomplete snapshot.
    """

    TRANSIENT = frozenset({"locked", "unreachable", "busy"})

    def __init__(self, kind: str, message: str, hint: str = "", subject: str = "") -> None:
        super().__init__(kind, message, hint, subject)
        self.events: list[dict[str, Any]] = []
        self.lock_refused = False  # the store rejected restic's lock file


_CODES = {10: "no_repository", 11: "locked", 12: "wrong_password", 130: "killed"}

# The first match wins. Order matters: the store also reports a cap or a wrong clock as a denied request.
_MESSAGES = (
    ("no_space", r"no space left on device|disk quota exceeded|Insufficient Storage"),
    ("capped", r"cap[ _]exceeded|usage cap"),
    ("clock", r"RequestTimeTooSkewed|request time and the|not yet valid|clock skew"),
    ("wrong_password", r"wrong password or no key found"),
    ("no_repository", r"repository does not exist"),
    ("locked", r"repository is already locked|unable to create lock"),
    (
        "denied",
        r"AccessDenied|Access Denied|not entitled|InvalidAccessKeyId|SignatureDoesNotMatch"
        r"|[Uu]nauthorized|[Ff]orbidden|token has expired"
        r"|\b40[13]\b|no credentials found|access key .*(invalid|not valid|does not exist)|permission denied",
    ),
    ("busy", r"SlowDown|ServiceUnavailable|InternalError|reduce your request rate|[Tt]oo [Mm]any|\b(429|500|503)\b"),
    (
        "unreachable",
        r"connection refused|no such host|name resolution|server misbehaving|network is unreachable|no route to host"
        r"|timeout|deadline exceeded|connection reset|unexpected EOF|x509|tls: ",
    ),
    (
        "damaged",
        r"contains errors|ciphertext verification|invalid data returned|not found in (the )?(index|repository)"
        r"|damaged|Unexpected content|Invalid file size|does not match|checksum|no matching ID|unable to load|broken",
    ),
    # restic also prints this question after every object store error.
    ("no_repository", r"Is there a repository at"),
)

# After these errors restic may exit with code 10 (no repository) even though the repository exists.
_STORE_ERRORS = ("capped", "clock", "denied", "busy", "unreachable")

_HINTS = {
    "no_repository": "run `salt-call state.apply backup` on the master to create the repositories",
    "locked": "wait for the other restic process to finish; a stale lock expires after 30 minutes",
    "wrong_password": "the repository has a different password: check /etc/rpiomega/secrets/backup on the master",
    # The response to a HEAD request has no body, so a wrong clock looks like a wrong key.
    "denied": "check this node's clock with `timedatectl`; if it is correct, the B2 key was probably deleted, or "
    "belongs to another bucket: run `rpiomega backup init` and `rpiomega apply` on the workstation",
    "unreachable": "check this node's network and DNS; the next backup will retry",
    "busy": "the object store is probably overloaded, or throttling requests; the next backup will retry",
    "capped": "raise the account's cap on the Backblaze website (Caps and Alerts)",
    "clock": "this node's clock is probably wrong: see `timedatectl`",
    "no_space": "check the free space for the repository and /var/cache/rpiomega with `df -h`",
    "damaged": "check the repository with `rpiomega backup drill NODE`; delete nothing until the cause is known",
    "killed": "see `journalctl -u rpiomega-backup`, and check `dmesg` for an out-of-memory kill",
}
_SERVER_LOG = "`journalctl -u rpiomega-rest-server`"
DISK_HINTS = {  # for a repository on the backup disk
    "no_repository": "check that the right disk is mounted; for a blank disk, run `rpiomega apply`",
    "denied": "the disk's server probably does not know this login: run `rpiomega apply`",
    "unreachable": f"check that the disk is mounted on its node, and see {_SERVER_LOG} there",
    "busy": f"the disk may be failing or read-only: see `dmesg` and {_SERVER_LOG} on its node",
    "damaged": "each backup of the master repairs the disk's repositories: run `rpiomega backup now`, and again if "
    "another node has failed; if that does not help, see `rpiomega help backup a-damaged-repository`",
    "no_space": "check the free space on the backup disk and in /var/cache/rpiomega with `df -h`",
}


def classify(code: int, lines: list[str], events: list[dict[str, Any]]) -> ResticError | None:
    """Return the error for a finished restic process, or None if it succeeded. Vanished files are no error.

    :param code: exit code, or the negated signal number
    :param lines: stderr lines that are not JSON
    :param events: JSON objects from stdout and stderr
    """
    messages = [*lines, *(text for text in map(_event_message, events) if text)]
    # restic skips a missing path with exit code 0 until 0.18, and 3 since 0.19.
    missing = sorted({match[1] for text in messages if (match := re.match(r"(.+) does not exist, skipping", text))})
    if missing:
        return ResticError(
            "missing_path", f"no such path: {_abbreviate(missing)}", "correct `backup.paths` in the site file"
        )
    if code == 0:
        return None
    cause = _cause(messages, events, code)
    if code < 0:
        return ResticError("killed", f"restic was killed by signal {-code}", _HINTS["killed"])
    if code == 3:
        return _unreadable(events, cause)
    text = " ".join([cause, *messages])
    store_error = kind_of(text, _STORE_ERRORS) if code == 10 else ""
    kind = store_error or _CODES.get(code) or kind_of(text) or "bad_request"
    return ResticError(kind, cause, _HINTS.get(kind, ""))


def _unreadable(events: list[dict[str, Any]], cause: str) -> ResticError | None:
    """Return the error for an incomplete snapshot; None if it lacks only files that have vanished."""
    errors = [event for event in events if event.get("message_type") == "error"]
    items = [str(event.get("item", "")) for event in errors if not (has_vanished(event) or _was_read_again(event))]
    if errors and not items:
        return None
    failed = _abbreviate([item for item in items if item]) or cause
    return ResticError("unreadable", f"cannot read {failed}", "check the files with `ls -l`, and see `dmesg`")


def has_vanished(event: dict[str, Any]) -> bool:
    """Return whether an event only says that a file or directory was deleted while `restic backup` was reading it."""
    return event.get("during") == "archival" and _event_message(event).endswith(": no such file or directory")


def _was_read_again(event: dict[str, Any]) -> bool:
    """Return whether an event only says that the parent snapshot has lost data. The new one is complete."""
    return bool(re.search(r"\btree \w+ is not known; |; storing the file again$", _event_message(event)))


def lock_refused(message: str) -> bool:
    """Return whether a message says that restic cannot write its lock file, for a reason that needs user action."""
    about_lock = "Save(<lock/" in message or "unable to create lock" in message
    is_read_only = "unexpected HTTP response (500)" in message  # the REST server's answer to any failed write
    return about_lock and (is_read_only or bool(kind_of(message, ("capped", "denied", "no_space"))))


def kind_of(message: str, kinds: Collection[str] = ()) -> str:
    """Return the error kind of a restic or object store message, or "". If given, only `kinds` are considered."""
    # Ignore URLs: a bucket could be named timeout-403.
    text = re.sub(r"(s3:|rest:)?https?://[^\s\"']+", "URL", re.sub(r"(following location\?)\s*\S+", r"\1", message))
    return next((kind for kind, pattern in _MESSAGES if (not kinds or kind in kinds) and re.search(pattern, text)), "")


@dataclass
class RetryLimit:
    """Limits how long restic may retry one request. restic's own limit is 15 minutes.

    :param refused: seconds for errors that need user action: denied, capped, clock
    :param other: seconds for throttling and network errors
    """

    refused: float = 30.0
    other: float = 300.0
    _since: dict[str, tuple[float, float]] = field(default_factory=dict)

    def exceeded(self, line: str, now: float) -> ResticError | None:
        """Process a stderr line received at `now` (seconds). Return an error if the retry limit is exceeded."""
        match = re.match(r"(.+?) returned error, retrying after ([\d.hmsµnu]+): (.*)", line)
        if not match:
            return None
        request = match[1]
        delay = _parse_duration(match[2])
        reason = _clean(match[3])
        since, until = self._since.get(request, (now, now))
        if now > until:  # a retry succeeded in between; restic may not say so
            since = now
        self._since[request] = (since, now + delay + _ATTEMPT_TIMEOUT)
        kind = kind_of(reason) or "bad_request"
        # A retry does not help, and containers may be paused meanwhile.
        if "Insufficient Storage" in reason:
            return ResticError(kind, "the backup disk is full")
        if kind == "no_space":  # for restic's cache
            return ResticError(kind, reason, _HINTS[kind])
        if kind == "busy" and lock_refused(line):
            return ResticError(kind, "the backup disk cannot be written")
        if now - since < (self.refused if kind in ("denied", "capped", "clock") else self.other):
            return None
        return ResticError(kind, f"{request} kept failing for {now - since:.0f} s: {reason}", _HINTS.get(kind, ""))


_ATTEMPT_TIMEOUT = 90.0  # seconds that one attempt may take


def _parse_duration(duration: str) -> float:
    """Return the seconds in a Go duration such as 1m2.5s or 947.68722ms."""
    units = {"h": 3600, "m": 60, "s": 1, "ms": 1e-3, "us": 1e-6, "µs": 1e-6, "ns": 1e-9}
    parts = re.findall(r"([\d.]+)(ms|us|µs|ns|h|m|s)", duration)
    return float(sum(float(number) * units[unit] for number, unit in parts))


def timeout_error(seconds: float, lines: list[str]) -> ResticError:
    """Return the error for a restic process that timed out. The request it was retrying determines the kind."""
    messages = [line for line in lines if "signal interrupt" not in line]
    kind = kind_of(" ".join(messages[-3:])) or "killed"
    last = f"; last: {_clean(messages[-1])}" if messages else ""
    return ResticError(kind, f"restic timed out after {seconds:g} s{last}", _HINTS.get(kind, ""))


@contextlib.contextmanager
def disk_errors(subject: str) -> Iterator[None]:
    """Convert an OSError in the block to a RestoreError."""
    try:
        yield
    except OSError as error:
        if error.errno is None:
            raise
        kind = "no_space" if error.errno in (errno.ENOSPC, errno.EDQUOT) else "not_restored"
        where = f" {error.filename}" if error.filename else ""
        raise RestoreError(kind, f"{error.strerror}{where}", "see `df -h` and `dmesg`", subject) from error


def _event_message(event: dict[str, Any]) -> str:
    error = event.get("error")
    message = error.get("message") if isinstance(error, dict) else error
    return str(event.get("message") or message or "")


def _cause(messages: list[str], events: list[dict[str, Any]], code: int) -> str:
    final = [_event_message(event) for event in events if event.get("message_type") == "exit_error"]
    return _clean((final or messages or [f"restic exited with code {code}"])[-1])


def _clean(message: str) -> str:
    return " ".join(re.sub(r"^(Fatal: |error: )+", "", message.strip()).split())[:400]


def _abbreviate(names: list[str]) -> str:
    more = len(names) - 3
    return ", ".join(names[:3]) + (f" and {more} more" if more > 0 else "")
