"""Connections that outlive a command, against a real SSH server."""

import getpass
import os
import signal
import subprocess
import sys
import tempfile
from pathlib import Path

import psutil
import pytest
import yaml
from click.testing import CliRunner

from rpiomega.commands import cli
from rpiomega.remote import persistent, ssh
from rpiomega.remote.session import Session
from rpiomega.remote.ssh import Pool, SshError

HERE = "127.0.0.1"


@pytest.fixture(autouse=True)
def sockets(monkeypatch):
    """Return the folder of the sockets, which does not exist yet. The path of `tmp_path` would be too long."""
    with tempfile.TemporaryDirectory(dir="/tmp") as parent:
        monkeypatch.setattr(persistent, "FOLDER", Path(parent, "sockets"))
        yield persistent.FOLDER
        persistent.stop_all()


@pytest.fixture
def server(sshd):
    """Return a running server whose host key is known."""
    sshd.start()
    with Pool(sshd.settings()) as pool:
        pool.remote([HERE]).connect(0)
    return sshd


def connection(server, **settings):
    """Connect as one command does; return the addresses and ports of the TCP connection that it has used."""
    with Pool(server.settings(**settings), persistent_folder=persistent.folder()) as pool:
        remote = pool.remote([HERE])
        remote.connect(0)
        return remote.run("echo $SSH_CONNECTION").stdout


def test_the_next_command_needs_no_login(server):
    assert connection(server) == connection(server)


def test_a_changed_host_key_is_refused_although_a_connection_is_open(server):
    connection(server)
    server.new_host_key("other")
    (server.folder / "known_hosts").write_text(f"[{HERE}]:{server.port} {(server.folder / 'other.pub').read_text()}")
    with pytest.raises(SshError) as caught:
        connection(server)
    assert caught.value.kind == "host key"


def test_another_key_does_not_inherit_the_login(server):
    connection(server)
    server.new_host_key("other")
    with pytest.raises(SshError) as caught:
        connection(server, identity=server.folder / "other")
    assert caught.value.kind == "auth"


def test_a_connection_that_the_node_has_closed_is_replaced(server):
    first = connection(server)
    server.cut()
    assert connection(server) not in (first, b"")


def test_a_silent_connection_is_replaced(server, monkeypatch):
    monkeypatch.setattr(ssh, "REUSE_TIMEOUT", 0.2)
    first = connection(server)
    sessions = psutil.Process(server.process.pid).children(recursive=True)
    for session in sessions:
        session.send_signal(signal.SIGSTOP)
    try:
        assert connection(server) not in (first, b"")
    finally:
        server.cut()


def test_stopping_a_connection_lets_its_commands_finish(server, sockets):
    with Pool(server.settings(), persistent_folder=persistent.folder()) as pool:
        remote = pool.remote([HERE])
        remote.connect(0)
        follower = remote.start("echo started; cat")
        assert follower.stdout.readline() == b"started\n"
        persistent.stop_all()
        assert not list(sockets.iterdir())
        assert follower.communicate(b"more", timeout=60)[0] == b"more"


def test_an_interrupted_command_leaves_none_of_its_streams_to_the_connection(server):
    program = f"""
from pathlib import PosixPath
from rpiomega.remote.ssh import Pool, Settings
with Pool({server.settings()!r}, persistent_folder=PosixPath("{persistent.folder()}")) as pool:
    remote = pool.remote(["{HERE}"])
    remote.connect(0)
    remote.attach("echo started >&2; exec tail -f /dev/null --pid=$PPID >/dev/null", terminal=False)
"""
    pipes = dict.fromkeys(("stdin", "stdout", "stderr"), subprocess.PIPE)
    with subprocess.Popen([sys.executable, "-c", program], **pipes) as process:
        try:
            assert process.stderr.readline() == b"started\n"
            process.send_signal(signal.SIGINT)
            assert b"KeyboardInterrupt" in process.communicate(timeout=20)[1]
        finally:
            server.cut()


@pytest.fixture
def site_file(server, tmp_path):
    users = {"admin": getpass.getuser(), "port": server.port, "identity": "key", "known_hosts": "known_hosts"}
    site = {"cluster": "home", "nodes": {"pi": {"address": HERE, "roles": ["master", "manager"]}}, "users": users}
    (tmp_path / "site.sls").write_text(yaml.safe_dump({"rpiomega": site}))
    return tmp_path / "site.sls"


@pytest.mark.parametrize("is_everyday", [True, False])
def test_an_everyday_command_identifies_a_node_once_for_each_login(site_file, is_everyday):
    with Session(site_file, ssh_config=Path("/dev/null"), is_persistent=is_everyday) as session:
        first = session.node("pi").remote
        assert (session.node("pi").remote.machine is first.machine) == is_everyday
        first.end_master()
        assert session.node("pi").remote.machine is not first.machine


def test_only_everyday_commands_leave_connections_open(site_file, sockets):
    options = ["--site", str(site_file), "--ssh-config", "/dev/null"]
    result = CliRunner().invoke(cli.main, ["history", "shop", *options])
    assert len(list(sockets.iterdir())) == 1, result.output
    assert CliRunner().invoke(cli.main, ["ssh", "pi", *options, "true"]).exit_code == 0
    assert not list(sockets.iterdir())


@pytest.mark.parametrize("flaw", ["mode", "link", "owner"])
def test_a_folder_that_is_not_private_is_not_used(sockets, monkeypatch, flaw):
    assert persistent.folder() == sockets
    if flaw == "mode":
        sockets.chmod(0o750)
    elif flaw == "link":
        sockets.symlink_to(sockets.rename(sockets.with_name("elsewhere")))
    else:
        other_user = os.getuid() + 1
        monkeypatch.setattr(os, "getuid", lambda: other_user)
    assert persistent.folder() is None
