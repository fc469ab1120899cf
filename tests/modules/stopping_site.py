"""A swarm whose managers stop services for backups: real daemons, a real Consul, the program of `rpiomega-stopping`."""

import contextlib
import json
import os
import pathlib
import subprocess
import sys

import dockerds
import tiny_image
from consul_server import ConsulServer
from swarm_site import Site, until

from omega.backup.stopping import plan, services
from omega.consul import client as consul_client
from omega.consul.policies import STOP, STOPPED
from omega.swarm.api import Engine

ROOT = pathlib.Path(__file__).resolve().parents[2]
TTL = 15  # seconds of a request's session (omega.consul.lock)
BACK = 2 * TTL + 30  # seconds until a service runs again, whichever node has died

# A backup run without restic: reports when the services have stopped, and exits at the end of its input.
REQUESTER = """
import sys
from omega.backup.stopping import requester
from omega.consul import client
url, token, node, volume = sys.argv[1:]
with requester.services_stopped(client.connect(url, token), node, [volume], [], 600) as rest:
    print("stopped", *rest.names, flush=True)
    sys.stdin.read()
print(rest.seconds, rest.problem, flush=True)
"""


class Stopping:
    """`site`: a formed swarm_site.Site; `programs`: {manager: the Popen of its program}."""

    def __init__(self, site, folder):
        self.site, self.folder, self.programs, self.requesters = site, pathlib.Path(folder), {}, []
        self.managers = [name for name, role in site.roles.items() if role == "manager"]
        for name in site.roles:
            config = {"acl": {"tokens": {"agent": site.tokens[name]}}}
            (self.folder / f"{name}.json").write_text(json.dumps(config))
        self.site_says({})

    def site_says(self, modes):
        """Write the site's `backup.volumes`."""
        (self.folder / "settings.json").write_text(json.dumps({"node": "pi1", "volumes": modes}))

    def engine(self, name="pi1"):
        return Engine(self.site.dockerds[name].base_url)

    def consul(self, name):
        return consul_client.connect(self.site.consul_url, self.site.tokens[name])

    # -- the managers' program ------------------------------------------------------------------------------

    def start(self, *names):
        """Start the program on these managers, on all by default; -S: a board's Python has the standard library."""
        for name in names or self.managers:
            command = [sys.executable, "-S", "-m", "omega.backup.stopping.managers", "--consul", self.site.consul_url]
            command += ["--config", self.folder / f"{name}.json", "--settings", self.folder / "settings.json"]
            command += ["--docker", self.site.dockerds[name].base_url]
            log = (self.folder / f"{name}.log").open("ab")
            environment = {**os.environ, "PYTHONPATH": str(ROOT / "_utils")}
            self.programs[name] = subprocess.Popen(
                command, stdout=log, stderr=log, env=environment, preexec_fn=dockerds._die_with_parent
            )

    def kill(self, *names):
        """Send SIGKILL, like a power cut."""
        for name in names or list(self.programs):
            program = self.programs.pop(name)
            program.kill()
            program.wait(30)

    def said(self):
        return {name: (self.folder / f"{name}.log").read_text() for name in self.managers}

    # -- services -------------------------------------------------------------------------------------------

    def service(self, name, node="pi4", replicas=2, labels=None, mode=None, line="sleep 1000"):
        """Start a service with the volume NAME on one node; return its ID once its tasks run."""
        container = {
            "Image": tiny_image.TAG,
            "Command": ["/bin/sh", "-c", line],
            "Labels": {"rpiomega.backup": "stop"} if labels is None else labels,
            "Mounts": [{"Type": "volume", "Source": name, "Target": "/data"}],
            "StopGracePeriod": 10**9,
        }
        template = {
            "ContainerSpec": container,
            "Placement": {"Constraints": [f"node.hostname=={node}"] if node else []},
            "Networks": [{"Target": "host"}],
        }
        mode = mode or {"Replicated": {"Replicas": replicas}}
        spec = {"Name": name, "TaskTemplate": template, "Mode": mode}
        api = self.engine().api
        answer = api._post_json(api._url("/services/create"), spec)
        api._raise_for_status(answer)
        identity = answer.json()["ID"]
        if replicas:
            until(lambda: len(self.running(identity)) == (replicas if "Replicated" in mode else 1), 180, f"{name} runs")
        return identity

    def spec(self, identity, manager="pi1"):
        return self.engine(manager).api.inspect_service(identity)["Spec"]

    def replicas(self, identity, manager="pi1"):
        return self.spec(identity, manager)["Mode"]["Replicated"]["Replicas"]

    def running(self, identity, manager="pi1"):
        """Return the tasks that run."""
        tasks = self.engine(manager).api.tasks({"service": identity})
        return [task for task in tasks if task["Status"]["State"] == "running"]

    def change(self, identity, change, manager="pi1"):
        """Change a service's spec as its owner does."""
        api = self.engine(manager).api
        found = api.inspect_service(identity)
        url = api._url("/services/{0}/update", identity)
        api._raise_for_status(api._post_json(url, change(found["Spec"]), params={"version": found["Version"]["Index"]}))

    def scale(self, identity, count, manager="pi1"):
        mode = {"Replicated": {"Replicas": count}}
        self.change(identity, lambda spec: {**spec, "Mode": mode}, manager)

    def rollback(self, identity):
        """Emulate `docker service rollback`."""
        api = self.engine().api
        found = api.inspect_service(identity)
        params = {"version": found["Version"]["Index"], "rollback": "previous"}
        api._raise_for_status(api._post_json(api._url("/services/{0}/update", identity), found["Spec"], params=params))

    def is_back(self, identity, replicas, manager="pi1"):
        """Whether a service has its replicas again, and no trace of the stop."""
        spec = self.spec(identity, manager)
        return spec["Mode"]["Replicated"]["Replicas"] == replicas and services.MARK not in spec.get("Labels", {})

    # -- requesters -----------------------------------------------------------------------------------------

    def request(self, volume, node="pi4", wait=True):
        """Start a process that has a volume's services stopped until it is ended; return the Popen."""
        command = [sys.executable, "-c", REQUESTER, self.site.consul_url, self.site.tokens[node], node, volume]
        environment = {**os.environ, "PYTHONPATH": str(ROOT / "_utils")}
        pipes = {"stdin": subprocess.PIPE, "stdout": subprocess.PIPE, "stderr": subprocess.PIPE}
        process = subprocess.Popen(command, env=environment, text=True, **pipes)
        self.requesters.append(process)
        if wait:
            line = process.stdout.readline()
            assert line.startswith("stopped"), process.stderr.read()[-1500:]
        return process

    def answer(self, node="pi4"):
        entry = self.consul(node).get(STOPPED + node)
        return plan.StopAnswer.of(entry.json()) if entry else None

    def clean(self):
        """No service, no request, no program."""
        for process in self.requesters:
            process.kill()
            process.communicate()
        self.kill()
        for item in self.engine().services():
            self.engine().remove("services", item["ID"])
        for prefix in (STOP, STOPPED):
            self.server.client().delete(prefix, recurse=True)
        self.site_says({})


def finish(process):
    """Let a requester end; return (seconds at 0, problem)."""
    out, err = process.communicate(timeout=90)
    assert process.returncode == 0, err[-1500:]
    seconds, _, problem = out.splitlines()[-1].partition(" ")
    return float(seconds), problem


@contextlib.contextmanager
def formed(folder, roles):
    """Yield a Stopping whose engines have the tests' image."""
    with ConsulServer(acl=True) as consul, dockerds.Dockerds(list(roles)) as daemons:
        site = Site(daemons, roles, consul, folder)
        for name in roles:
            client = daemons[name].client(timeout=60)
            tiny_image.build(client)
            client.close()
        site.form()
        made = Stopping(site, folder)
        made.server = consul
        try:
            yield made
        finally:
            made.clean()


def kill(process):
    """SIGKILL to a requester."""
    process.kill()
    process.communicate(timeout=30)
