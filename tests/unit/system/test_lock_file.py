"""The lock of an app excludes between the workstation's script and the master's own plans."""

import contextlib
import subprocess
import sys
from pathlib import Path

import pytest

from omega.system import lock_file
from omega.system.polling import until


@pytest.fixture
def path(tmp_path):
    return str(tmp_path / "locks/shop")


@contextlib.contextmanager
def script(path, mode="exclusive", timeout=60):
    """Run the script, and yield it once it has the lock or has ended."""
    command = [sys.executable, "-IS", "-c", Path(lock_file.__file__).read_text(), path, mode, str(timeout)]
    with subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, bufsize=0) as holder:
        holder.has_lock = holder.stdout.readline().decode().strip() == lock_file.ACQUIRED
        yield holder


def test_a_plan_keeps_the_workstation_out(path):
    with lock_file.take(path), script(path, "shared") as holder:
        assert (holder.has_lock, holder.wait()) == (False, lock_file.TAKEN)


def test_the_workstation_keeps_a_plan_out_until_its_connection_ends(path):
    with script(path) as holder:
        holder.stdin.write(b"\nprogress\n")
        until(lambda: Path(path).read_text() == "progress\n", 10, pause=0.01)
        assert lock_file.take(path) is None
        assert Path(path).stat().st_mode & 0o777 == 0o600
        assert Path(path).read_text() == "progress\n"
    with lock_file.take(path):
        assert Path(path).read_text() == ""


def test_shared_holders_exclude_only_an_exclusive_one(path):
    with script(path, "shared") as first, script(path, "shared") as second, script(path) as third:
        assert (first.has_lock, second.has_lock, third.has_lock) == (True, True, False)


def test_a_silent_connection_loses_the_lock(path):
    with script(path, timeout=1) as holder:
        assert holder.has_lock
        holder.wait(30)
        with lock_file.take(path) as file:
            assert file
