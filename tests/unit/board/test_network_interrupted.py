"""An address change that an interrupted run left unconfirmed is confirmed or rolled back by the next run."""

import json
import os
import threading
from pathlib import Path
from types import SimpleNamespace

import pytest

from omega.agent.board import Board
from omega.agent.step import Diff
from omega.board.network import guard, links, rollback, static_address
from omega.board.network.stack import InterfaceConfig
from omega.system.errors import Failure

WIRED = InterfaceConfig("eth0", "192.168.1.10", 24, "192.168.1.1", ("192.168.1.1",))


@pytest.fixture
def unfinished(tmp_path, monkeypatch):
    """Give the folder of an armed change; the file `edited` above it is written, and SSH reaches the new address."""
    folder, edited = tmp_path / "state", tmp_path / "edited"
    folder.mkdir()
    edited.write_text("new\n")
    # Redirect the unit to a temporary directory, and skip the wait for an address that never appears.
    text = Path(guard.__file__).read_text().replace("/etc/systemd/system", str(tmp_path))
    (folder / "guard.py").write_text(text.replace("LINK_TIMEOUT = 20", "LINK_TIMEOUT = 0"))
    file = {"path": str(edited), "text": "old\n", "mode": 0o644, "uid": os.getuid(), "gid": os.getgid()}
    pending = {
        "token": "t", "timeout": 30, "interface": "eth0", "target": WIRED.cidr, "before": [WIRED.cidr], "files": [file],
        "gateway": WIRED.gateway, "activate": [["true"]], "restore": [], "restart": [], "boot": [],
    }  # fmt: skip
    (folder / "pending.json").write_text(json.dumps(pending))
    monkeypatch.setattr(rollback, "FOLDER", str(folder))
    monkeypatch.setattr(guard, "UNIT", str(tmp_path / "unit"))
    monkeypatch.setattr(guard, "WANTS", str(tmp_path / "wants"))
    monkeypatch.setattr(links, "ssh_server_address", lambda: WIRED.address)
    monkeypatch.setattr(links, "default_routes", lambda board: [(WIRED.gateway, "eth0")])
    _have(monkeypatch, links.Address(WIRED.address, 24, False))
    return folder


def _have(monkeypatch, *addresses):
    monkeypatch.setattr(links, "addresses", lambda board, interface: list(addresses))


def _text(folder):
    assert not (folder / "pending.json").exists()
    return (folder.parent / "edited").read_text()


def _bootstrap(monkeypatch):
    """Run the step `network` again; return whether it arms a new change."""
    armed = []
    monkeypatch.setattr(rollback, "arm", lambda *change: armed.append(change))
    step = static_address.ConfigureNetwork(WIRED.address, 24).on(Board())
    step.config, step.stack, step._result = WIRED, None, static_address.NetworkResult("", "", [WIRED.address])
    step._files, step.check = list, Diff
    step.apply()
    return bool(armed)


@pytest.mark.parametrize("leased", [True, False])
def test_inactive_change_is_rolled_back_even_if_the_board_has_the_address(unfinished, monkeypatch, leased):
    """For example through a DHCP reservation."""
    _have(monkeypatch, links.Address(WIRED.address, 24, leased))
    assert _bootstrap(monkeypatch)
    assert _text(unfinished) == "old\n"


def test_activated_change_is_confirmed_by_the_next_run(unfinished, monkeypatch):
    guard.main("activate", str(unfinished))
    assert not _bootstrap(monkeypatch)
    assert _text(unfinished) == "new\n"


def test_a_change_is_confirmed_only_after_it_has_started(unfinished, monkeypatch):
    """Where the address stays, the workstation may be back before that."""
    confirm = static_address.NetworkConfirm("t").on(Board())
    monkeypatch.setattr(static_address, "ACTIVATION_TIMEOUT", 0)
    with pytest.raises(Failure, match="was not started"):
        confirm.apply()
    assert (unfinished / "pending.json").exists()
    monkeypatch.setattr(static_address, "ACTIVATION_TIMEOUT", 20)
    late = threading.Timer(0.3, guard.main, ("activate", str(unfinished)))
    late.start()
    confirm.apply()
    late.join()
    assert _text(unfinished) == "new\n"


@pytest.mark.parametrize(
    ("routes", "leases", "named"),
    [
        ([], [], WIRED.gateway),
        ([(WIRED.gateway, "wlan0")], [], WIRED.gateway),
        ([(WIRED.gateway, "eth0")], [links.Address("192.168.1.57", 24, True)], "192.168.1.57"),
    ],
)
def test_a_change_without_default_route_or_with_a_lease_stays_armed(unfinished, monkeypatch, routes, leases, named):
    monkeypatch.setattr(static_address, "SETTLE_TIMEOUT", 0)
    monkeypatch.setattr(links, "default_routes", lambda board: routes)
    _have(monkeypatch, links.Address(WIRED.address, 24, False), *leases)
    guard.main("activate", str(unfinished))
    with pytest.raises(Failure, match=named):
        static_address.NetworkConfirm("t").on(Board()).apply()
    assert (unfinished / "pending.json").exists()


@pytest.mark.parametrize("address", ["192.168.1.10", "192.168.1.57"])
def test_a_prefix_that_the_dhcp_server_does_not_give_is_refused(tmp_path, monkeypatch, address):
    step = static_address.ConfigureNetwork(WIRED.address, 24).on(Board(str(tmp_path)))
    step.config, step.stack = WIRED, SimpleNamespace(name="networkd", files=lambda config: [])
    step._prepare = lambda: None
    step._probe = lambda config, **options: {WIRED.gateway: "00:00:00:00:00:01"}
    _have(monkeypatch, links.Address(address, 16, True))
    with pytest.raises(Failure, match="/16.*/24"):
        step.check()
    _have(monkeypatch, links.Address(address, 16, False))
    assert step.check()
