"""Runs a module as root on the workstation, for files of other users.

Only that module runs under sudo. The whole command would lose the user's SSH keys, and sudo does not find a program
that pipx has installed.
"""

from __future__ import annotations

import json
import os
import shutil
import subprocess
import sys
from typing import IO, Any

from omega.system.process import last_line
from rpiomega.errors import BadInput

READER = "rpiomega.apps.project.root_reader"
HINT = "run the command in a terminal, as a user who may use sudo"


def command(module: str) -> list[str]:
    """Return the command line for a module. sudo asks for a password only in a terminal. Raise BadInput without it."""
    python = [sys.executable, "-I", "-B", "-m", module]
    if os.geteuid() == 0:
        return python
    if not shutil.which("sudo"):
        raise BadInput("the files of other users need root, but this machine has no sudo", "install sudo")
    return ["sudo", *python] if sys.stdin.isatty() else ["sudo", "-n", *python]


def read(request: dict[str, Any], target: IO[bytes] | None = None) -> bytes:
    """Return the output of READER for a request, unless that goes to `target`. Raise BadInput."""
    text = json.dumps(request).encode()
    output = target or subprocess.PIPE
    result = subprocess.run(command(READER), input=text, stdout=output, stderr=subprocess.PIPE, check=False)
    if result.returncode:
        raise BadInput(f"cannot read the files of another user: {last_line(result.stderr)}", HINT)
    return result.stdout
