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
from life_site import IMAGE, SECOND
from swarm_site import ROOT

from omega.services.volume.orders import Orders
from rpiomega.actions.volume import run as volume_life
from rpiomega.actions.volume.plan import Wanted
from rpiomega.node.steps.volume import VolumeLook
from rpiomega.remote import reach
from rpiomega.remote.node import Node
from rpiomega.remote.session import Session
from rpiomega.site import load

# It goes on counting where the file ends, so a lost line or a second writer is seen.
COUNT = "i=0; [ ! -e /data/log ] || while read -r l; do i=$l; done </data/log; trap 'exit' TERM; "
COUNT += "while :; do i=$((i+1)); echo $i >>/data/log; sleep 0.05; done"


class Board:
    """Stands in for an rpiomega.remote.reach.Board: a script runs in the namespaces of the node's engine."""

    def __init__(self, moving, name):
        self.moving, self.name, self.at = moving, name, name
        self.pool = types.SimpleNamespace(stop=threading.Event(), settings=None)

    def connect(self, wait):
        pass

    def as_root(self, script):
        return script

    def ended(self, process):
        pass

    def start(self, script, read_only=False):
        daemon = self.moving.life.site.dockerds[self.name]
        # Salt's own process is outside: Consul is there.
        inside = [] if "salt-call" in script else daemon.keeper.enter("net", "mount", "uts", "pid")
        environment = {**os.environ, "PATH": f"{self.moving.folder / self.name}:{os.environ['PATH']}"}
        pipes = dict.fromkeys(("stdin", "stdout", "stderr"), subprocess.PIPE)
        process = subprocess.Popen([*inside, "sh", "-c", script], env=environment, start_new_session=True, **pipes)
        self.moving.processes.append((script, process))
        return process


class Moving:
    """:param life: a life_site.Life"""

    def __init__(self, life, folder, monkeypatch):
        self.life, self.folder, self.processes, self.said = life, folder, [], []
        nodes = {}
        for daemon in life.site.dockerds:
            nodes[daemon.name] = f"{{address: {daemon.address}, roles: [manager]}}"
            daemon.run("ln", "-sf", str(daemon.socket), "/run/docker.sock")
            self._salt_call(daemon.name)
        nodes["pi1"] = nodes["pi1"].replace("[manager]", "[master, manager]")
        listed = "".join(f"    {name}: {keys}\n" for name, keys in nodes.items())
        (folder / "site.sls").write_text(f"rpiomega:\n  cluster: omega\n  nodes:\n{listed}")
        self.site = load(folder / "site.sls")
        monkeypatch.setattr(reach, "board", lambda pool, site, node, *_: Board(self, node.name))
        monkeypatch.setattr(volume_life, "connect_manager", lambda session, avoid: (self.one(avoid), self))

    def _salt_call(self, name):
        main = swarm_site._MAIN.format(utils=str(ROOT / "_utils"), patch="pass")
        words = [sys.executable, "-c", main, "--config-dir", str(self.life.site.root / name), "--local"]
        path = self.folder / name / "salt-call"
        path.parent.mkdir(exist_ok=True)
        path.write_text(f'#!/bin/sh\nexec {shlex.join(words)} "$@"\n')
        path.chmod(path.stat().st_mode | stat.S_IXUSR)

    # -- in place of rpiomega.actions.managers.Managers

    def one(self, rather_not=""):
        return next(name for name in ("pi1", "pi2") if name != rather_not)

    def call(self, function, **named):
        return self.life.minion.call(function, **named)

    # --

    def service(self, name, *volumes, on="pi2"):
        """Create a service that counts into the first of its volumes, bound to a node; return its ID."""
        targets = dict(zip(volumes, ("/data", "/more")))
        container = {
            "Image": IMAGE,
            "Command": ["/bin/sh", "-c", COUNT],
            "Mounts": [{"Type": "volume", "Source": one, "Target": target} for one, target in targets.items()],
            "StopGracePeriod": SECOND,
        }
        placement = {"Constraints": [f"node.hostname=={on}"]}
        template = {"ContainerSpec": container, "Networks": [{"Target": "host"}], "Placement": placement}
        spec = {"Name": name, "TaskTemplate": template, "Mode": {"Replicated": {"Replicas": 1}}}
        api = self.life.engine.api
        answer = api._post_json(api._url("/services/create"), data=spec)
        assert answer.status_code == 201, answer.text
        self.life.runs()
        return answer.json()["ID"]

    def move(self, *names, to="pi3", **options):
        """What the command does once all nodes have answered; return its result."""
        looks = {}
        for name in self.site.nodes:
            looks[name] = Node(Board(self, name)).step(VolumeLook([*names]), dry_run=True)
        wanted = Wanted(names, to, **options)
        self.said.clear()
        session = Session(self.folder / "site.sls", yes=True, dry_run=wanted.preview)
        session.pool, session.say = None, self._say
        return volume_life.carry_out(session, wanted, looks)

    def _say(self, text):
        self.said.append(f"{time.strftime('%X')} {text}")

    def counted(self, node, volume):
        """Return the numbers in a volume's file, [] without one; the last line may be half written."""
        path = self.life.site.dockerds[node].root / "data" / "volumes" / volume / "_data" / "log"
        return [int(line) for line in path.read_text().splitlines()[:-1]] if path.exists() else []

    def kill(self):
        """SIGKILL to all that a command has started, on this machine and on the nodes."""
        for _, process in self.processes:
            with contextlib.suppress(ProcessLookupError):
                os.killpg(process.pid, signal.SIGKILL)
            process.wait(30)

    def clean(self):
        """End what is left of moves, and remove all volumes."""
        self.kill()
        self.life.clear()
        for daemon in self.life.site.dockerds:
            client = daemon.client(60)
            for container in client.containers.list(all=True):  # a killed engine may have forgotten whose they were
                with contextlib.suppress(docker.errors.APIError):
                    container.remove(force=True)
            for volume in client.volumes.list():
                volume.remove()
            client.close()


def given(*orders):
    """The Orders of a workstation that gives these, and then ends."""
    lines, written = os.pipe()
    os.write(written, "".join(f"{order}\n" for order in orders).encode())
    made = Orders(os.fdopen(lines))
    made.written = written  # open as long as the orders are used
    return made
