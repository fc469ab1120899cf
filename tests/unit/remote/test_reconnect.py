"""Errors for a board that does not reconnect after a reboot or an address change, with a real SSH server."""

import threading
import time

import pytest

from omega.board.network.static_address import ConfigureNetwork, NetworkResult
from rpiomega.errors import NodeError, Stopped
from rpiomega.setup import static_address
from rpiomega.setup.reboot import identity, wait_back

HERE = "127.0.0.1"
MOVE = ConfigureNetwork(address="192.0.2.7", prefix=24, gateway="192.0.2.1")
PENDING = NetworkResult("netplan", "lo", [], pending="0123")
ERROR = NodeError("no route", "check")


@pytest.fixture
def remote(sshd, pool):
    """A machine that can be logged in to once the server is started."""
    return pool(sshd.settings()).remote([HERE])


def undone(remote, timeout=2.0):
    """Return the error about a new address that was not confirmed."""
    remote.at = HERE
    return static_address._await_rollback(remote, MOVE, PENDING, ERROR, time.monotonic() + timeout, lambda event: None)


def test_a_new_boot_id_ends_the_wait(sshd, remote):
    sshd.start()
    wait_back(remote, b"the boot of before", 30)


def test_a_board_that_does_not_reboot_is_reported_after_the_timeout(sshd, remote):
    sshd.start()
    remote.connect(0)
    with pytest.raises(NodeError, match="not rebooted"):
        wait_back(remote, identity(remote), 1)


def test_an_unreachable_board_is_reported_with_the_last_error(remote):
    with pytest.raises(NodeError, match="127.0.0.1 is up, but no SSH server") as caught:
        wait_back(remote, b"", 1)
    assert caught.value.step == "reboot"


def test_all_ssh_errors_are_retried_after_a_reboot(sshd, remote):
    sshd.start()
    with pytest.raises(NodeError, match="no host key of 127.0.0.1 is known"):
        wait_back(remote.moved(HERE), b"", 1)


def test_the_wait_for_a_reboot_ends_when_the_user_stops_it(remote):
    threading.Timer(1, remote.pool.cancel).start()
    with pytest.raises(Stopped):
        wait_back(remote, b"", 60)


def test_a_board_at_neither_address_is_reported_with_both_reasons(remote):
    error = undone(remote)
    assert "192.0.2.7 (no route)" in error.message and "127.0.0.1 is up" in error.message


def test_missing_rollback_is_distinguished_from_an_unreachable_board(sshd, remote):
    sshd.start()
    remote.connect(0)
    error = undone(remote)
    assert "not rolled back" in error.message and HERE in error.message


def test_an_interrupted_wait_for_the_old_address_keeps_the_reason(remote):
    threading.Timer(1, remote.pool.cancel).start()
    assert undone(remote, 60) is ERROR
