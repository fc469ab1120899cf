"""A real SSH server on this machine, on a free port, with keys of its own."""

import getpass
import json
import os
import shutil
import socket
import subprocess
import time
import uuid
from dataclasses import dataclass
from pathlib import Path

import claims
import psutil
import pytest
from hypothesis import HealthCheck, settings

from rpiomega.remote.ssh import Pool, Settings
from rpiomega_lab.state import FAST_KEY_EXCHANGE

SSHD = "/usr/sbin/sshd"
# A commit gets the same examples in each run. The machine may be busy, so the duration of an example is meaningless.
settings.register_profile("repeatable", derandomize=True, deadline=None, suppress_health_check=[HealthCheck.too_slow])
settings.load_profile("repeatable")


@pytest.fixture(autouse=True)
def no_own_site(monkeypatch, tmp_path_factory):
    """No test finds or changes the sites of the person who runs it."""
    monkeypatch.setenv("XDG_CONFIG_HOME", str(tmp_path_factory.getbasetemp() / f"config-{uuid.uuid4()}"))
    monkeypatch.setenv("XDG_STATE_HOME", str(tmp_path_factory.getbasetemp() / f"state-{uuid.uuid4()}"))
    monkeypatch.delenv("RPIOMEGA_SITE", raising=False)
    monkeypatch.setattr("rpiomega.site.selection.CHECKOUT_SITE", Path("/nonexistent"))


@pytest.fixture(autouse=True)
def no_persistent_connections(monkeypatch):
    """No connection outlives its test, and no test ends those of the person who runs it."""
    monkeypatch.setattr("rpiomega.remote.persistent.FOLDER", Path("/dev/null/sockets"))


@pytest.fixture(autouse=True)
def no_login_by_init(monkeypatch):
    """`rpiomega init` would log in to the addresses that a test has made up."""
    monkeypatch.setattr("rpiomega.setup.workload.run_script", lambda *_: None)
    monkeypatch.setattr("rpiomega.setup.backup_disk.run_script", lambda *_: None)


@dataclass
class Server:
    """An sshd: `start` and `stop` it, `settings` to log in."""

    folder: Path
    port: int
    address: str = "127.0.0.1"
    process: subprocess.Popen | None = None

    def __post_init__(self):
        Path("/run/sshd").mkdir(exist_ok=True)  # `sshd -T` needs it too

    def start(self):
        """Start and wait until it listens."""
        with (self.folder / "log").open("ab") as log:
            # With the real home, each command would first run the .bashrc of this machine's owner.
            options = ["-f", self.folder / "sshd_config", "-o", f'SetEnv "HOME={self.folder}"']
            self.process = subprocess.Popen([SSHD, "-D", "-e", *options], stderr=log)
        deadline = time.monotonic() + 60
        while time.monotonic() < deadline:
            with socket.socket() as probe:
                if probe.connect_ex((self.address, self.port)) == 0:
                    return
            assert self.process.poll() is None, (self.folder / "log").read_text()
            time.sleep(0.02)
        pytest.fail(f"sshd does not listen on {self.port}: {(self.folder / 'log').read_text()}")

    def stop(self):
        """Stop it and its sessions."""
        if self.process:
            self.process.terminate()
            self.process.wait(timeout=60)

    def cut(self):
        """Kill the server's end of every connection, as a power cut would."""
        for child in psutil.Process(self.process.pid).children(recursive=True):
            if child.name().startswith("sshd"):
                child.kill()

    def settings(self, **other):
        """Return the login settings for this server."""
        values = {
            "user": getpass.getuser(),
            "port": self.port,
            "identity": self.folder / "key",
            "known_hosts": self.folder / "known_hosts",
            "config": Path("/dev/null"),
        }
        return Settings(**{**values, **other})

    def new_host_key(self, name="host"):
        """Replace the host key."""
        (self.folder / name).unlink(missing_ok=True)
        subprocess.run(["ssh-keygen", "-q", "-t", "ed25519", "-N", "", "-f", self.folder / name], check=True)


@pytest.fixture
def sshd(tmp_path):
    """Return a server that is not started yet."""
    server = server_in(tmp_path)
    yield server
    server.stop()


@pytest.fixture(scope="module")
def module_sshd(tmp_path_factory):
    """Return a module-scoped server that is not started yet."""
    server = server_in(tmp_path_factory.mktemp("sshd"))
    yield server
    server.stop()


def server_in(folder):
    """Return a server with keys and configuration in a directory."""
    if not Path(SSHD).exists() or not shutil.which("ssh"):
        pytest.fail("these tests need a real sshd: install openssh-server (its service need not run)")
    server = Server(folder, claims.free_port())
    server.new_host_key()
    server.new_host_key("key")
    (folder / "sshd_config").write_text(
        f"Port {server.port}\nListenAddress 127.0.0.1\nHostKey {folder}/host\nPidFile none\nUsePAM no\n"
        f"AuthorizedKeysFile {folder}/key.pub\nStrictModes no\nPasswordAuthentication no\n"
        f"KbdInteractiveAuthentication no\nPermitRootLogin yes\n{FAST_KEY_EXCHANGE}\n",
        encoding="utf-8",
    )
    return server


# Each machine also has its own boot ID and /etc/rpiomega.
MACHINE = """#!/bin/sh
exec unshare -mu sh -c '
mount --make-rprivate / && mkdir -p {folder}/etc && mount -t tmpfs none {folder}/etc && cp -a /etc/. {folder}/etc/ &&
mkdir -p {folder}/etc/rpiomega && if [ -e {folder}/mark ]; then cp {folder}/mark {folder}/etc/rpiomega/node.json; fi &&
mount -t tmpfs none /run && mount -t tmpfs none /srv && mkdir -p /var/lib/docker &&
mount -t tmpfs none /var/lib/docker && mount --bind {folder}/etc /etc && cp -a {folder}/root/. / &&
mount --bind {folder}/boot_id /proc/sys/kernel/random/boot_id &&
exec sh -c "$SSH_ORIGINAL_COMMAND"'
"""


@pytest.fixture
def machines(tmp_path):
    """Return a function that starts a machine: machines(NAME, ADDRESS...); all share one port and one key.

    The content of its directory `root` appears in its /etc, /run, /srv and /var/lib/docker.
    """
    port, started = claims.free_port(), []

    def start(name, *addresses, like=None, mark=None):
        folder = tmp_path / name
        (folder / "root").mkdir(parents=True)
        server = Server(folder, port, addresses[0])
        if like:
            shutil.copy(like.folder / "host", folder / "host")
        else:
            server.new_host_key()
        if not (tmp_path / "key").exists():
            Server(tmp_path, port).new_host_key("key")
        shutil.copy(tmp_path / "key", folder / "key")
        (folder / "boot_id").write_text(f"{uuid.uuid4()}\n")
        if mark:
            (folder / "mark").write_text(json.dumps({"cluster": mark[0], "node": mark[1]}))
        (folder / "machine").write_text(MACHINE.format(folder=folder))
        (folder / "machine").chmod(0o755)
        listen = "".join(f"ListenAddress {address}\n" for address in addresses)
        (folder / "sshd_config").write_text(
            f"Port {port}\n{listen}HostKey {folder}/host\nPidFile none\nUsePAM no\nForceCommand {folder}/machine\n"
            f"AuthorizedKeysFile {tmp_path}/key.pub\nStrictModes no\nPasswordAuthentication no\n"
            f"KbdInteractiveAuthentication no\nPermitRootLogin yes\nAllowTcpForwarding yes\n{FAST_KEY_EXCHANGE}\n"
        )
        started.append(server)
        server.start()
        return server

    yield start
    for server in started:
        server.stop()


@pytest.fixture
def pool():
    """Return a function that makes connection pools, closed at the end."""
    pools = []

    def make(settings, **other):
        pools.append(Pool(settings, **other))
        return pools[-1]

    yield make
    for each in pools:
        each.close()
        assert not os.path.exists(each.folder)
