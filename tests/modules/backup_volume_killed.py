"""Restores a volume and kills itself (SIGKILL) at one moment: `python backup_volume_killed.py MOMENT ARGUMENTS`."""

import json
import os
import pathlib
import signal
import sys

sys.path.insert(0, str(pathlib.Path(__file__).resolve().parents[2] / "_utils"))
from omega.apps.data import aside
from omega.apps.data.model import NODE
from omega.backup import quiesce
from omega.backup.restore import fetch, volume_users
from omega.backup.restore import volume as restore_volume
from omega.backup.restore.common import RestoreOptions
from omega.backup.settings import BackupDirs
from omega.board.docker import engine
from omega.repository import restic
from omega.system import layout


def die(*_arguments, **_keywords):
    os.kill(os.getpid(), signal.SIGKILL)


def after(module, name):
    real = getattr(module, name)

    def wrapped(*arguments, **keywords):
        real(*arguments, **keywords)
        die()

    setattr(module, name, wrapped)


def during_the_restore():
    restore_into = fetch.restore_into

    def die_after_the_data(*arguments):
        path = restore_into(*arguments)
        return die() if path.endswith("/_data") else path

    fetch.restore_into = die_after_the_data


def after_the_journal():
    quiesce.paused = die


def while_paused():
    aside.swap = die


def before_the_exchange():
    aside._exchange = die


def after_the_exchange():
    after(aside, "_exchange")


def between_two_steps():
    real, aside._exchange = os.rename, lambda one, other: False

    def rename(one, other):
        real(one, other)
        if NODE not in one:  # the present data has left its place
            die()

    os.rename = rename


def after_the_swap():
    after(aside, "swap")


def before_the_restart():
    volume_users.restart = die


if __name__ == "__main__":
    moment, name, repository, dirs, layout.APP_DATA, layout.APP_RUNTIME = sys.argv[1:]
    globals()[moment]()
    restore_volume.restore_volume(
        restic.Repository(**json.loads(repository)),
        engine.connect(),
        name,
        RestoreOptions(force=True),
        BackupDirs(**json.loads(dirs)),
    )
