"""A reimaged board with a real master: once its old key is deleted, the minion connects again."""

import pathlib
import shutil
import subprocess
import sys
import tempfile
import time

import claims
import pytest

from rpiomega.node.board import Board
from rpiomega.node.steps.minion import Minion

BIN = pathlib.Path(sys.executable).parent
TIMEOUT = 60


@pytest.fixture
def salt():
    """`salt(name, configuration)` starts a daemon of Salt; it gives its directory, short because of sockets."""
    folders, running = [], []

    def start(name, configuration):
        folder = pathlib.Path(tempfile.mkdtemp(prefix="rpo-"))
        folders.append(folder)
        (folder / name).write_text(f"root_dir: {folder}\nuser: root\n{configuration}")
        log = (folder / "log").open("w")
        command = [BIN / f"salt-{name}", "-c", folder]
        running.append(subprocess.Popen(command, stdout=log, stderr=log, start_new_session=True))
        return folder

    yield start
    for process in reversed(running):
        process.terminate()
        process.wait(60)
    for folder in folders:
        shutil.rmtree(folder, ignore_errors=True)


def wait_for(path, where):
    deadline = time.monotonic() + TIMEOUT
    while not path.exists():
        log = (where / "log").read_text()
        assert time.monotonic() < deadline, f"no {path.parent.name}/{path.name} within {TIMEOUT} s; {where.name}: {log}"
        time.sleep(0.2)


@pytest.mark.long
def test_a_minion_with_a_new_key_connects_once_the_old_key_is_deleted(salt):
    publish, answer = claims.free_port(), claims.free_port()
    ports = f"interface: 127.0.0.1\nworker_threads: 1\npublish_port: {publish}\nret_port: {answer}\n"
    master = salt("master", ports)
    keys = master / "etc/salt/pki/master"
    wait_for(keys / "master.pub", master)
    old = keys / "minions/pi1"
    old.parent.mkdir(exist_ok=True)
    shutil.copy(keys / "master.pub", old)  # any key but the board's
    step = Minion(id="pi1", master="127.0.0.1", kind="onedir").on(Board("/nowhere"))
    (written,) = step._files()
    other = ("master_finger", "master_port", "publish_port")
    lines = [line for line in written.text.splitlines() if not line.startswith(other)]
    minion = salt("minion", "\n".join(lines) + f"\nmaster_port: {answer}\npublish_port: {publish}\n")
    wait_for(keys / "minions_denied/pi1", minion)
    old.unlink()
    (keys / "minions_denied/pi1").unlink()
    wait_for(keys / "minions_pre/pi1", minion)
