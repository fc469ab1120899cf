"""Parse timestamps from Go programs such as restic and Docker (RFC 3339 with nanoseconds), and from user input."""

from __future__ import annotations

import re
import time
from datetime import datetime

_SECOND = re.compile(r"(?:[ T]\d\d:\d\d:|T\d{4})\d\d(?![.,\d])")


def seconds(text: str) -> float:
    """
    Convert a timestamp to Unix time.

    :raises ValueError: the timestamp is invalid
    """
    # Python before 3.11 accepts only three or six fractional digits, and no Z.
    text = re.sub(r"(\.\d{1,6})\d*", lambda match: match[1].ljust(7, "0"), text)
    return datetime.fromisoformat(re.sub(r"[zZ]$", "+00:00", text)).timestamp()


def local(timestamp: float) -> str:
    """Format a Unix time in this machine's time zone, as `typed` reads it."""
    # A node can report a year that `datetime` refuses.
    return time.strftime("%Y-%m-%d %H:%M:%S", time.localtime(timestamp))


def typed(text: str, now: float) -> float:
    """
    Convert a time given by the user to Unix time. The default time zone is the local one.

    A date means the end of that day, but not later than `now`. A time without a fraction means the end of that second,
    because listings omit the fraction.

    :raises ValueError: the time is invalid
    """
    text = re.sub(r"([ T])(\d:)", r"\g<1>0\2", text.strip())
    try:
        timestamp = seconds(text)
        if re.fullmatch(r"\d{4}-?\d\d-?\d\d", text) and timestamp <= now:
            return min(seconds(f"{text} 23:59:59.999999"), now)
        if _SECOND.search(text) and timestamp <= now:
            return min(timestamp + 0.999999, now)
    except OverflowError as error:  # the year is out of range on this platform
        raise ValueError(str(error)) from error
    return timestamp
