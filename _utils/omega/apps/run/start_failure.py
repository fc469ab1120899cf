"""Why the last start of an app has failed: a file in memory, which its supervisor writes. A good start deletes it."""

from __future__ import annotations

import json

from omega.apps.model import naming
from omega.system import files
from omega.system.errors import ClassifiedFailure, Failure


def write(app: str, failure: Failure) -> None:
    """Record the failure of a start. Raise OSError."""
    fields = {"kind": failure.kind, "message": failure.message, "hint": failure.hint}
    files.write(naming.error_file_of(app), json.dumps(fields), 0o600)


def read(app: str) -> Failure | None:
    """Return the recorded failure, or None. For its kinds, see `omega.apps.run.docker_api.AppError`."""
    text = files.read(naming.error_file_of(app))
    return ClassifiedFailure(**json.loads(text)) if text else None
