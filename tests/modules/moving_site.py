"""`rpiomega volume move` between real engines: all but SSH as on boards, the zipapp and salt-call included."""

import contextlib
import os
import shlex
import signal
import stat
import subprocess
import sys
import threading
import time
import types

import docker
import swarm_site
from services_site import IMAGE, SECOND
from swarm_site import ROOT

from omega.core.remote_placement import AT_HOME
from rpiomega.actions.volume import run as volume_run
from rpiomega.actions.volume.plan import MoveRequest
from rpiomega.node.steps.volume import InspectVolumes
from rpiomega.remote import reach
from rpiomega.remote.node import Node
from rpiomega.remote.session import Session
from rpiomega.site import load

# It goes on counting where the file ends, so a lost line or a second writer is seen.
COUNT = "i=0; [ ! -e /data/log ] || while read -r l; do i=$l; done </data/log; trap 'exit' TERM; "
COUNT += "while :; do i=$((i+1)); echo $i >>/data/log; sleep 0.05; done"


class Board:
    """Stands in for an rpiomega.remote.reach.Board: a script runs in the namespaces of the node's engine."""

    is_worker = False

    def __init__(self, moving, name, runs_salt=False):
        self.moving, self.name, self.at, self.runs_salt, self.running = moving, name, name, runs_salt, []
        self.pool = types.SimpleNamespace(stop=threading.Event(), settings=types.SimpleNamespace(user="root"))

    def connect(self, wait):
        pass

    def as_root(self, script):
        return script

    def ended(self, process):
        pass

    def hang_up(self):
        for process in self.running:
            process.stdin.close()

    def start(self, script, read_only=False):
        enter = self.moving.swarm.site.dockerds[self.name].keeper.enter("net", "mount", "uts", "pid")
        if self.runs_salt:  # in the host's network, where Consul is, with the node's own salt-call and /run
            folder = self.moving.folder / self.name
            enter = ["unshare", "--mount"]
            script = f"mount --bind {folder} /usr/local/sbin && mount --bind {folder}/run /run || exit\n{script}"
        pipes = dict.fromkeys(("stdin", "stdout", "stderr"), subprocess.PIPE)
        process = subprocess.Popen([*enter, "sh", "-c", script], start_new_session=True, **pipes)
        self.moving.processes.append(process)
        self.running.append(process)
        return process


class Moving:
    """:param swarm: a services_site.Swarm"""

    def __init__(self, swarm, folder, monkeypatch):
        self.swarm, self.folder, self.processes, self.said = swarm, folder, [], []
        nodes = {}
        for daemon in swarm.site.dockerds:
            nodes[daemon.name] = f"{{address: {daemon.address}, roles: [manager]}}"
            daemon.run("ln", "-sf", str(daemon.socket), "/run/docker.sock")
            self._salt_call(daemon.name)
        nodes["pi1"] = nodes["pi1"].replace("[manager]", "[master, manager]")
        listed = "".join(f"    {name}: {keys}\n" for name, keys in nodes.items())
        (folder / "site.sls").write_text(f"rpiomega:\n  cluster: omega\n  nodes:\n{listed}")
        self.site = load(folder / "site.sls")
        monkeypatch.setattr(reach, "board", lambda pool, site, node, *_: Board(self, node.name))
        monkeypatch.setattr(volume_run, "connect_manager", self._connect_manager)

    def _salt_call(self, name):
        main = swarm_site._MAIN.format(utils=str(ROOT / "_utils"), patch="pass")
        words = [sys.executable, "-c", main, "--config-dir", str(self.swarm.site.root / name), "--local"]
        path = self.folder / name / "salt-call"
        (path.parent / "run").mkdir(parents=True)
        path.write_text(f'#!/bin/sh\necho $$ >/run/salt.pid\nexec {shlex.join(words)} --module-dirs {ROOT} "$@"\n')
        path.chmod(path.stat().st_mode | stat.S_IXUSR)

    def _connect_manager(self, session, avoid):
        name = "pi2" if avoid == "pi1" else "pi1"
        return name, Node(Board(self, name, runs_salt=True))

    def service(self, name, *volumes, on="pi2"):
        """Create a service that counts into the first of its volumes, bound to a node; return its ID."""
        targets = dict(zip(volumes, ("/data", "/more")))
        container = {
            "Image": IMAGE,
            "Command": ["/bin/sh", "-c", COUNT],
            "Mounts": [{"Type": "volume", "Source": one, "Target": target} for one, target in targets.items()],
            "StopGracePeriod": SECOND,
        }
        placement = {"Constraints": [AT_HOME, f"node.hostname=={on}"]}
        template = {"ContainerSpec": container, "Networks": [{"Target": "host"}], "Placement": placement}
        spec = {"Name": name, "TaskTemplate": template, "Mode": {"Replicated": {"Replicas": 1}}}
        api = self.swarm.engine.api
        answer = api._post_json(api._url("/services/create"), data=spec)
        assert answer.status_code == 201, answer.text
        self.swarm.runs()
        return answer.json()["ID"]

    def move(self, *names, to="pi3", **options):
        """What the command does once all nodes have answered; return its result."""
        facts = {}
        for name in self.site.nodes:
            facts[name] = Node(Board(self, name)).step(InspectVolumes([*names]), dry_run=True)
        request = MoveRequest(names, to, **options)
        self.said.clear()
        session = Session(self.folder / "site.sls", yes=True)
        session.pool, session.say = None, self._say
        return volume_run.move_volumes(session, request, facts)

    def _say(self, *lines):
        self.said += [f"{time.strftime('%X')} {line}" for line in lines]

    def counted(self, node, volume):
        """Return the numbers in a volume's file, [] without one; the last line may be half written."""
        path = self.swarm.site.dockerds[node].root / "data" / "volumes" / volume / "_data" / "log"
        return [int(line) for line in path.read_text().splitlines()[:-1]] if path.exists() else []

    def kill(self):
        """SIGKILL to all that a command has started, on this machine and on the nodes."""
        for pid_file in self.folder.glob("*/run/salt.pid"):  # first, or the function would roll back
            with contextlib.suppress(ProcessLookupError):
                os.kill(int(pid_file.read_text()), signal.SIGKILL)
            pid_file.unlink()
        for process in self.processes:
            with contextlib.suppress(ProcessLookupError):
                os.killpg(process.pid, signal.SIGKILL)
            process.wait(30)

    def clean(self):
        """End what is left of moves, and remove all volumes."""
        self.kill()
        self.swarm.clear()
        for daemon in self.swarm.site.dockerds:
            client = daemon.client(60)
            for container in client.containers.list(all=True):  # a killed engine may have forgotten whose they were
                with contextlib.suppress(docker.errors.APIError):
                    container.remove(force=True)
            for volume in client.volumes.list():
                volume.remove()
            client.close()


class InstantWorkstation:
    """Stands in for `omega.services.volume.move.Workstation`: it copies nothing, and sends each signal at once."""

    def __init__(self):
        self.stages = []

    def report(self, stage, **_values):
        self.stages.append(stage)

    def wait_for(self, signal, timeout=None):
        return True

    def check(self):
        pass

    def wait_until_disconnected(self):
        pass
