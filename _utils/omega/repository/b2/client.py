"""
Manage a user's B2 account file through b2sdk, which is installed only in the `b2` command's environment.

b2sdk requires Python 3.10, and libraries in Salt's environment are lost when a Salt upgrade changes its Python version
(saltstack/salt#70513). Each call therefore runs `omega.repository.b2.worker` with that environment's interpreter,
passing the credentials on standard input. The environment is located through the `b2` command on the PATH.
"""

from __future__ import annotations

import json
import os
import shutil
from typing import TYPE_CHECKING, Any

from omega.system import pillar as salt_pillar
from omega.system import process
from omega.system.errors import ClassifiedFailure

if TYPE_CHECKING:
    from collections.abc import Mapping

TIMEOUT = 150  # seconds per call; the worker also has a timeout per HTTP request
HINTS = {
    "missing": "run `salt-call state.apply b2`; it needs Python 3.10 and b2 4.5 or newer",
    "no_credentials": "set them under b2.credentials in the site file, see `rpiomega help states the-b2-command`",
    "bad_file": "correct the file, then apply the state b2 again (`rpiomega help states the-b2-command`)",
    "denied": "check key_id and key in the master's secrets/b2 folder",
    "not_allowed": "use a key with the required capability",
    "not_found": "check the name, and that it belongs to the key's account",
    "taken": "bucket names are globally unique: choose another",
    "conflict": "it was modified concurrently: retry",
    "capped": "raise the account's caps in Backblaze's web console",
    "clock": "set this node's clock",
    "unreachable": "check this node's DNS, proxy and internet connection",
    "bad_request": "check the arguments",
}


class B2Error(ClassifiedFailure):
    """A failed call. ``kind`` is a key of HINTS. The message never contains an application key."""

    def __init__(self, kind: str, message: str, subject: str = "B2") -> None:
        super().__init__(kind, message, HINTS[kind], subject)


def account(pillar: Mapping[str, Any]) -> dict[str, str]:
    """Return this node's ``{key_id, key, endpoint}`` from its pillar. Raise B2Error if it has no valid credentials."""
    credentials = salt_pillar.secrets(pillar).get("b2") or {}
    if credentials.get("problem"):
        raise B2Error("bad_file", credentials["problem"])
    if not credentials.get("key_id") or not credentials.get("key"):
        raise B2Error("no_credentials", "this node has no credentials")
    endpoint = (salt_pillar.site(pillar).get("b2") or {}).get("endpoint", "")
    return {"key_id": credentials["key_id"], "key": credentials["key"], "endpoint": endpoint}


def _python() -> str:
    """Return the interpreter of the b2 command's environment. Raise B2Error if there is none."""
    path = os.pathsep.join([os.environ.get("PATH", os.defpath), "/usr/local/bin"])
    command = shutil.which("b2", path=path)
    if command is None:
        raise B2Error("missing", "the b2 command is not installed")
    interpreter = os.path.join(os.path.dirname(os.path.realpath(command)), "python")
    if not os.access(interpreter, os.X_OK):
        raise B2Error("missing", f"{command} is not in a virtual environment")
    return interpreter


def run_as(user: str, call: str, credentials: dict[str, str]) -> Any:
    """
    Run a call on the account file of a user's b2 command, and return its result.

    :param user: the system user
    :param call: a key of ``omega.repository.b2.worker.ACCOUNT_FILE_CALLS``
    :param credentials: from `account`
    :raises B2Error: the call failed
    """
    python = _python()
    subject = f"B2 account of {user}"
    worker = os.path.join(os.path.dirname(os.path.abspath(__file__)), "worker.py")
    request = {"account": credentials, "call": call, "user": user}
    result = process.run([python, "-I", worker], TIMEOUT, json.dumps(request), env=_environment(), cwd="/")
    if result.returncode == process.TIMED_OUT:
        raise B2Error("unreachable", f"{call} timed out after {TIMEOUT} s", subject)
    try:
        response = json.loads(result.stdout)
    except ValueError:
        reason = process.last_line(result.stderr)
        raise B2Error("missing", _scrub(f"{python} cannot run b2sdk: {reason}", credentials), subject) from None
    if "error" in response:
        raise B2Error(response["error"]["kind"], _scrub(response["error"]["message"], credentials), subject)
    return response["result"]


def _environment() -> dict[str, str]:
    """Return the environment without variables that select another account, library or Python."""
    return {
        name: value
        for name, value in os.environ.items()
        if not name.startswith(("B2_", "PYTHON", "SALT_")) and name != "LD_LIBRARY_PATH"
    }


def _scrub(text: str, credentials: dict[str, str]) -> str:
    return text.replace(credentials["key"], "(key)")
