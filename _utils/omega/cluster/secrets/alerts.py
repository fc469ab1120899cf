"""The URLs, passwords and tokens of the alert receivers: files with one line each, which the owner writes."""

from __future__ import annotations

import pathlib
import re
from typing import Any

from omega.system.errors import Failure

_URL = (r"https?://[^\s/\"\\]+(/[^\s\"\\]*)?", "one http:// or https:// URL")
_LINE = (r"[^\r\n]+", "one line")


def read(directory: pathlib.Path, monitoring: dict[str, Any]) -> dict[str, str]:
    """
    Return the secrets that the section `monitoring` of the site file names.

    :return: ``{receiver: secret}``, with the keys ntfy, webhook, heartbeat, email and telegram as far as they are set
    :raises Failure: a file is missing, invalid or accessible to other users. The message never quotes its content
    """
    alerts = monitoring.get("alerts") or {}
    files = {
        "ntfy": (alerts.get("ntfy"), _URL),
        "webhook": (alerts.get("webhook"), _URL),
        "heartbeat": (monitoring.get("heartbeat"), _URL),
        "email": ((alerts.get("email") or {}).get("password"), _LINE),
        "telegram": ((alerts.get("telegram") or {}).get("token"), _LINE),
    }
    return {receiver: _read_file(directory, name, receiver, *form) for receiver, (name, form) in files.items() if name}


def _read_file(directory: pathlib.Path, name: str, receiver: str, pattern: str, expected: str) -> str:
    if "/" in name:
        raise Failure(f"the {receiver} secret in the site file is not a file name", f"name a file in {directory}")
    path = directory / name
    subject = f"the {receiver} secret {path} on the master"
    hint = f"write {expected} to it, with mode 0600 (`rpiomega help monitoring`)"
    try:
        mode = path.stat().st_mode
        secret = path.read_text(encoding="utf-8", errors="replace").strip()
    except PermissionError:
        hint = f"run `rpiomega apply`, or there: sudo chown -R --reference={directory.parent} {directory}"
        raise Failure(f"cannot read {subject}: it does not belong to the Salt master's user", hint) from None
    except OSError as error:
        raise Failure(f"cannot read {subject}: {error.strerror}", hint) from None
    if mode & 0o077:
        raise Failure(f"{subject} is accessible to other users", f"sudo chmod 600 {path}")
    if not re.fullmatch(pattern, secret):
        raise Failure(f"{subject} is invalid", hint)
    return secret
