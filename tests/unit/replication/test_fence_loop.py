"""Which containers the fence kills, and when. A container is a bundle, and a kill is only recorded."""

import glob
import json
import os
import signal
import socket
from types import SimpleNamespace

import pytest

from omega.apps.model import naming
from omega.apps.run import lease
from omega.replication import fence
from omega.system import layout

WEB = 2
SUPERVISOR = 3
OTHER_WEB = 4
OTHER_SUPERVISOR = 5


@pytest.fixture
def killed(tmp_path, monkeypatch):
    """The killed PIDs on a node where the apps diary and shop run, each with a lease."""
    monkeypatch.setattr(layout, "APP_RUNTIME", str(tmp_path))
    monkeypatch.setattr(layout, "APP_DATA", str(tmp_path))
    monkeypatch.setattr(fence, "BUNDLES", [tmp_path])
    monkeypatch.setattr(fence, "glob", SimpleNamespace(glob=lambda pattern: sorted(glob.glob(pattern))))
    (tmp_path / "moby/1").mkdir(parents=True)  # a container that is still being created comes first

    def add_container(pid, mounts, args):
        bundle = tmp_path / f"moby/{pid}"
        bundle.mkdir()
        (bundle / "config.json").write_text(json.dumps({"mounts": mounts, "process": {"args": args}}))
        (bundle / "init.pid").write_text(str(pid))

    for app, web, supervisor in (("diary", WEB, SUPERVISOR), ("shop", OTHER_WEB, OTHER_SUPERVISOR)):
        lease.write(app, lease.now() + 3600)
        os.mkdir(naming.gate_of(app))
        add_container(web, [{"source": naming.gate_of(app)}], [])
        add_container(supervisor, [], ["sh", "/usr/local/lib/rpiomega/supervisor.sh", app])
    pids = []
    monkeypatch.setattr(os, "kill", lambda pid, _: pids.append(pid))
    return pids


def test_the_fence_kills_an_app_without_a_lease_until_it_is_gone(killed, tmp_path, short_folder, monkeypatch):
    handlers = {}

    def after_each_round():
        assert killed == []
        assert fence.is_running()
        lease.write("diary", 0)
        yield
        assert killed == [WEB, SUPERVISOR]
        killed.clear()
        yield
        assert killed == [WEB], "a supervisor that only waits for the lease is spared"
        (tmp_path / f"moby/{WEB}/config.json").unlink()
        yield
        os.mkdir(naming.gate_of("diary"))  # by a start that saw the lease just before its end
        yield
        assert not os.path.exists(naming.gate_of("diary"))
        killed.clear()
        handlers[signal.SIGTERM]()

    monkeypatch.setattr(fence, "LOCK", tmp_path / "lock")
    fence.LOCK.touch()
    assert not fence.is_running()
    rounds = after_each_round()
    monkeypatch.setattr(fence, "time", SimpleNamespace(sleep=lambda _: next(rounds)))
    monkeypatch.setattr(signal, "signal", handlers.__setitem__)
    monkeypatch.setenv("NOTIFY_SOCKET", str(short_folder / "notify"))
    with socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM) as systemd:
        systemd.bind(os.environ["NOTIFY_SOCKET"])
        with pytest.raises(SystemExit):
            fence.main()
        assert b"WATCHDOG=1" in systemd.recv(100, socket.MSG_DONTWAIT)
    assert killed == [OTHER_WEB, OTHER_SUPERVISOR]
    assert not lease.is_held("shop")


def test_the_supervisor_outlasts_the_lease_but_not_the_subvolume(killed, monkeypatch):
    signals = {}
    monkeypatch.setattr(os, "kill", signals.__setitem__)
    fence.fence("diary")
    assert signals == {WEB: signal.SIGKILL, SUPERVISOR: signal.SIGUSR1}
    fence.fence("diary", kill_supervisor=True)
    assert signals == {WEB: signal.SIGKILL, SUPERVISOR: signal.SIGKILL}
