"""Calls the B2 API from the workstation, with the code that the nodes use (`omega.repository.b2.worker`)."""

from __future__ import annotations

import json
from pathlib import Path
from typing import Any

from omega.repository.b2 import client, files, worker

AdminKey = tuple[str, str]  # key ID and key

HINTS = {  # kind of error -> next step on the workstation, where it differs from that on a node
    "missing": "pip install 'b2sdk>=2.10' into the environment of rpiomega",
    "denied": "check the key ID and the key (Backblaze web console, Application Keys)",
    "not_allowed": "use a key that has this capability: see `rpiomega help backup add-a-copy-away-from-home`",
    "clock": "set this machine's clock",
    "unreachable": "check this machine's internet connection, then run the command again",
    "capped": "raise the account's caps (Backblaze web console, Caps & Alerts), then run the command again",
}


class Account:
    """A B2 account, accessed with one key. The key stays in this process, and is removed from error messages."""

    def __init__(self, key_id: str, key: str, endpoint: str = "") -> None:
        self._credentials = {"key_id": key_id.strip(), "key": key.strip(), "endpoint": endpoint}

    def call(self, operation: str, subject: str = "B2", **arguments: Any) -> Any:
        """Return the result of an operation in `worker.CALLS`. Raise B2Error, which begins with `subject`."""
        response = worker.respond({"account": self._credentials, "call": operation, "arguments": arguments})
        if "error" in response:
            kind = response["error"]["kind"]
            message = response["error"]["message"].replace(self._credentials["key"], "(key)")
            error = client.B2Error(kind, message, subject)
            error.hint = HINTS.get(kind, error.hint)
            raise error
        return response["result"]


def kit_account(kit: dict[str, Any]) -> Account:
    """Return the account of a recovery kit's read-only key."""
    # Backblaze serves its own API and the S3 API on different hosts; the lab's stand-in serves both on the same host.
    is_backblaze = kit["endpoint"].rstrip("/").endswith(".backblazeb2.com")
    return Account(kit["key_id"], kit["key"], "" if is_backblaze else kit["endpoint"].rstrip("/"))


def read_key_file(path: Path) -> tuple[str, str]:
    """Return key ID and key from a file with the lines `key_id: ...` and `key: ...`.

    :raises Failure: the file is missing, malformed, or accessible to other users
    """
    fields = files.read(str(path))
    return fields["key_id"], fields["key"]


def format_key_file(key_id: str, key: str) -> str:
    """Return the content of a key file, in the format of `omega.repository.b2.files`."""
    return f"key_id: {json.dumps(key_id)}\nkey: {json.dumps(key)}\n"
