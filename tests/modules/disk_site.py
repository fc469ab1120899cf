"""A site with a backup disk: a real ext4 mount, the real server and pillar. Each node's card is a directory."""

import contextlib
import dataclasses
import json
import os
import pathlib
import random
import shutil
import socket
import subprocess
import sys
import tempfile

import backup_master
import pytest
import restic_program
import restic_repository

from omega.agent.board import Board
from omega.backup import config_files, run, settings
from omega.backup.backup_secrets import RecoveryPhrase
from omega.cluster.secrets.store import Store
from omega.repository import backup_disk, backup_targets, restic
from omega.system.polling import until
from rpiomega.backup import phrase

SETTINGS = {"keep": {"daily": 1, "weekly": 0, "monthly": 6}, "hidden_days": 30}


class DiskSite:
    """The master `pi1`, and the manager `pi2` with the disk. `medium`: what `plug` mounts at `disk`."""

    def __init__(self, root, medium, program):
        self.root = root
        self.medium = medium
        self.program = program
        self.disk = root / "home/usb"  # inside a folder that is backed up
        self.disk.mkdir(parents=True)
        self.disk.chmod(0o777)
        self.letter = root / "home/letter"
        self.address = f"127.{random.randint(1, 250)}.{random.randint(1, 250)}.2"
        nodes = {
            "pi1": {"address": "127.0.0.1", "roles": ["master", "manager"]},
            "pi2": {"address": self.address, "roles": ["manager"]},
        }
        self.site = {"cluster": "omega", "nodes": nodes, "backup": {"disk": str(self.disk), "node": "pi2"}}
        self.board = backup_master.Board(root / "master")
        RecoveryPhrase(phrase.generate()).on(Board(str(self.board.root))).apply()
        self.server = None

    def secrets(self, node):
        return Store(self.board.folder.parent).backup_for(self.site, node)

    def site_text(self):
        """Return the site file as the workstation has it, which accepts no loopback address."""
        nodes = {name: {**entry, "address": f"192.168.9.1{name[-1]}"} for name, entry in self.site["nodes"].items()}
        return json.dumps({"rpiomega": {**self.site, "nodes": nodes}})

    def serve(self):
        """Start or restart the server with the current pillar, as the state `backup.server` does."""
        self.stop()
        file = self.root / "server.json"
        file.write_text(json.dumps(self.secrets("pi2")["server"]))
        environment = {**os.environ, "PYTHONPATH": str(backup_master.ROOT / "_utils")}
        command = [sys.executable, "-S", "-m", "omega.backup.server", file, self.program]
        self.server = subprocess.Popen(command, env=environment)
        self._wait(listening=os.path.ismount(self.disk))

    def stop(self):
        if self.server:
            self.server.kill()
            self.server.wait()
            self._wait(listening=False)

    def plug(self):
        subprocess.run(["mount", "--bind", self.medium, self.disk], check=True)
        self._wait(listening=True)

    def unplug(self):
        subprocess.run(["umount", self.disk], check=True)
        self._wait(listening=False)

    def _wait(self, listening):
        def listens(port):
            with socket.socket() as probe:
                return probe.connect_ex((self.address, port)) == 0

        ports = (backup_disk.PORT, backup_disk.MAINTENANCE_PORT)
        until(lambda: all(listens(port) == listening for port in ports), 30, "the server", pause=0.02)

    def folder_of(self, node):
        return self.medium / "rpiomega-omega" / self.secrets(node)["disk"]["repository"].rpartition("/")[2]

    def create_repository(self, node):
        """Create a node's current repository with keys that open at once; the state's would take seconds."""
        folder = self.folder_of(node)
        restic_repository.make(folder, self.secrets(node)["disk"]["password"], self.secrets("pi1")["recovery"])
        restic_repository.edit(folder / "config", id=os.urandom(32).hex())
        subprocess.run(["chown", "-R", f"--reference={folder.parent}", folder], check=True)

    def dirs(self, card):
        return settings.BackupDirs(*(str(self.root / card / name) for name in ("etc", "var", "run")))

    def configure(self, node, card="", bucket=None):
        """Write a node's configuration to a card, and return its repository. `bucket`: the URL of a second target."""
        secrets = self.secrets(node)
        if bucket:
            secrets.update(repository=str(bucket), password=restic_repository.PASSWORD)
        folder = self.dirs(card or node).settings
        files = config_files.render(node, self.site, {"backup": secrets}, SETTINGS)
        config_files.apply(folder, files, config_files.diff(folder, files))
        cache = str(self.root / "cache")
        return dataclasses.replace(restic.node_repository(folder), program=restic_program.path(), cache=cache)

    def back_up(self, repository, text):
        """Run a backup of `pi2` in which the letter has this text; return the report."""
        self.letter.write_text(text)
        own = settings.BackupSettings(
            "pi2", "omega", paths=(str(self.letter.parent),), disk=str(self.disk), docker_url="unix:///nonexistent"
        )
        return run.run(self.dirs("pi2"), own, repository, synchronised=lambda: None)


@contextlib.contextmanager
def file_system(folder):
    """Yield the mount point of a new ext4 file system, and a copy of the server that every user can run."""
    folder.chmod(0o755)
    (folder / "mounted").mkdir()
    subprocess.run(["mkfs.ext4", "-q", "-m", "0", folder / "image", "64M"], check=True)
    subprocess.run(["mount", "-o", "loop", folder / "image", folder / "mounted"], check=True)
    try:
        yield folder / "mounted", shutil.copy(restic_program.server_path(), folder)
    finally:
        subprocess.run(["umount", "--lazy", folder / "mounted"], check=True)


@pytest.fixture
def site(tmp_path, monkeypatch):
    """The disk is mounted and served, and has the repositories of both nodes. Tests import it by assignment."""
    if os.geteuid():
        pytest.skip("mounting a disk needs root")
    monkeypatch.setattr(backup_targets, "CONNECT_TIMEOUT", 0.1)
    with tempfile.TemporaryDirectory() as folder, file_system(pathlib.Path(folder)) as (medium, program):
        site = DiskSite(tmp_path, medium, program)
        try:
            site.serve()
            site.plug()
            site.create_repository("pi1")
            site.create_repository("pi2")
            yield site
        finally:
            site.stop()
            subprocess.run(["umount", "--quiet", "--lazy", site.disk], check=False)
