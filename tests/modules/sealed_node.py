"""Runs on a node of `app_site`, in place of Salt: `python3 sealed_node.py FUNCTION [APP]` prints a result as JSON."""

import json
import shutil
import sys
import time

import docker

from omega.apps.run.runtime import App
from omega.apps.sealed import copies, expiry
from omega.backup import history, run
from omega.backup.restore import app_copy, app_data
from omega.backup.restore.drill import Drill
from omega.backup.settings import BackupDirs, BackupSettings
from omega.repository import restic

REPOSITORY = restic.Repository("/mnt/repository", "/mnt/password", cache="/mnt/cache")


def back_up():
    volumes = {"/mnt/films": "no", "/mnt/sockets": "no", "shop_data": "pause"}
    settings = BackupSettings("pi1", paths=("/srv", "/etc"), exclude=("/etc/*",), volumes=volumes)
    return run.run(BackupDirs(), settings, REPOSITORY, synchronised=lambda: True)


def drill():
    shutil.rmtree(BackupDirs().requests, ignore_errors=True)  # of first backups: this node has no settings for them
    return Drill(REPOSITORY, BackupDirs(), docker.from_env()).run()


def start(app):
    version = App(app).installed()
    planned = app_copy.AppCopy.plan(version, app_data.find_data(version, history.snapshots(REPOSITORY)))
    app_copy.start_trial(planned, docker.from_env(), BackupDirs(), 60)
    return planned.caveats


def expire():
    for name in copies.names():
        expiry.remove_if_due(App(name), time.time())
    return copies.names()


if __name__ == "__main__":
    print(json.dumps(globals()[sys.argv[1]](*sys.argv[2:])))
