"""SSH against a real server: each failure is classified and has a hint."""

import dataclasses
import os
import re
import shlex
import signal
import socket
import subprocess
import threading
import time
from pathlib import Path
from types import SimpleNamespace

import claims
import pytest
import yaml
from click.testing import CliRunner

from rpiomega.commands import cli
from rpiomega.errors import Stopped
from rpiomega.health.verify import checks
from rpiomega.remote import ssh, ssh_config
from rpiomega.remote.ssh import Settings, SshError, classify, shell
from rpiomega.setup import prepare

HERE = "127.0.0.1"


def refusal(remote, timeout=0.0):
    """Return the error a connection ends in."""
    with pytest.raises(SshError) as caught:
        remote.connect(timeout)
    return caught.value


def test_run_passes_stdin_and_returns_bytes(sshd, pool):
    sshd.start()
    remote = pool(sshd.settings()).remote([HERE])
    assert remote.connect(0) == HERE
    result = remote.run('cat; echo "it\'s" >&2; exit 3', stdin=b"\0\xff")
    assert (result.returncode, result.stdout, result.stderr) == (3, b"\0\xff", b"it's\n")


@pytest.mark.parametrize(
    ("folder", "name"),
    [
        ("new", "b"),
        ("new folder", "two  words"),
        ("it's", '"quoted"'),
        ("$(touch escaped)", "`touch escaped`; touch escaped"),
        ("-rf", "--help"),
        ("$HOME", "*"),
        ("a\nb", "\\n"),
        ("größe", "~"),
    ],
)
def test_upload_and_download_preserve_content_and_privacy(sshd, pool, tmp_path, folder, name):
    sshd.start()
    remote = pool(sshd.settings()).remote([HERE])
    remote.connect(0)
    source, there, back = tmp_path / "a", tmp_path / folder / name, tmp_path / "c"
    source.write_bytes(bytes(range(256)) * 1000)
    remote.upload(source, str(there))
    assert there.stat().st_mode & 0o077 == 0
    remote.take(str(there), back)
    assert back.read_bytes() == source.read_bytes()
    assert not list(there.parent.iterdir())
    assert not list(tmp_path.rglob("escaped")) and not os.path.exists(os.path.expanduser("~/escaped"))


@pytest.mark.parametrize(
    "word", ["", " ", "-n", "it's", '"', "$(id)", "`id`", "a\nb", "\\", "*", "!x", "~", "é", ";id"]
)
def test_arguments_arrive_unchanged_also_through_sudo(sshd, pool, word):
    sshd.start()
    remote = pool(sshd.settings()).remote([HERE])
    remote.connect(0)
    done = remote.run(remote.as_root(shell("printf", "%s|", word, "end")))
    assert done.stdout.decode() == f"{word}|end|"


def test_a_board_that_still_boots_is_waited_for(sshd, pool):
    said = []

    def hear(line):
        said.append(line)
        if not sshd.process:
            sshd.start()

    remote = pool(sshd.settings()).remote([HERE], hear)
    assert remote.connect(20) == HERE
    assert "waiting for SSH at 127.0.0.1" in said[0]


def test_an_ssh_server_that_is_slow_to_respond_is_waited_for(sshd, pool, monkeypatch):
    monkeypatch.setattr(ssh, "CONNECT_TIMEOUT", 2)
    sshd.start()
    sshd.process.send_signal(signal.SIGSTOP)  # the kernel still accepts connections
    try:
        remote = pool(sshd.settings()).remote([HERE], lambda line: sshd.process.send_signal(signal.SIGCONT))
        assert remote.connect(0) == HERE
    finally:
        sshd.process.send_signal(signal.SIGCONT)


def test_a_board_that_only_accepts_the_connection_is_busy_not_unreachable(sshd, pool, monkeypatch):
    monkeypatch.setattr(ssh, "CONNECT_TIMEOUT", 2)
    monkeypatch.setattr(ssh, "BUSY_TIMEOUT", 2)
    with socket.create_server((HERE, sshd.port)):
        assert refusal(pool(sshd.settings()).remote([HERE])).kind == "busy"


def test_the_second_destination_is_tried_when_the_first_is_silent(sshd, pool):
    sshd.start()
    remote = pool(sshd.settings()).remote(["no-such-host.invalid", HERE])
    assert remote.connect(0) == HERE


def test_closed_port_is_reported_as_refused(sshd, pool):
    error = refusal(pool(sshd.settings()).remote([HERE]))
    assert error.kind == "refused"
    assert HERE in error.message
    assert "enable SSH" in error.hint


def test_an_unknown_name_keeps_its_own_cause_after_the_timeout(sshd, pool):
    error = refusal(pool(sshd.settings()).remote(["no-such-host.invalid"]), timeout=0.1)
    assert error.kind == "unreachable"
    assert error.kind == "unreachable" and "resolve" in error.message


@pytest.mark.parametrize(
    ("known", "key", "kind", "said"),
    [
        (True, "key", "refused", "the jump host jump does not reach board: Connection refused"),
        (True, "none", "auth", "the jump host jump refuses the key login"),
        (False, "key", "host key", "no host key of the jump host jump is known"),
    ],
)
def test_a_failure_behind_a_jump_host_has_its_own_cause(sshd, pool, tmp_path, known, key, kind, said):
    """With a shared connection ssh says only that it was closed."""
    sshd.start()
    (tmp_path / "config").write_text(
        f"Host jump\n HostName {HERE}\n Port {sshd.port}\n IdentityFile {tmp_path}/{key}\n"
        f" UserKnownHostsFile {tmp_path}/{'others' if known else 'none'}\n"
        f" StrictHostKeyChecking {'accept-new' if known else 'yes'}\n"
        f"Host board\n HostName {HERE}\n Port {claims.free_port()}\n ProxyJump jump\n"
    )
    settings = dataclasses.replace(sshd.settings(config=tmp_path / "config"), port=22)
    error = refusal(pool(settings).remote(["board"]))
    assert (error.kind, said in error.message) == (kind, True), error


def test_silent_proxy_exit_is_not_reported_as_unreachable(sshd, pool, tmp_path):
    (tmp_path / "config").write_text("Host board\n ProxyCommand false\n")
    settings = dataclasses.replace(sshd.settings(config=tmp_path / "config"), port=22)
    remote = pool(settings).remote(["board"])
    assert refusal(remote).kind == "silent"


def test_renamed_board_is_reconnected(sshd, pool, monkeypatch):
    sshd.start()
    remote = pool(sshd.settings()).remote([HERE])
    remote.connect(0)
    assert prepare.renamed(remote, "pi1") is remote, "it is reached by its address"
    monkeypatch.setattr(remote, "at", "raspberrypi.local")
    monkeypatch.setattr(remote, "run", lambda script: SimpleNamespace(stdout=b"10.0.0.2 50000 127.0.0.1 22\n"))
    monkeypatch.setattr(remote, "moved", lambda *names: remote.pool.remote(list(names), remote.log))
    assert prepare.renamed(remote, "pi1").at == HERE


def test_wrong_user_is_refused_at_once_and_reported(sshd, pool):
    sshd.start()
    began = time.monotonic()
    error = refusal(pool(sshd.settings(user="nobody-here")).remote([HERE]), timeout=30)
    assert time.monotonic() - began < 10
    assert error.kind == "auth"
    assert "nobody-here" in error.message
    assert "rpiomega help access admins" in error.hint


def test_a_changed_host_key_stops_everything_and_names_the_file(sshd, pool):
    sshd.start()
    pool(sshd.settings()).remote([HERE]).connect(0)  # known from now on
    sshd.stop()
    sshd.new_host_key()
    sshd.start()
    error = refusal(pool(sshd.settings()).remote([HERE]), timeout=30)
    assert error.kind == "host key"
    hint = re.search(r"`(ssh-keygen -R .*)`", error.hint)[1]
    assert f"-f {sshd.folder}/known_hosts" in hint
    subprocess.run(shlex.split(hint), check=True, capture_output=True)
    assert pool(sshd.settings()).remote([HERE]).connect(0) == HERE


def test_refused_takes_precedence_over_unreachable(sshd, pool):
    error = refusal(pool(sshd.settings()).remote(["no-such-host.invalid", HERE]))
    assert error.kind == "refused"
    assert error.kind == "refused" and "127.0.0.1" in error.message and "no-such-host.invalid" in error.message
    assert "enable SSH" in error.hint


def login_with(sshd, pool, monkeypatch, key, agent=""):
    """Return the error for a login with a key."""
    sshd.start()
    monkeypatch.setenv("SSH_AUTH_SOCK", agent)
    config = sshd.folder / "config"
    config.write_text(f"IdentityFile {sshd.folder}/none\n")
    return refusal(pool(sshd.settings(identity=key, config=config)).remote([HERE]))


def test_a_key_that_others_can_read_is_reported(sshd, pool, monkeypatch):
    (sshd.folder / "key").chmod(0o644)
    error = login_with(sshd, pool, monkeypatch, sshd.folder / "key")
    assert error.kind == "auth" and f"{sshd.folder}/key: bad permissions" in error.message


def test_invalid_key_file_is_reported(sshd, pool, monkeypatch):
    (sshd.folder / "mine").write_text("no key\n")
    (sshd.folder / "mine").chmod(0o600)
    error = login_with(sshd, pool, monkeypatch, sshd.folder / "mine")
    assert error.kind == "auth" and f"{sshd.folder}/mine" in error.message


def test_encrypted_key_requires_the_agent(sshd, pool, monkeypatch):
    key = sshd.folder / "key"
    subprocess.run(["ssh-keygen", "-q", "-p", "-P", "", "-N", "secret", "-f", key], check=True, capture_output=True)
    error = login_with(sshd, pool, monkeypatch, key)
    assert error.kind == "auth" and "ssh-add" in error.hint
    socket, askpass = str(sshd.folder / "agent"), sshd.folder / "secret"
    askpass.write_text("#!/bin/sh\necho secret\n")
    askpass.chmod(0o700)
    agent = subprocess.Popen(["ssh-agent", "-D", "-a", socket], stdout=subprocess.DEVNULL)
    try:
        deadline = time.monotonic() + 10
        while not os.path.exists(socket) and time.monotonic() < deadline:
            time.sleep(0.02)
        ask = {**os.environ, "SSH_AUTH_SOCK": socket, "SSH_ASKPASS": str(askpass), "SSH_ASKPASS_REQUIRE": "force"}
        subprocess.run(["ssh-add", key], env=ask, check=True, capture_output=True)
        monkeypatch.setenv("SSH_AUTH_SOCK", socket)
        assert pool(sshd.settings()).remote([HERE]).connect(0) == HERE
        error = refusal(pool(sshd.settings(user="nobody-here")).remote([HERE]))
        assert error.kind == "auth" and "nobody-here" in error.message
    finally:
        agent.kill()
        agent.wait()


def test_a_login_penalty_has_its_own_error():
    said = "kex_exchange_identification: Connection closed by remote host\n"  # OpenSSH 10, PerSourcePenalties
    error = classify(said, HERE, Settings("pi"))
    assert error.kind == "lost"
    assert "closes the connection before the login" in error.message
    assert "after failed logins" in error.hint


def test_lost_connection_is_classified(sshd, pool, tmp_path):
    sshd.start()
    remote = pool(sshd.settings()).remote([HERE])
    remote.connect(0)
    running = tmp_path / "running"

    def cut():
        deadline = time.monotonic() + 15
        while not running.exists() and time.monotonic() < deadline:
            time.sleep(0.05)
        sshd.cut()

    threading.Thread(target=cut).start()
    with pytest.raises(SshError) as caught:
        remote.run(f"touch {running}; sleep 20", timeout=25)
    assert caught.value.kind == "lost"


def test_a_hung_command_is_terminated(sshd, pool):
    sshd.start()
    remote = pool(sshd.settings()).remote([HERE])
    remote.connect(0)
    with pytest.raises(SshError, match="did not answer within 1 s"):
        remote.run("sleep 30", timeout=1)


def test_process_cancelled_while_starting_is_terminated(pool, monkeypatch):
    pool = pool(Settings("pi"))
    start, began = subprocess.Popen, []

    def cancelled(argv, **more):
        if "-G" in argv:  # ssh reads its configuration
            return start(argv, **more)
        began.append(start(["sleep", "60"], **more))
        pool.cancel()
        return began[0]

    monkeypatch.setattr("rpiomega.remote.ssh.subprocess.Popen", cancelled)
    with pytest.raises(Stopped):
        pool.remote([HERE]).start("true")
    assert began[0].returncode


GENEROUS_CONFIG = """\
ForwardAgent yes
ForwardX11 yes
GSSAPIDelegateCredentials yes
PermitLocalCommand yes
RemoteForward 2222 localhost:22
Tunnel yes
UpdateHostKeys yes
SendEnv OWNER_*
SetEnv OWNER_SET=secret
"""


@pytest.mark.parametrize("client", ["rpiomega", "testinfra", "salt-ssh"])
def test_ssh_config_lends_nothing_to_a_node(pool, tmp_path, client):
    config = tmp_path / "config"
    config.write_text(GENEROUS_CONFIG)
    remote = pool(Settings("pi", config=config)).remote([HERE])
    remote.at, line = HERE, remote.argv()
    if client == "testinfra":
        (tmp_path / "verify").write_text(checks.ssh_config(remote, "pi1"))
        line = ["ssh", "-F", str(tmp_path / "verify"), "pi1"]
    elif client == "salt-ssh":
        site = Path(__file__).parents[3] / "examples/site-seven-mixed.sls"
        entry = yaml.safe_load(CliRunner().invoke(cli.main, ["roster", "--site", str(site)]).output)["old-pi"]
        line = ["ssh", "-F", str(config), *(f"-o{option}" for option in entry.get("ssh_options", [])), HERE]
    effective = ssh_config.effective(line)
    for name in ("forwardagent", "forwardx11", "permitlocalcommand", "tunnel", "updatehostkeys"):
        assert effective[name] in (["no"], ["false"]), name
    assert "remoteforward" not in effective and "secret" not in str(effective.get("setenv"))
    if client != "salt-ssh":  # which switches GSSAPI off by itself
        assert effective.get("gssapidelegatecredentials", ["no"]) == ["no"]


def test_a_node_gets_neither_the_agent_nor_the_environment_of_the_owner(sshd, pool, tmp_path, monkeypatch):
    (tmp_path / "config").write_text(GENEROUS_CONFIG)
    with (tmp_path / "sshd_config").open("a") as config:
        config.write("AcceptEnv *\n")
    sshd.start()
    monkeypatch.setenv("OWNER_SENT", "secret")
    monkeypatch.setenv("SSH_AUTH_SOCK", str(tmp_path / "agent"))
    with subprocess.Popen(["ssh-agent", "-D", "-a", tmp_path / "agent"], stdout=subprocess.PIPE) as ssh_agent:
        try:
            ssh_agent.stdout.readline()  # printed once it listens
            remote = pool(sshd.settings(config=tmp_path / "config")).remote([HERE])
            first, multiplexed = remote.ask("env", HERE, 20), remote.ask("env", HERE, 20)
        finally:
            ssh_agent.terminate()
    assert "SSH_CONNECTION" in first
    assert not re.findall("SSH_AUTH_SOCK|OWNER_", first + multiplexed)
