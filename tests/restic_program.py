"""The restic of the tests, and its REST server: Debian's, whatever else this machine has or can reach."""

import os
import pathlib
import platform
import tempfile

from rpiomega import paths
from rpiomega.backup import restic_program

_FOLDER = paths.cache() / f"debian-programs-{platform.machine()}"
_OVERRIDE = os.environ.get("RPIOMEGA_RESTIC")


def path():
    """Return the path of restic as a string; RPIOMEGA_RESTIC names another binary."""
    return _OVERRIDE or str(_debian_program("restic"))


def server_path():
    """Return the path of the REST server."""
    return _debian_program("restic-rest-server")


def _debian_program(name):
    """Return the path of a program, which is downloaded into the user's cache on first use."""
    program = _FOLDER / name
    if not program.exists():
        _FOLDER.mkdir(parents=True, exist_ok=True)
        with tempfile.TemporaryDirectory(dir=_FOLDER) as folder:
            os.replace(restic_program.unpack_debian_program(name, pathlib.Path(folder)), program)
    return program
