"""What saves starts of restic, and time in each: stale locks go only when they are in the way, and the key is known."""

import contextlib
import dataclasses
import os
import pathlib
import subprocess

import pytest
import restic_program
import restic_repository

from omega.repository import restic
from omega.repository.errors import ResticError


@pytest.fixture
def repository(tmp_path):
    """Its program notes each start in the file `starts`: the key hint, and the arguments."""
    restic_repository.make(tmp_path / "repository", "recovery", restic_repository.PASSWORD)
    (tmp_path / "password").write_text(restic_repository.PASSWORD)
    program = tmp_path / "restic"
    note = f'echo "$RESTIC_KEY_HINT $*" >>{tmp_path}/starts'
    program.write_text(f'#!/bin/sh\n{note}\nexec {restic_program.path()} "$@"\n')
    program.chmod(0o755)
    url, password = str(tmp_path / "repository"), str(tmp_path / "password")
    return restic.Repository(url, password, cache=str(tmp_path), program=str(program))


def take_starts(repository):
    path = pathlib.Path(repository.cache, "starts")
    lines = path.read_text().splitlines()
    path.unlink()
    return lines


@contextlib.contextmanager
def exclusive_lock(repository):
    """Run a restic that holds the lock while it waits for a new password, and then kill it."""
    fifo = pathlib.Path(repository.cache, "new-password")
    os.mkfifo(fifo)
    command = [restic_program.path(), "-r", repository.url, "-p", repository.password_file, "--no-cache"]
    with subprocess.Popen([*command, "key", "passwd", "--new-password-file", fifo]) as process, fifo.open("w"):
        try:
            yield
        finally:
            process.kill()
            process.wait()


def back_up(repository):
    return restic.run(repository, ["backup", repository.password_file])


def test_a_command_that_meets_no_lock_is_one_start(repository):
    back_up(repository)
    assert len(take_starts(repository)) == 1


def test_the_lock_of_a_dead_process_is_removed(repository):
    with exclusive_lock(repository):
        pass
    assert os.listdir(f"{repository.url}/locks")
    back_up(dataclasses.replace(repository, lock_timeout="1s"))
    assert len(restic.snapshots(repository)) == 1
    assert not os.listdir(f"{repository.url}/locks")


def test_the_lock_of_a_running_process_is_waited_for_and_stays(repository):
    with exclusive_lock(repository):
        locks = os.listdir(f"{repository.url}/locks")
        with pytest.raises(ResticError) as refusal:
            back_up(dataclasses.replace(repository, lock_timeout="1s"))
        assert os.listdir(f"{repository.url}/locks") == locks
    assert refusal.value.kind == "locked"
    assert "--retry-lock 1s" in take_starts(repository)[-1]


@pytest.mark.parametrize("damage", [None, b"", b"\0" * 64, b"\xff\n"])
def test_after_one_listing_restic_tries_the_right_key_first(repository, damage):
    restic.snapshots(repository)
    if damage is not None:
        (hint,) = pathlib.Path(repository.cache).glob("key-*")
        hint.write_bytes(damage)
        restic.snapshots(repository)
    (current,) = [key["id"] for key in restic.run(repository, ["key", "list"]) if key["current"]]
    take_starts(repository)
    restic.snapshots(repository)
    assert [line.split()[0] for line in take_starts(repository)] == [current]
