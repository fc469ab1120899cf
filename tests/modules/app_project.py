"""A Compose project for `app_site`, whose service writes each start and each stop to its volume."""

import contextlib
import json

import docker.errors
import yaml

from omega.apps.model import naming

# VERSION comes from the Compose file, RELEASE from the image. Either may be "broken"; a version also "slow".
SCRIPT = """
trap 'echo stop >> /data/log; exit 0' TERM
echo start $VERSION $RELEASE >> /data/log
case $VERSION$RELEASE in *broken*) echo no such table; exit 3 ;; esac
[ ! -e /node/broken ] || exit 4
[ ! -e /data/damaged ] || exit 5
[ $VERSION = slow ] && echo converting || : > /dev/shm/ready
sleep infinity & wait
"""
HEALTH_CHECK = {"test": "test -e /dev/shm/ready", "interval": "500ms", "retries": 1}


class Project:
    """A project on the workstation, and its app. As a context manager, it discards the app on exit.

    :ivar compose: the content of compose.yaml, which `deploy` writes
    :ivar main: the only service at first
    :ivar host: the node that the methods inspect
    """

    def __init__(self, site, name):
        self.site = site
        self.name = name
        self.host = site.master
        self.folder = site.folder / "projects" / name
        self.data = naming.folder_of(name)
        self.volume = f"{self.data}/volumes/data"
        self.main = self.service(SCRIPT, healthcheck=HEALTH_CHECK, environment={"VERSION": "1"})
        self.compose = {"services": {"main": self.main}, "volumes": {"data": {}}}
        self.publish("a")

    def __enter__(self):
        return self

    def __exit__(self, *_):
        """Not `rpiomega rm`, which is under test, and slower."""
        with contextlib.suppress(docker.errors.NotFound):
            self.site.master.docker.remove_service(f"{self.name}_supervisor")
        for host in self.site.hosts.values():
            for label in (naming.SUPERVISOR_LABEL, naming.APP_LABEL):
                for container in host.containers(f"{label}={self.name}"):
                    with contextlib.suppress(docker.errors.APIError):  # it has ended meanwhile
                        host.docker.kill(container)

    def service(self, script, **settings):
        """Return a service that runs a shell script, with the app's volume. A network would only cost time."""
        return {
            "image": f"{self.site.registry.host}/{self.name}",
            "command": ["/bin/sh", "-c", script.replace("$", "$$")],
            "volumes": ["data:/data"],
            "network_mode": "none",
            **settings,
        }

    def publish(self, release, **config):
        """Move the tag of the app's image."""
        self.site.registry.publish(self.name, Env=[f"RELEASE={release}"], **config)

    def write(self, name, text):
        path = self.folder / name
        path.parent.mkdir(parents=True, exist_ok=True)
        path.write_text(text)
        return path

    def save(self, version=None):
        """Write compose.yaml, and return its path."""
        if version:
            self.main["environment"]["VERSION"] = version
        return str(self.write("compose.yaml", yaml.safe_dump(self.compose)))

    def deploy(self, *options, version=None, **keywords):
        return self.site.rpiomega("deploy", self.save(version), "--allow=all", *options, **keywords)

    def command(self, command, *options, **keywords):
        """Run `rpiomega COMMAND APP OPTIONS`; see `AppSite.rpiomega`."""
        return self.site.rpiomega(*command.split(), self.name, *options, **keywords)

    def row(self):
        """Return the app's row of `rpiomega ps`."""
        return json.loads(self.command("ps", "--json").stdout)[0]

    def log(self):
        """Return the lines that the services have written to the volume."""
        return self.host.path(f"{self.volume}/log").read_text().splitlines()

    def containers(self, host=None, stopped_too=False):
        return (host or self.host).containers(f"{naming.APP_LABEL}={self.name}", stopped_too)

    def run(self, script, service="main"):
        """Return the output of a shell script in a service's container."""
        return self.host.run(f"docker exec -i {self.name}-{service}-1 /bin/sh -e", script)

    def read(self, path):
        """Return the first line of a file, as the main service sees it."""
        return self.run(f'read -r line < {path} || true; echo "$line"')

    def running(self):
        """Return "VERSION RELEASE" of the main service, which must be running."""
        return self.run("echo $VERSION $RELEASE")

    def supervisors(self):
        return self.host.containers(f"{naming.SUPERVISOR_LABEL}={self.name}")

    def replace_supervisor(self):
        """Have Swarm stop the supervisor, and so the app, and start another, as for a maintenance of the node."""
        self.stop_supervisor()
        self.start_supervisor()
        self.wait_supervised()

    def stop_supervisor(self):
        self.site.master.run(f"docker service scale --detach {self.name}_supervisor=0")
        self.site.wait("the supervisor to end", lambda: not self.supervisors())

    def start_supervisor(self):
        self.site.master.run(f"docker service scale --detach {self.name}_supervisor=1")

    def wait_supervised(self):
        self.site.wait_supervised(self.name)
        assert self.supervisors(), f"the supervisor is not on {self.host.name}"
