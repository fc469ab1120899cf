"""A site for the commands of apps, without a lab.

Real: the commands, the agent, dockerd, Swarm, Compose and the supervisor. A node is a set of namespaces (`dockerds`)
with its own /etc, /mnt, /root, /run, /srv, /usr/local, /var/lib and /var/spool, and without crontabs.

Stand-ins: the program `ssh`, the registry (`tiny_registry`), Salt's functions and the backups (`app_stand_ins`).
"""

import contextlib
import io
import json
import os
import shlex
import shutil
import subprocess
import sys
from pathlib import Path

import dockerds
import pytest
import yaml
from app_stand_ins import Backups, Salt
from click.testing import CliRunner
from tiny_registry import Registry

from omega.apps.model import naming
from omega.system.polling import until
from rpiomega.commands import cli

ROOT = Path(__file__).resolve().parents[2]
TIMEOUT = 120  # seconds; an idle machine needs a few
PROGRAMS = "/usr/local/lib/rpiomega"
ENVIRONMENT = ["env", "-i", "HOME=/root", "PATH=/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin"]
# The mounts are private when they become shared, so none of them reaches this machine.
PRIVATE_FOLDERS = """
mkdir -p etc mnt root srv var/lib usr/local/bin usr/local/lib/docker/cli-plugins
touch usr/local/bin/docker usr/local/lib/docker/cli-plugins/docker-compose
mount --bind -o ro {docker} usr/local/bin/docker
mount --bind -o ro {compose} usr/local/lib/docker/cli-plugins/docker-compose
mount -t tmpfs tmpfs etc  # in a container, this folder is on an overlay, which cannot be the upper layer of another
mkdir etc/upper etc/work
for path in /etc/cron*; do mknod "etc/upper/$(basename "$path")" c 0 0; done  # the overlay hides these
mount -t overlay -o lowerdir=/etc,upperdir=etc/upper,workdir=etc/work overlay /etc
[ ! -d /var/spool ] || mount -t tmpfs tmpfs /var/spool
for folder in mnt root srv usr/local var/lib; do mount --rbind $folder /$folder; done
mount --make-rshared /
mkdir -p /etc/rpiomega
mount -t tmpfs tmpfs /etc/rpiomega
mkdir -m 700 /etc/rpiomega/secrets
ln -s $PWD/docker.sock /run/docker.sock
ln -s $PWD/dockerd.pid /run/docker.pid
"""
# A stand-in for OpenSSH's client. The real client still evaluates the configuration (-G).
SSH = """#!/bin/sh
for word; do
    case $word in -G) exec {ssh} "$@" ;; -O) exit 0 ;; --) break ;; esac
done
while [ "$1" != -- ]; do shift; done
case $2 in
{nodes}
esac
exit 255
"""


class Host:
    """A node, as its administrator sees it."""

    def __init__(self, daemon):
        self.daemon = daemon
        self.name = daemon.name
        self.shell = [*daemon.keeper.enter("net", "mount", "uts", "pid"), *ENVIRONMENT, "sh"]

    def run(self, script, stdin=""):
        """Return the output of a shell script, which must succeed."""
        command = [*self.shell, "-ec", script]
        done = subprocess.run(command, input=stdin, capture_output=True, text=True, timeout=TIMEOUT, check=True)
        return done.stdout.strip()

    def path(self, path):
        """Return the path at which this process finds a file of the node. It must not contain an absolute link."""
        return Path(f"/proc/{self.daemon.keeper.pid}/root{path}")

    def start(self, subnet):
        """Give the node its own folders, and start dockerd."""
        script = PRIVATE_FOLDERS.format(docker=shlex.quote(shutil.which("docker")), compose=shlex.quote(_compose()))
        self.run(f"cd {self.daemon.root}\n{script}")
        self.path("/etc/fstab").write_text("")
        (self.daemon.root / "daemon.json").write_text(json.dumps({"insecure-registries": [f"{subnet}.0/24"]}))
        self.daemon.start()
        self.docker = self.daemon.client(TIMEOUT).api

    def install_supervisor(self):
        """A stand-in for the state `apps`."""
        shutil.copytree(ROOT / "_utils/omega", self.path(f"{PROGRAMS}/omega"))
        for source, name in (
            ("supervisor.sh", "supervisor.sh"),
            ("supervisor-image.sh", "supervisor-image"),
        ):
            target = self.path(f"{PROGRAMS}/{name}")
            shutil.copy(ROOT / "salt/apps/files" / source, target)
            target.chmod(0o755)
        self.run(f"{PROGRAMS}/supervisor-image {naming.SUPERVISOR_IMAGE}")

    def finish_releases(self):
        """A stand-in for systemd, which starts rpiomega-releases.service."""
        self.run(f"python3 -I {PROGRAMS}/omega/run.py omega.apps.run.recovery")

    def containers(self, label, stopped_too=False):
        return self.docker.containers(all=stopped_too, filters={"label": label})


class Terminal(io.BytesIO):
    """The standard input of a user who types these bytes."""

    def isatty(self):
        return True


class AppSite:
    """The nodes by name. The first is the master and the only manager. `strangers`: Docker hosts that are no nodes."""

    def __init__(self, hosts, registry, folder, strangers=()):
        self.hosts = {host.name: host for host in hosts}
        self.strangers = {host.name: host for host in strangers}
        self.master = hosts[0]
        self.registry = registry
        self.folder = folder
        self.file = folder / "site.sls"
        self.backups = Backups(self)
        self.salt = Salt(self)

    def __getitem__(self, name):
        return self.hosts[name]

    def rpiomega(self, *words, code=0, answer=None):
        """Run a command in this process, check its exit code, and return click's result.

        :param answer: what the user types; by default there is no terminal
        """
        stdin = None if answer is None else Terminal(f"{answer}\n".encode())
        result = CliRunner().invoke(cli.main, [*words, "--site", str(self.file)], stdin, catch_exceptions=False)
        print(f"$ rpiomega {shlex.join(words)}\n{result.output}")
        assert result.exit_code == code, result.output
        return result

    @contextlib.contextmanager
    def process(self, *words):
        """Run a command in a process of its own, for a signal. It has no stand-in for Salt."""
        command = [sys.executable, "-m", "rpiomega", *words, "--site", str(self.file)]
        with subprocess.Popen(command, stdin=subprocess.DEVNULL) as process:
            try:
                yield process
            finally:
                process.kill()

    def wait(self, description, probe):
        return until(probe, TIMEOUT, description, pause=0.1)

    def wait_supervised(self, app):
        """Wait until the supervisor that Swarm wants to run has started an app."""

        def is_running():
            tasks = self.master.docker.tasks({"service": f"{app}_supervisor", "desired-state": "running"})
            return any(task["Status"]["State"] == "running" for task in tasks)

        self.wait(f"the supervisor of {app}", is_running)

    def form_swarm(self):
        address = self.master.daemon.address
        self.master.docker.init_swarm(advertise_addr=address)
        token = self.master.docker.inspect_swarm()["JoinTokens"]["Worker"]
        for host in self.hosts.values():
            if host is not self.master:
                host.docker.join_swarm([address], token, advertise_addr=host.daemon.address)

        def are_ready():
            states = [node["Status"]["State"] for node in self.master.docker.nodes()]
            return states.count("ready") == len(self.hosts)

        self.wait("the nodes", are_ready)

    def set_up_workstation(self, patch):
        nodes = {name: {"address": host.daemon.address, "roles": ["worker"]} for name, host in self.hosts.items()}
        nodes[self.master.name]["roles"] = ["master", "manager"]
        settings = {"cluster": "omega", "nodes": nodes, "backup": {"bucket": "stand-in"}}
        self.file.write_text(yaml.safe_dump({"rpiomega": settings}))

        machines = [*self.hosts.values(), *self.strangers.values()]
        cases = [f'{host.daemon.address}) exec {shlex.join(host.shell)} -c "$3" ;;' for host in machines]
        ssh = self.folder / "ssh"
        ssh.write_text(SSH.format(ssh=shutil.which("ssh"), nodes="\n".join(cases)))
        ssh.chmod(0o755)
        patch.setenv("PATH", str(self.folder), prepend=os.pathsep)
        for variable in ("XDG_CACHE_HOME", "XDG_CONFIG_HOME", "XDG_STATE_HOME"):
            patch.setenv(variable, str(self.folder))
        self.salt.install(patch)
        self.backups.install(patch)


@contextlib.contextmanager
def running(names, folder, strangers=()):
    """Yield an `AppSite` with these nodes. `folder` is the workstation's."""
    if missing := dockerds.missing():
        pytest.skip(missing)
    with contextlib.ExitStack() as stack:
        daemons = dockerds.Dockerds([*names, *strangers])
        stack.callback(daemons.close)
        hosts = [Host(daemon) for daemon in daemons]
        for host in hosts:
            host.start(daemons.subnet)
            stack.callback(host.docker.close)
            if host.name in names:
                host.install_supervisor()
        registry = Registry(f"{daemons.subnet}.1", hosts[0].docker.version()["Arch"])
        stack.callback(registry.close)
        site = AppSite(hosts[: len(names)], registry, folder, hosts[len(names) :])
        site.form_swarm()
        site.set_up_workstation(stack.enter_context(pytest.MonkeyPatch.context()))
        yield site


def _compose():
    """Return the path of Compose: that of bootstrap/workstation.sh, or else Docker's plugin."""
    if standalone := shutil.which("docker-compose", path=os.path.dirname(sys.executable)):
        return standalone
    command = ["docker", "info", "--format", "{{json .ClientInfo.Plugins}}"]
    plugins = json.loads(subprocess.run(command, capture_output=True, check=False).stdout)
    return next(plugin["Path"] for plugin in plugins if plugin["Name"] == "compose")
