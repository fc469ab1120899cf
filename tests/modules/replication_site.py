"""
Three managers on loopback addresses, each with a mount namespace, a btrfs pool, the replication daemon and the fence.

Consul, TLS, the mounts and the kills are real. Docker is not: a container is a process with an OCI bundle. The clock of
the leases is a file that only the test advances, so a busy machine ends no lease, and no test waits for one to end.
"""

import contextlib
import json
import os
import pathlib
import shutil
import socket
import subprocess
import sys
import threading
import uuid
from unittest import mock

import claims
import fake_app
from fake_app import APP

from omega.apps.model import naming
from omega.apps.run import replicas
from omega.apps.run.replicas import ReplicaState, ReplicationError
from omega.cluster.secrets import pki
from omega.replication import daemon, fence
from omega.system import files, layout
from omega.system.polling import until

ROOT = pathlib.Path(__file__).resolve().parents[2]
ADDRESSES = {"a": "127.0.0.11", "b": "127.0.0.12", "c": "127.0.0.13"}
DIES_WITH_THE_TEST = ["setpriv", "--pdeathsig", "KILL"]
NAMESPACE = f"""
mount -t tmpfs tmpfs /srv
mount -t tmpfs tmpfs /run
mkdir {layout.APP_DATA} {layout.POOL}
truncate --size 128M {layout.POOL_IMAGE}
mkfs.btrfs --metadata single --nodesize 4096 {layout.POOL_IMAGE} > /dev/null
sh "$0"
mkdir -p {fence.BUNDLES[0]}
echo $$ > /run/docker.pid
echo ready
exec cat
"""


def wait(description, condition):
    return until(condition, 60, description, ReplicationError, pause=0.05)


class Manager:
    def __init__(self, site, name):
        self.site = site
        self.name = name
        self.home = site.folder / name
        self.processes = {}
        self._configure()
        command = ["unshare", "--mount", "sh", "-ec", NAMESPACE, site.settings["mount_pool"]]
        self.namespace = subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True)
        assert self.namespace.stdout.readline() == "ready\n"
        self.folder = self.path(naming.folder_of(APP))
        self.pool = self.path(f"{layout.POOL}/{APP}")

    def _configure(self):
        self.home.mkdir(mode=0o700)
        (self.home / "settings.json").write_text(json.dumps({**self.site.settings, "node": self.name}))
        (self.home / "ca.pem").write_bytes(self.site.ca[0])
        self.issue_certificate(self.site.ca, self.name)

    def issue_certificate(self, ca, name):
        certificate, key = pki.new_certificate(*ca, name, [name], [])
        (self.home / "cert.pem").write_bytes(certificate)
        (self.home / "key.pem").write_bytes(key)

    def path(self, path):
        """Return the path under which the test sees a path of this node."""
        return pathlib.Path(f"/proc/{self.namespace.pid}/root{path}")

    def spawn(self, *command):
        environment = {
            **os.environ,
            "PYTHONPATH": f"{ROOT}/_utils:{ROOT}/tests",
            "NOTIFY_SOCKET": self.site.systemd.getsockname(),
            daemon.TIMING_VARIABLE: json.dumps({"tick": 0.25}),
        }
        enter = ["nsenter", "--mount", f"--target={self.namespace.pid}"]
        return subprocess.Popen([*DIES_WITH_THE_TEST, *enter, *command], env=environment)

    def boot(self):
        launcher = ROOT / "tests/modules/replication_program.py"
        for program in ("fence", "daemon"):
            self.processes[program] = self.spawn(sys.executable, launcher, program, self.home)

    def cut_power(self):
        for process in self.processes.values():
            process.kill()
            process.wait()
        self.spawn("umount", "--quiet", "--lazy", naming.folder_of(APP)).wait()
        shutil.rmtree(self.path("/run/rpiomega"), ignore_errors=True)

    def close(self):
        self.cut_power()
        self.namespace.kill()  # the end of the namespace frees the loop device
        self.namespace.communicate()

    def start_container(self):
        """Open the gate, and return a process that the fence takes for a container of the app."""
        self.path(naming.gate_of(APP)).mkdir()
        container = self.spawn("sleep", "infinity")
        self.processes["container"] = container
        bundle = self.path(f"{fence.BUNDLES[0]}/moby/{container.pid}")
        bundle.mkdir(parents=True)
        (bundle / "init.pid").write_text(str(container.pid))
        config = {"mounts": [{"source": naming.gate_of(APP)}], "process": {"args": []}}
        (bundle / "config.json").write_text(json.dumps(config))

        def reap():
            container.wait()
            shutil.rmtree(bundle, ignore_errors=True)

        threading.Thread(target=reap, daemon=True).start()
        return container

    def call(self, operation, to=None, app=APP, **arguments):
        """Send a request from this node, by default to its own daemon."""
        own_files = {"SETTINGS": str(self.home / "settings.json"), "CERTIFICATES": str(self.home)}
        with mock.patch.multiple(replicas, PORT=self.site.settings["port"], **own_files):
            return replicas.call(to.name if to else "", operation, app, timeout=120, **arguments)

    def state(self):
        _, status = json.loads(self.path(replicas.STATUS).read_text())
        return ReplicaState(**status["apps"].get(APP, {}))

    def await_decision(self):
        """Wait until the daemon has read the records at the current time, and written what follows from them."""
        marker = self.home / f"decided-at-{self.site.now}"
        for _ in range(2):  # the first round may have begun before this call
            marker.unlink(missing_ok=True)
            wait(f"a round of {self.name}", marker.exists)

    def is_mounted(self):
        return f" {naming.folder_of(APP)} " in pathlib.Path(f"/proc/{self.namespace.pid}/mounts").read_text()

    def write(self, entry):
        (self.folder / entry).write_text(entry)

    def data(self):
        return fake_app.entries(self.folder)


class Site(contextlib.ExitStack):
    def __init__(self, folder, consul):
        super().__init__()
        self.folder = folder
        self.ca = pki.new_ca("test")
        mount_pool = shutil.copy(ROOT / "salt/replication/files/pool.sh", folder)
        os.chmod(mount_pool, 0o755)
        self.settings = {
            "mount_pool": mount_pool,
            "managers": ADDRESSES,
            "port": claims.free_port(),
            "consul": consul.url,
            "token": consul.token,
            "prefix": f"test-{uuid.uuid4()}/",
        }
        self.systemd = self.enter_context(socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM))
        self.managers = []
        self.now = 0.0
        self.advance(1000)

    def start(self):
        self.systemd.bind(str(self.folder / "notify"))
        reader = threading.Thread(target=self._discard_notifications, daemon=True)
        reader.start()
        self.callback(reader.join)
        self.callback(self.systemd.shutdown, socket.SHUT_RD)
        for name in ADDRESSES:
            manager = Manager(self, name)
            self.callback(manager.close)
            self.managers.append(manager)
            manager.boot()
        for manager in self.managers:
            wait(f"the daemon of {manager.name}", manager.path(replicas.STATUS).exists)

    def _discard_notifications(self):
        """A full queue would block the fences."""
        while self.systemd.recv(100):
            pass

    def advance(self, seconds):
        self.now += seconds
        files.write(str(self.folder / "clock"), str(self.now))

    def replicate(self, mode):
        """Replicate an app with the file "first" from a to b. Return the managers."""
        a, b, _ = self.managers
        files.write(str(a.home / "versions" / APP / "compose.json"), fake_app.version("").to_text())
        a.folder.mkdir()
        a.write("first")
        a.call("enable", mode=mode)
        # The daemon's own first copy. It makes no other before the clock advances.
        wait("a standby", lambda: a.state().standby == "b")
        b.await_decision()
        return self.managers
