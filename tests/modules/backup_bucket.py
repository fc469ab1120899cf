"""Nodes with repositories in a fake B2 bucket, using the keys that `rpiomega backup init` created."""

import contextlib
import dataclasses
import pathlib

import backup_master
import restic_program

from omega.backup import run, settings
from omega.backup.restore import drill
from omega.repository import restic
from rpiomega_lab.b2 import server

PASSWORD = "a password of the tests"


class Saved:
    """One node below `root`: settings, state, a directory `data` that is saved, its repository in the bucket."""

    def __init__(self, service, board, root, name="pi1", master=False):
        self.root, self.name, self.data = pathlib.Path(root), name, pathlib.Path(root) / "data"
        etc = self.root / "etc"
        (etc / "maintenance").mkdir(parents=True)  # the master alone has a key in it
        self.data.mkdir()
        (etc / "password").write_text(PASSWORD)
        (etc / "aws").write_text(_aws(board, f"nodes/{name}/key"))
        if master:
            (etc / "maintenance/aws").write_text(_aws(board, "maintenance"))
        self.dirs = settings.BackupDirs(str(etc), str(self.root / "var"), str(self.root / "run"))
        self.settings = settings.BackupSettings(
            name, "omega", paths=(str(self.data),), docker_url=f"unix://{root}/none"
        )
        url = f"s3:{service.url}/omega-backup/hosts/{name}"
        self.repository = restic.Repository(
            url, str(etc / "password"), str(etc / "aws"), "us-west-004", str(self.root / "cache"), restic_program.path()
        )
        restic.run(self.repository, ["init"])
        (etc / "recovery").write_text("another password")
        restic.run(self.repository, ["key", "add", "--new-password-file", str(etc / "recovery")])

    def run(self):
        return run.run(self.dirs, self.settings, self.repository, synchronised=lambda: None)

    def drill(self):
        return drill.Drill(self.repository, self.dirs, None).run()

    def of_the_master(self, board):
        """Return the repository as the master opens it for pruning: with another key and a separate cache."""
        aws = self.root / "upkeep"
        aws.write_text(_aws(board, "maintenance"))
        return dataclasses.replace(self.repository, aws_file=str(aws), cache=str(self.root / "cache-upkeep"))


@contextlib.contextmanager
def service(folder, names=("pi1", "pi2")):
    """Yield a fake B2 and the master's secrets after `init`."""
    with server.running() as found:
        board = backup_master.Board(pathlib.Path(folder) / "master")
        backup_master.init(found, board, names=names)
        yield found, board


def _aws(board, name):
    key_id, key = board.key(name)
    return f"[default]\naws_access_key_id = {key_id}\naws_secret_access_key = {key}\n"
