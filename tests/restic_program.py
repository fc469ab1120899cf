"""The restic of the tests: the workstation's, looked up once. And its REST server, from Debian."""

import functools
import os
import pathlib
import platform
import tempfile

from rpiomega import paths
from rpiomega.backup import restic_program

path = functools.cache(restic_program.path)
_SERVER = paths.cache() / f"restic-{platform.machine()}" / "restic-rest-server"


def server_path():
    """Return the path of the REST server, which is downloaded into the user's cache on first use."""
    if not _SERVER.exists():
        _SERVER.parent.mkdir(parents=True, exist_ok=True)
        with tempfile.TemporaryDirectory(dir=_SERVER.parent) as folder:
            os.replace(restic_program.unpack_debian_program(_SERVER.name, pathlib.Path(folder)), _SERVER)
    return _SERVER
