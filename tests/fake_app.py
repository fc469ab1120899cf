"""The app of the replication tests, and stand-ins for what the daemon asks of Docker for it."""

import pathlib
import shutil

from omega.apps.model import naming
from omega.apps.model.version import AppVersion

APP = "diary"
LAST_WRITE = "written-while-stopping"


def version(mode, image="diary:1"):
    services = {"web": {"image": image, "volumes": [], "labels": {}}}
    return AppVersion({"name": APP, "services": services}, replicate=mode)


def stop(app, _version):
    """Replaces `App.stop`. Like a database, a running app writes once more as it stops."""
    gate = pathlib.Path(naming.gate_of(app.name))
    if gate.exists():
        pathlib.Path(app.folder, LAST_WRITE).touch()
        gate.rmdir()


def remove(app, _version):
    """Replaces `App.remove`."""
    shutil.rmtree(pathlib.Path(app.version_file).parent, ignore_errors=True)


def entries(folder):
    """Return the names of the files that the app has written to a folder."""
    return {path.name for path in folder.glob("[!.]*")}
